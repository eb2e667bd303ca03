"""How a check fails, and what may be shown of its output."""

from __future__ import annotations

import builtins
import re
from collections.abc import Iterable
from typing import Final

from twisted.internet.defer import TimeoutError

MAX_OUTPUT_BYTES: Final = 1024

_MIN_SECRET_LENGTH: Final = 6  # hiding values such as "1" or "true" would garble every output
_UNPRINTABLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")  # not tabs and line feeds
_HIDDEN: Final = re.compile("\0+")


class FailedError(OSError):
    """The target has answered, but not as a healthy one does."""


class NoAnswerError(TimeoutError, builtins.TimeoutError):
    """The time limit is over."""

    def __init__(self, timeout_s: float) -> None:
        super().__init__(f"no answer within {timeout_s:g} s")


class CannotCheckError(OSError):
    """This process lacks something that it needs for the check, so nothing is known about the target."""


class Excerpt:
    """Makes output fit to be stored and shown: short, printable, and without the secrets of the check.

    Args:
        secrets: what the check sends. A target may repeat it, for example on an error page.

    Attributes:
        needed_bytes: how much of the output to keep, so that a secret which begins in the excerpt is recognized.
    """

    def __init__(self, secrets: Iterable[str] = ()) -> None:
        self._secrets = sorted({each for each in secrets if len(each) >= _MIN_SECRET_LENGTH}, key=len, reverse=True)
        self.needed_bytes = MAX_OUTPUT_BYTES + 4 * max(map(len, self._secrets), default=0)

    def of(self, summary: str, output: bytes = b"") -> str:
        """``summary: output``, in at most :data:`MAX_OUTPUT_BYTES` of UTF-8."""
        details = output[: self.needed_bytes].decode(errors="replace")
        text = f"{summary}: {details}" if details.strip() else summary
        text = text.replace("\0", "\ufffd")
        for secret in self._secrets:
            text = text.replace(secret, "\0" * len(secret))  # of the same length, or a part that was cut would move up
        text = _HIDDEN.sub("***", text[:MAX_OUTPUT_BYTES])
        text = _UNPRINTABLE.sub("\ufffd", text.replace("\r", ""))
        return text.encode()[:MAX_OUTPUT_BYTES].decode(errors="ignore").strip()
