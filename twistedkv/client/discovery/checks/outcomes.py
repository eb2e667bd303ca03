"""The errors of health checks, and the sanitizing of their output."""

import builtins
import re
import socket
from collections.abc import Iterable
from typing import Final

from twisted.internet.defer import TimeoutError

from twistedkv.config.redaction import without_secrets

MAX_OUTPUT_BYTES: Final = 1024

_MIN_SECRET_LENGTH: Final = 6  # Hiding values such as "1" or "true" would garble every output.
_MAX_ESCAPE_BYTES: Final = 8  # The longest escape sequence for one character, as in &percnt;.
# This much more output is examined than shown, because a URL's password is recognized by what follows it.
_MARGIN: Final = 256
# This matches the headers as `curl -v` prints them.
_SECRET_HEADER: Final = re.compile(r"((?:authorization|cookie): )[^\r\n]+", re.IGNORECASE)
# Tabs and line feeds count as printable.
_UNPRINTABLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
_HIDDEN: Final = re.compile("\0+")


class FailedError(OSError):
    """The target of a health check has answered, but is unhealthy."""


class OverloadedError(FailedError):
    """The target of an HTTP check has answered with status 429."""


class NoAnswerError(TimeoutError, builtins.TimeoutError):
    """A health check has timed out."""

    def __init__(self, timeout_s: float) -> None:
        super().__init__(f"no answer within {timeout_s:g} s")


class CannotCheckError(OSError):
    """This process lacks something that it needs for the check, so nothing is known about the target."""


def lookup_error(host: str, error: BaseException) -> BaseException:
    """Return the error with which a check fails if the lookup of its host has failed with ``error``."""
    return FailedError(f"cannot resolve {host}: {error.strerror}") if isinstance(error, socket.gaierror) else error


class OutputSanitizer:
    """Makes output fit to be stored and shown: short, printable, and without secrets or the passwords of URLs.

    Args:
        secrets: what the check sends. A target may repeat it, for example on an error page.

    Attributes:
        needed_bytes: how much of the output to keep, so that a secret which begins in the excerpt is recognized.
    """

    def __init__(self, secrets: Iterable[str] = ()) -> None:
        hidden = {secret for secret in secrets if len(secret) >= _MIN_SECRET_LENGTH}
        self._patterns = [re.compile("".join(map(_spellings, secret)), re.IGNORECASE) for secret in hidden]
        self.needed_bytes = MAX_OUTPUT_BYTES + _MARGIN + _MAX_ESCAPE_BYTES * max(map(len, hidden), default=0)

    def of(self, summary: str, output: bytes = b"") -> str:
        """Return the sanitized text ``summary: output``, in at most :data:`MAX_OUTPUT_BYTES` of UTF-8."""
        details = output[: self.needed_bytes].decode(errors="replace")
        text = f"{summary}: {details}" if details.strip() else summary
        text = text.replace("\0", "\ufffd")
        # All secrets are located before any is hidden, because they may overlap.
        for start, end in [found.span() for pattern in self._patterns for found in pattern.finditer(text)]:
            # The length must stay the same, or text from beyond the cut would move into the excerpt.
            text = text[:start] + "\0" * (end - start) + text[end:]
        text = _SECRET_HEADER.sub(r"\1***", without_secrets(text[: MAX_OUTPUT_BYTES + _MARGIN]))
        text = _HIDDEN.sub("***", text[:MAX_OUTPUT_BYTES])
        text = _UNPRINTABLE.sub("\ufffd", text.replace("\r", ""))
        return text.encode()[:MAX_OUTPUT_BYTES].decode(errors="ignore").strip()


def _spellings(character: str) -> str:
    """A pattern for a character as it is, and as it is escaped in URLs (also repeatedly), HTML and JSON."""
    if character.isalnum():
        return character
    code = ord(character)
    literal = "[ +]" if character == " " else re.escape(character)
    return rf"(?:%(?:25)*{code:02x}|&#?\w{{2,6}};|\\u{code:04x}|\\?{literal})"
