"""Prometheus metrics of quotas: use against limit, and the requests that have exceeded a limit.

``/metrics`` needs no user, so every tenant can read it on the client port. While authentication is enabled, that port
therefore names no prefix and no user. The names are on ``--listen-metrics-urls``, which is meant for administrators.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from heapq import heappush, heappushpop
from typing import Final, NamedTuple

from prometheus_client.metrics_core import Metric
from twisted.python.failure import Failure

from twistedkv.pb.quotas_pb2 import Quota, Use
from twistedkv.quotas.prefixes import PrefixLimits
from twistedkv.quotas.users import UserLimits
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.quotas import LIMITS, limits_of

MAX_NAMED = 100  # For each kind of limit, at most this many prefixes or users are named.

_SUBJECTS_PER_SLICE: Final = 20
_OUTCOMES: Final = {  # The help texts of the counters, by the field of Use.
    "refused": "Requests rejected by a quota.",
    "warned": "Requests that exceeded a warn-only quota.",
}


class _Measure(NamedTuple):
    """The use of one limit by a prefix or a user. The fuller of two measures is the greater."""

    share: float
    kind: str  # "prefix" or "user"
    name: bytes
    used: float
    limit: int


@dataclass(slots=True)
class _Ranking:
    """The fullest measures of one kind of limit."""

    heap: list[_Measure] = field(default_factory=list)
    count: int = 0  # The number of all measures that were added.

    def add(self, kind: str, name: bytes, used: float, limit: int) -> None:
        """Add a measure. Limits of 0 rank last: they raise no alert, so they must not displace a limit that does."""
        self.count += 1
        push = heappush if len(self.heap) < MAX_NAMED else heappushpop
        push(self.heap, _Measure(used / limit if limit else -1.0, kind, name, used, limit))


_Rankings = dict[str, _Ranking]  # The rankings by the name of the limit.


@dataclass(kw_only=True, eq=False)
class QuotaMetrics:
    """The metrics of quotas at one member. Their number does not grow with the number of quotas or users.

    They are not in the member's registry, which is collected in one turn: a thousand quotas take about 20 ms.
    """

    applier: Applier
    prefixes: PrefixLimits
    users: UserLimits
    slicer: Slicer

    def __post_init__(self) -> None:
        self._scrapes = DeferredGroup[_Rankings]()
        self._is_ranking = False

    async def for_administrators(self) -> list[Metric]:
        """The metrics with the names of prefixes and users."""
        return [*_gauges(await self._ranked(), has_names=True), *self._counters()]

    async def for_clients(self) -> list[Metric]:
        """Like :meth:`for_administrators`; but with authentication, only the fullest use of each limit, unnamed."""
        rankings = await self._ranked()
        return [*_gauges(rankings, has_names=not self.applier.auth.enabled), *self._counters()]

    async def _ranked(self) -> _Rankings:
        """Rank the use of all limits. Scrapes that overlap share the work, so many take no more slices than one."""
        if not len(self.applier.quotas):
            return {}
        result = self._scrapes.add()
        if not self._is_ranking:
            self._is_ranking = True
            self.slicer.run(self._rank()).addBoth(self._ranking_ended)
        return await result

    def _ranking_ended(self, result: _Rankings | Failure) -> None:
        self._is_ranking = False
        self._scrapes.fire(result)

    def _rank(self) -> Steps[_Rankings]:
        rankings = {name: _Ranking() for name in LIMITS}
        for number, (kind, subject, quota, use) in enumerate(self._subjects(), 1):
            for name, limit in limits_of(quota).items():
                rankings[name].add(kind, subject, getattr(use, name), limit)
            if number % _SUBJECTS_PER_SLICE == 0:
                yield
        return rankings

    def _subjects(self) -> Iterator[tuple[str, bytes, Quota, Use]]:
        """The kind and name of each prefix and user that may have limits, those limits, and its use."""
        quotas = self.applier.quotas.all()
        for quota in quotas:
            if quota.HasField("prefix"):
                yield "prefix", quota.prefix, quota, self.prefixes.use_of(quota.prefix)
        users = {quota.user for quota in quotas if quota.HasField("user")}
        if any(quota.every_user for quota in quotas):
            users.update(self.users.names())
        for user in users:
            row = self.users.row(user)
            yield "user", user.encode(), row.limits, row.use

    def _counters(self) -> Iterator[Metric]:
        """The counters of refusals and warnings.

        They name no prefix or user, because a series must neither fall nor vanish when a quota is removed or left out.
        """
        totals = {"prefix": self.prefixes.totals, "user": self.users.totals()}
        for outcome, text in _OUTCOMES.items():
            counter = Metric(f"twistedkv_quota_{outcome}_total", text, "counter")
            for kind, use in totals.items():
                counter.add_sample(counter.name, {"kind": kind}, getattr(use, outcome))
            yield counter


def _gauges(rankings: _Rankings, *, has_names: bool) -> tuple[Metric, ...]:
    text = f"Usage of each limit, for the {MAX_NAMED} prefixes and users closest to it. Limits of 0 come last."
    uses = Metric("twistedkv_quota_use", text, "gauge")
    limits = Metric("twistedkv_quota_limit", "The limit for each series of twistedkv_quota_use.", "gauge")
    omitted = Metric("twistedkv_quota_omitted", "Prefixes or users omitted from twistedkv_quota_use.", "gauge")
    for name, ranking in rankings.items():
        if not ranking.count:
            continue
        fullest = sorted(ranking.heap, reverse=True) if has_names else [max(ranking.heap)]
        for measure in fullest:
            labels = {"limit": name, measure.kind: _label_of(measure.name)} if has_names else {"limit": name}
            uses.add_sample(uses.name, labels, measure.used)
            limits.add_sample(limits.name, labels, measure.limit)
        omitted.add_sample(omitted.name, {"limit": name}, ranking.count - len(fullest))
    return uses, limits, omitted


@lru_cache(1024)
def _label_of(name: bytes) -> str:
    r"""Printable text with ``\xNN`` for other bytes. Backslashes are escaped, too, so no two names have one label."""
    return "".join(
        char
        if char.isprintable() and char != "\\"
        else "".join(f"\\x{byte:02x}" for byte in char.encode("utf-8", "surrogateescape"))
        for char in name.decode("utf-8", "surrogateescape")
    )
