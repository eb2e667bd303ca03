"""Counts what one user uses at this member, and checks whether the user's limits allow more."""

from collections import deque
from collections.abc import Callable, Sequence
from math import ceil
from typing import Final, NamedTuple

from twisted.logger import Logger

from twistedkv.errors import KVError, QuotaExceededError, RateLimitedError
from twistedkv.gocompat.words import quote
from twistedkv.pb.quotas_pb2 import Quota, Use
from twistedkv.state.cluster.quotas import limits_of

AVERAGED_S: Final = 5  # A rate is the average over this many whole seconds.
LOG_INTERVAL_S: Final = 60.0  # The minimum time between two log lines about one user.

_NOUNS: Final = {
    "writes": ("write a second", "writes a second"),
    "reads": ("read a second", "reads a second"),
    "watches": ("watch at each member", "watches at each member"),
    "leases": ("lease", "leases"),
}

_log = Logger()


class UserLimit(NamedTuple):
    """One limit of a user."""

    allowed: int
    only_warns: bool


def limits_from(quotas: Sequence[Quota]) -> dict[str, UserLimit]:
    """The limits of these quotas by name. A later quota overrides an earlier one, and each limit keeps its ``warn``."""
    return {name: UserLimit(allowed, quota.warn) for quota in quotas for name, allowed in limits_of(quota).items()}


class RateLimiter:
    """Counts a user's writes or reads, and limits them by a token bucket that holds the requests of one second.

    Attributes:
        limit: the allowed requests per second; None for no limit.
    """

    __slots__ = ("_count", "_counts", "_end_s", "_filled_s", "_tokens", "limit")

    def __init__(self) -> None:
        self.limit: int | None = None
        self._tokens = 0.0
        self._filled_s = 0.0
        self._count = 0  # The number of requests in the second that ends at _end_s.
        self._end_s = 0
        # The numbers of requests in the seconds before the current one.
        self._counts: deque[int] = deque(maxlen=AVERAGED_S)

    def set_limit(self, limit: int | None) -> None:
        """Set the allowed requests per second, or remove the limit.

        The bucket starts full if there was no limit. Otherwise it keeps its tokens, so that a change of quotas does not
        refill it.
        """
        if self.limit is None and limit is not None:
            self._tokens = float(limit)
        self.limit = limit

    def take(self, now_s: float) -> bool:
        """Count a request if the limit allows it, and return whether it does."""
        if self.limit is not None:
            self._tokens = min(self._tokens + max(now_s - self._filled_s, 0) * self.limit, self.limit)
            self._filled_s = now_s
            if self._tokens < 1 - 1e-6:  # Rounding must not refuse a client that has waited as long as it was told.
                return False
            self._tokens -= 1
        if now_s >= self._end_s:
            self._begin_second(now_s)
        self._count += 1
        return True

    def count(self, now_s: float) -> None:
        """Count a request that is allowed although it exceeds the limit."""
        self._begin_second(now_s)
        self._count += 1

    def average(self, now_s: float) -> float:
        """Requests in a second, over the last ``AVERAGED_S`` whole seconds."""
        self._begin_second(now_s)
        return sum(self._counts) / AVERAGED_S

    def _begin_second(self, now_s: float) -> None:
        if now_s >= self._end_s:
            idle_seconds = int(now_s) - self._end_s
            self._counts.extend([self._count, *[0] * min(idle_seconds, AVERAGED_S)])
            self._count, self._end_s = 0, int(now_s) + 1


class UserAccount:
    """The use and the limits of one user at this member.

    Attributes:
        watches: the number of open watches and waiting long polls.
        grants: the number of lease grants in progress; only counted while leases are limited.
    """

    __slots__ = ("_logged_s", "_now_s", "grants", "limits", "reads", "refused", "user", "warned", "watches", "writes")

    def __init__(self, user: str, now_s: Callable[[], float]) -> None:
        self.user = user
        self._now_s = now_s
        self.limits: dict[str, UserLimit] = {}
        self.writes = RateLimiter()
        self.reads = RateLimiter()
        self.watches = 0
        self.refused = 0
        self.warned = 0
        self.grants = 0
        self._logged_s: float | None = None

    def set_limits(self, limits: dict[str, UserLimit]) -> None:
        """Replace the limits. Watches and leases beyond them stay."""
        self.limits = limits
        for name, limiter in (("writes", self.writes), ("reads", self.reads)):
            limiter.set_limit(limits[name].allowed if name in limits else None)

    def use(self, leases: int) -> Use:
        """What the user uses, given the number of its leases."""
        now_s = self._now_s()
        return Use(
            writes=self.writes.average(now_s),
            reads=self.reads.average(now_s),
            watches=self.watches,
            leases=leases,
            refused=self.refused,
            warned=self.warned,
        )

    def exceed(self, limiter: RateLimiter) -> None:
        """Handle a request for which ``limiter`` had no token: raise a KVError, or count it if the limit only warns."""
        self._exceed("writes" if limiter is self.writes else "reads")
        limiter.count(self._now_s())

    def check_watch(self) -> None:
        """Raise QuotaExceededError unless the user may open another watch."""
        limit = self.limits.get("watches")
        if limit is not None and self.watches >= limit.allowed:
            self._exceed("watches")

    def check_lease(self, leases: int) -> None:
        """Raise QuotaExceededError unless the user may get another lease.

        ``leases`` is the number of leases that the user has. The user must have a limit for leases.
        """
        if leases + self.grants >= self.limits["leases"].allowed:
            self._exceed("leases")

    def _exceed(self, name: str) -> None:
        limit, now_s = self.limits[name], self._now_s()
        if limit.only_warns:
            self.warned += 1
        else:
            self.refused += 1
        if self._logged_s is None or now_s - self._logged_s >= LOG_INTERVAL_S:
            self._logged_s = now_s
            _log.warn(
                "{action} a request beyond its quota ({count} so far): {reason}",
                action="allowing" if limit.only_warns else "refusing",
                count=self.warned if limit.only_warns else self.refused,
                reason=self._described(name),
            )
        if not limit.only_warns:
            raise self._refusal(name)

    def _refusal(self, name: str) -> KVError:
        allowed = self.limits[name].allowed
        if name in ("writes", "reads") and allowed:  # With a limit of 0, waiting would not help.
            return RateLimitedError(self._described(name), ceil(1e6 / allowed) / 1e6)
        return QuotaExceededError(self._described(name))

    def _described(self, name: str) -> str:
        allowed, (one, many) = self.limits[name].allowed, _NOUNS[name]
        who = f"the user {quote(self.user.encode())}" if self.user else "a name that is not a user"
        return f"{who} is limited to {allowed:,} {one if allowed == 1 else many}"


class WatchCount:
    """Counts the open watches of one stream, or one long poll, for the user who has asked for the latest watch.

    Args:
        account_of: the account of a user; None if nobody is counted for that name.
    """

    __slots__ = ("_account", "_account_of", "_open")

    def __init__(self, account_of: Callable[[str], UserAccount | None] = lambda _: None) -> None:
        self._account_of = account_of
        self._account: UserAccount | None = None
        self._open = 0

    def check(self, user: str) -> None:
        """Raise QuotaExceededError unless ``user`` may open another watch."""
        account = self._account_of(user)
        if account is not self._account:  # This is the first watch, or authentication was enabled since the last one.
            if self._account is not None:
                self._account.watches -= self._open
            if account is not None:
                account.watches += self._open
            self._account = account
        if account is not None:
            account.check_watch()

    def add(self, change: int) -> None:
        """Count ``change`` newly opened watches, or ended watches if it is negative."""
        self._open += change
        if self._account is not None:
            self._account.watches += change
