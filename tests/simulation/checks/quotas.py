"""All members have the quotas that the log says, count as a recount does, and refuse exactly what does not fit.

The recount uses only the true history, and none of the member's code for quotas.

A member checks a write before it proposes it, against the entries that it has applied by then. So a write must have
fitted at some moment between its request and its entry. The member also keeps room for its own writes in progress, so
only writes at different members can exceed a limit together.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from tests.simulation.checks.truth import AppliedEntry, Truth, Violation
from twistedkv.pb.quotas_pb2 import ListQuotasResponse, Quota, SetQuotaRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.raft.messages import EntryType
from twistedkv.state.apply import LoadedState
from twistedkv.state.cluster.levels import QUOTAS

Subject = bytes | str  # a prefix, or a user's name; "" is the default for users
Settings = dict[str, int]  # the limits of a quota, and "warn"

_ENTRY_KEY = b"\0twistedkv/quotas"


class Moment(NamedTuple):
    """What matters for quotas after one entry."""

    revision: int
    quotas: Mapping[Subject, Settings]
    owners: Mapping[int, str]  # by lease
    has_users: bool  # authentication is enabled


@dataclass(eq=False)
class Demand:
    """A request of a tenant that may need room: a write of keys, or the grant of a lease."""

    user: str
    process: Any
    first: int  # the member's applied index when the request was sent
    writes: Mapping[bytes, bytes | None] = field(default_factory=dict)  # None deletes; values are unique
    lease: int = 0
    last: int | None = None  # the member's applied index at the response; None if the outcome is unknown
    is_refused: bool = False
    rivals: list[Demand] = field(default_factory=list)  # under way at the same member at the same time


class QuotaHistory:
    """The quotas and their use after each entry, and what tenants have asked for."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._moments = [Moment(1, {}, {}, False)]
        self._made_at: dict[bytes | int, int] = {}  # by value or lease: the first entry that has it
        self._demands: list[Demand] = []

    def at(self, index: int) -> Moment:
        """The moment after an entry that some member has applied."""
        while len(self._moments) <= index:
            self._moments.append(self._after(len(self._moments)))
        return self._moments[index]

    def _after(self, index: int) -> Moment:
        entry = self._truth.entries[index]
        moment, request = self._moments[-1]._replace(revision=entry.revision), _carried_out(entry)
        for row in entry.rows:
            self._made_at.setdefault(row.value, index)
        if request.range.key == _ENTRY_KEY:
            change = SetQuotaRequest.FromString(request.range.range_end.removeprefix(_ENTRY_KEY))
            return moment._replace(quotas=_changed(moment.quotas, change))
        if request.HasField("lease_grant"):
            self._made_at.setdefault(request.lease_grant.ID, index)
            if request.header.username and entry.level >= QUOTAS:
                return moment._replace(owners={**moment.owners, request.lease_grant.ID: request.header.username})
        if request.lease_revoke.ID in moment.owners:
            ended = request.lease_revoke.ID
            return moment._replace(owners={lease: user for lease, user in moment.owners.items() if lease != ended})
        return moment._replace(has_users=True) if request.HasField("auth_enable") else moment

    def _sizes(self, moment: Moment) -> dict[bytes, int]:
        return {key: len(key) + len(event.value) for key, event in self._truth.live(moment.revision).items()}

    # --- counts --------------------------------------------------------------------------------------

    def check_loaded(self, name: str, loaded: LoadedState) -> None:
        """Check a state from a database, a snapshot or the backups.

        Raises:
            Violation: its quotas, or the owners of its leases, are not those after its last entry.
        """
        moment = self.at(loaded.applied_meta.index)
        quotas = {_subject(each): _settings(each) for each in loaded.quotas.all()}
        owners = {lease.id: lease.owner for lease in loaded.lessor if lease.owner}
        if quotas != moment.quotas:
            raise Violation(f"{name} has loaded the quotas {quotas}, and they were {moment.quotas}")
        if owners != moment.owners:
            raise Violation(f"{name} has loaded leases of {owners}, and a recount gives {moment.owners}")

    def check_listed(self, name: str, response: ListQuotasResponse, first: int, last: int) -> None:
        """Check what a member has told root while it applied the entries from ``first`` to ``last``.

        Raises:
            Violation: the quotas, or one of the counts, were different all that time.
        """
        moments = [self.at(index) for index in range(first, last + 1)]
        quotas = {_subject(each.quota): _settings(each.quota) for each in response.quotas}
        if all(quotas != each.quotas for each in moments):
            raise Violation(f"{name} lists the quotas {quotas}, and they are {moments[-1].quotas}")
        for each in response.quotas:
            if each.quota.HasField("prefix"):
                counts = [_use(self._sizes(moment), each.quota.prefix) for moment in moments]
                told = {"keys": each.use.keys, "size_bytes": each.use.size_bytes}
                if told not in counts:
                    raise Violation(f"{name} counts {told} in {each.quota.prefix!r}, and a recount gives {counts}")
        leases = Counter({each.limits.user: each.use.leases for each in response.users})
        recounts = [Counter(each.owners.values()) for each in moments]
        if leases not in recounts:
            raise Violation(f"{name} counts the leases {+leases}, and a recount gives {recounts}")

    # --- refusals ------------------------------------------------------------------------------------

    def asked(self, demand: Demand) -> None:
        """Record a request that is sent now."""
        for other in self._demands:
            if other.process is demand.process and other.last is None:
                other.rivals.append(demand)
                demand.rivals.append(other)
        self._demands.append(demand)

    def check_refusal(self, demand: Demand) -> None:
        """Check a request that a quota has refused. A member may keep room for the others that it has under way.

        Raises:
            Violation: there was room all the time.
        """
        assert demand.last is not None
        moments = map(self.at, range(demand.first, demand.last + 1))
        if not any(
            _may_not_write(demand.user, each) or any(self._excesses(demand, each, demand.rivals)) for each in moments
        ):
            raise Violation(
                f"{demand.user} was refused {_named(demand)}, and there was room: {self.at(demand.last).quotas}"
            )

    def check_demands(self) -> None:
        """Check all requests that were carried out, whatever their tenants were told.

        Raises:
            Violation: one was refused, or has never fitted, or its member has given the same room twice.
        """
        self.at(self._truth.last)
        for demand in self._demands:
            index = self._index_of(demand)
            if index is None:
                continue
            if demand.is_refused:
                raise Violation(f"{demand.user} was refused {_named(demand)}, and entry {index} has carried it out")
            excesses = [list(self._excesses(demand, self.at(each), [])) for each in range(demand.first, index)]
            if all(excesses) or (excesses[-1] and self._follows_only_rivals(demand, index)):
                raise Violation(f"entry {index} gives {demand.user} {_named(demand)} beyond a limit: {excesses[-1]}")

    def _index_of(self, demand: Demand) -> int | None:
        """The entry that has carried it out. None if there is none, and for a delete."""
        return self._made_at.get(demand.lease or next(filter(None, demand.writes.values()), -1))

    def _follows_only_rivals(self, demand: Demand, index: int) -> bool:
        """Whether all that has changed since its request is the work of requests that its member has answered."""
        answered = {self._index_of(each) for each in demand.rivals if each.last is not None}
        first = min(each.first for each in [demand, *demand.rivals])
        if len({(repr(each.quotas), each.has_users) for each in map(self.at, range(first, index))}) > 1:
            return False  # no room is kept for what was asked before there was a limit
        if self._is_overfull(self.at(demand.first)):
            return False  # a key that a rival deletes may be written again, which only goes back to the use before
        for between in range(demand.first + 1, index):
            before, after = self.at(between - 1), self.at(between)
            if between not in answered and before != after:
                return False
        return True

    def _is_overfull(self, moment: Moment) -> bool:
        """Whether a prefix has more than an enforced quota allows, as after that was lowered."""
        sizes = self._sizes(moment)
        return any(
            used > quota.get(name, inf)
            for prefix, quota in moment.quotas.items()
            if isinstance(prefix, bytes) and not quota.get("warn")
            for name, used in _use(sizes, prefix).items()
        )

    def _excesses(self, demand: Demand, moment: Moment, rivals: list[Demand]) -> Iterator[str]:
        """The limits that a demand would exceed, if its rivals took as much room as they can."""
        if demand.lease:
            limit = _limit_of(demand.user, "leases", moment)
            held = list(moment.owners.values()).count(demand.user) + sum(bool(each.lease) for each in rivals)
            if held >= limit:
                yield f"{held + 1} leases of {limit}"
            return
        sizes, written = self._sizes(moment), _written(demand)
        replaced = {key: size for key, size in sizes.items() if key in demand.writes}
        if rivals:  # they may count on the same keys to make room
            contested = {key for each in rivals for key in each.writes}
            replaced = {
                key: min(size, written[key]) for key, size in replaced.items() if key in written.keys() - contested
            }
        for prefix, quota in moment.quotas.items():
            if isinstance(prefix, bytes) and not quota.get("warn"):
                for name, used in _use(sizes, prefix).items():
                    added = _use(written, prefix)[name] - _use(replaced, prefix)[name]
                    kept = sum(_use(_written(each), prefix)[name] for each in rivals)
                    if added > 0 and used + kept + added > quota.get(name, inf):
                        yield f"{used + added} {name} in {prefix!r} of {quota}"


def _carried_out(entry: AppliedEntry) -> InternalRaftRequest:
    """The request of an entry; an empty one if it has failed, or is of another kind."""
    if entry.type is EntryType.NORMAL and entry.outcome.isdigit():
        with suppress(DecodeError):
            return InternalRaftRequest.FromString(entry.data)
    return InternalRaftRequest()


def _changed(quotas: Mapping[Subject, Settings], change: SetQuotaRequest) -> dict[Subject, Settings]:
    subject = _subject(change.quota)
    merged = {**quotas.get(subject, {}), **_settings(change.quota)}
    result = {**quotas, subject: {name: value for name, value in merged.items() if name not in change.lifted}}
    return {each: settings for each, settings in result.items() if settings.keys() - {"warn"}}


def _limit_of(user: str, name: str, moment: Moment) -> float:
    """One of the limits that are enforced for a user."""
    own = moment.quotas.get(user, {})
    quota = own if name in own else moment.quotas.get("", {})
    return quota.get(name, inf) if moment.has_users and not quota.get("warn") else inf


def _may_not_write(user: str, moment: Moment) -> bool:
    return _limit_of(user, "writes", moment) == 0


def _subject(quota: Quota) -> Subject:
    return quota.prefix if quota.HasField("prefix") else quota.user


def _settings(quota: Quota) -> Settings:
    return {each.name: value for each, value in quota.ListFields() if each.name != quota.WhichOneof("subject")}


def _written(demand: Demand) -> dict[bytes, int]:
    return {key: len(key) + len(value) for key, value in demand.writes.items() if value is not None}


def _use(sizes: Mapping[bytes, int], prefix: bytes) -> dict[str, int]:
    inside = [size for key, size in sizes.items() if key.startswith(prefix)]
    return {"keys": len(inside), "size_bytes": sum(inside)}


def _named(demand: Demand) -> str:
    return f"the lease {demand.lease:x}" if demand.lease else f"keys with the sizes {_written(demand)}"
