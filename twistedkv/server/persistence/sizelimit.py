"""Keeps requests that the database cannot store out of the log, where they would hold up all later ones."""

from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

ALWAYS_FITS_BYTES: Final = 16 << 10  # Callers need not check requests up to this size.
WARN_EVERY_S: Final = 60.0

_log = Logger()


class SizeLimit:
    """The largest row that the database accepts, which may change while the member runs.

    Args:
        size_refusal: see :class:`~twistedkv.storage.capabilities.Capabilities`.
    """

    def __init__(self, size_refusal: Callable[[int], str], clock: IReactorTime) -> None:
        self._size_refusal = size_refusal
        self._clock = clock
        self._warned_s: float | None = None

    def warn_if_below(self, max_request_bytes: int) -> None:
        """Tell the operator if the database cannot store all requests that the option allows."""
        reason = self._size_refusal(max_request_bytes)
        if reason:
            _log.warn(
                "some requests within --max-request-bytes={limit} will be refused, because {reason}",
                limit=max_request_bytes,
                reason=reason,
            )

    def admits(self, size_bytes: int) -> bool:
        """Whether the database can store this much in one row.

        If not, the reason is logged, as the client is not told.
        """
        reason = self._size_refusal(size_bytes)
        if not reason:
            return True
        now_s = self._clock.seconds()
        if self._warned_s is None or now_s - self._warned_s >= WARN_EVERY_S:
            self._warned_s = now_s
            _log.warn("refused a request that needs {size} bytes, because {reason}", size=size_bytes, reason=reason)
        return False
