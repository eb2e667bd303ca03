"""Logs and counts it when a limit closes a connection or refuses a call."""

from collections import Counter
from collections.abc import Callable
from typing import Final

from twistedkv.errors import Code, KVError, NoSpaceError, QuotaExceededError, RateLimitedError

LOG_INTERVAL_S: Final = 10.0  # Within this time, a limit is logged only once for a client,
LOGGED_CLIENTS: Final = 10  # and for at most this many clients.

CLOSED_CONNECTION: Final = "closed a connection"
REFUSED: Final = "refused a call"

_LIMIT_OF_ERROR: Final = {NoSpaceError: "database_size", QuotaExceededError: "quota", RateLimitedError: "rate_limit"}


def caused_by[E: KVError](limit: str, error: E) -> E:
    """Return ``error``, with the name of the limit that is reported when a client gets it."""
    error.__dict__["_limit"] = limit
    return error


def limit_of(error: BaseException) -> str:
    """The name of the limit that has caused an error; empty if none has."""
    if not isinstance(error, KVError):
        return ""
    default = _LIMIT_OF_ERROR.get(type(error), "other") if error.code is Code.RESOURCE_EXHAUSTED else ""
    return str(getattr(error, "_limit", default))


class LimitLog:
    """The limits that the clients of a member have reached. docs/limits.md has their names.

    Args:
        warn: the method of a logger.

    Attributes:
        counts: how often each limit was reached.
    """

    def __init__(self, now_s: Callable[[], float], warn: Callable[..., None]) -> None:
        self.counts = Counter[str]()
        self._now_s = now_s
        self._warn = warn
        self._logged: dict[str, set[str]] = {}  # The clients by limit.
        self._since_s = 0.0

    def report(self, limit: str, action: str, client: str, reason: str) -> None:
        """Record that ``action``, such as :data:`REFUSED`, was taken."""
        self.counts[limit] += 1
        if not 0 <= self._now_s() - self._since_s < LOG_INTERVAL_S:
            self._logged, self._since_s = {}, self._now_s()
        logged = self._logged.setdefault(limit, set())
        if client not in logged and len(logged) < LOGGED_CLIENTS:
            logged.add(client)
            text = "{action} from {client} (limit {limit}): {reason}"
            self._warn(text, action=action, client=client, limit=limit, reason=reason)
