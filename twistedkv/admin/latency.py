"""Checks what writes wait for: the network between the members, their disks and their databases."""

from collections.abc import Callable, Iterator
from itertools import combinations
from math import ceil, comb
from typing import Final, NamedTuple

from twistedkv.admin.facts import ClusterFacts, Finding, MemberFacts, Severity, names_of, only_on, with_status
from twistedkv.admin.slowmembers import lacking_cpu
from twistedkv.config.options import MAX_ELECTION_TIMEOUT_MS
from twistedkv.pb.diagnosis_pb2 import InspectResponse

# Source: etcd's tuning guide. The heartbeat interval should be about one round trip, and the election timeout ten.
_ROUND_TRIPS_PER_ELECTION: Final = 10
_TOLERANCE: Final = 1.1  # A measurement includes the members' own work, so a link of 100 ms shows a little more.
_DEFAULT_HEARTBEAT_MS: Final = 100  # The suggested interval is a multiple of this.
_MAX_PAIRS: Final = 10  # This many round-trip times are listed, which are all of five members.
# A member is distant if it needs this many times as long as another one to reach a majority, plus the margin.
_DISTANT_FACTOR: Final = 3
_DISTANT_MARGIN_MS: Final = 30

# Source: etcd's FAQ and hardware guide: 99 % of all writes should be faster.
_MAX_SYNC_S: Final = 0.010
_MAX_COMMIT_S: Final = 0.025
_MIN_WRITES: Final = 100

_DISK_ADVICE: Final = "Give each member a fast SSD of its own, and check what else uses its disk and CPU"
_STARVED_ADVICE: Final = "These times include waiting for the CPU, so fix the lack of CPU time first"
_LOG_ADVICE: Final = (
    "With --log-in-storage, each write waits for the database server. Check the network to it, its load, and its "
    "synchronous standbys, or run the member in the same zone"
)
_DATABASE_ADVICE: Final = (
    "Check the network to the database server, and its load. Clients do not wait for these commits unless the member "
    "falls behind"
)


class _RoundTrip(NamedTuple):
    """The round-trip time between two members."""

    ms: float
    one: MemberFacts
    other: MemberFacts

    def __str__(self) -> str:
        return f"{self.one.label} to {self.other.label} {self.ms:.{1 if self.ms < 10 else 0}f} ms"


def check_round_trips(facts: ClusterFacts) -> Iterator[Finding]:
    """Show the round-trip times, and suggest longer timeouts if the voting members are too far apart."""
    trips = sorted(_round_trips(facts), key=lambda trip: -trip.ms)
    if not trips:
        return
    others = f", and {len(trips) - _MAX_PAIRS} shorter ones" if len(trips) > _MAX_PAIRS else ""
    pairs = comb(len(facts.members), 2)
    others += f"; {pairs - len(trips)} of {pairs} could not be measured" if len(trips) < pairs else ""
    yield Finding(Severity.OK, f"round-trip times: {', '.join(map(str, trips[:_MAX_PAIRS]))}{others}")
    ignored = {member.member_id for member in facts.members if member.is_replica} | lacking_cpu(facts).keys()
    longest = next((trip for trip in trips if not ignored & {trip.one.member_id, trip.other.member_id}), None)
    if longest is None:
        return
    needed_ms = min(longest.ms / _TOLERANCE * _ROUND_TRIPS_PER_ELECTION, MAX_ELECTION_TIMEOUT_MS)
    voters = [member for member in facts.members if not member.is_replica]
    heartbeat_ms = ceil(needed_ms / _ROUND_TRIPS_PER_ELECTION / _DEFAULT_HEARTBEAT_MS) * _DEFAULT_HEARTBEAT_MS
    options = f"`--heartbeat-interval={heartbeat_ms} --election-timeout={heartbeat_ms * _ROUND_TRIPS_PER_ELECTION}`"
    too_short = [member for member in voters if 0 < _inspection(member).election_timeout_ms < needed_ms]
    if too_short:
        shortest_ms = min(_inspection(member).election_timeout_ms for member in too_short)
        text = (
            f"the election timeout of {names_of(too_short)} is too short for the round trip from {longest}: with "
            f"{shortest_ms} ms, elections may fail, or replace a healthy leader"
        )
        yield Finding(Severity.WARNING, text, f"Restart all members, one at a time, with {options}")
    unknown = [member for member in voters if member.is_up and not _inspection(member).election_timeout_ms]
    if unknown and heartbeat_ms > _DEFAULT_HEARTBEAT_MS:
        text = f"the election timeout of {names_of(unknown)} is unknown, and the default is too short for {longest}"
        yield Finding(Severity.WARNING, text, f"Check that all members run with {options}, or with longer times")


def check_distances(facts: ClusterFacts) -> Iterator[Finding]:
    """Name the voters that are far from a majority. That may be deliberate, so only the leader gets a warning."""
    voters = [member for member in facts.members if not member.is_learner]
    trips = [trip for trip in _round_trips(facts) if not (trip.one.is_learner or trip.other.is_learner)]
    needed, starved = len(voters) // 2, lacking_cpu(facts)
    distances = []
    for member in voters:
        times_ms = sorted(trip.ms for trip in trips if member in (trip.one, trip.other))
        # Without all of its round trips, a member could seem farther away than it is.
        is_measured = len(times_ms) >= max(sum(voter.is_up for voter in voters) - 1, needed, 1)
        if is_measured and member.member_id not in starved:
            distances.append((times_ms[needed - 1], member))
    distances.sort(key=lambda distance: distance[0])
    for ms, member in distances:
        best_ms, best = distances[0]
        if ms > _DISTANT_FACTOR * best_ms + _DISTANT_MARGIN_MS:
            text = f"{member.label} is at a distance of {ms:.0f} ms from a majority"
            if member.status is not None and member.status.leader == member.member_id:
                at_leader = f" --endpoints={member.endpoints[0]}" if member.endpoints else ""
                advice = f"Unless the clients are near it, run `tkv move-leader {best.member_id:x}{at_leader}`"
                yield Finding(Severity.WARNING, f"the leader {text}, which delays all writes", advice)
            else:
                yield Finding(Severity.OK, f"{text}, which delays its own clients")


def _round_trips(facts: ClusterFacts) -> Iterator[_RoundTrip]:
    """One time for each pair of members that has measured it. Of both directions, the less delayed one counts."""
    for one, other in combinations(sorted(facts.members, key=lambda member: member.name), 2):
        measured_s = [
            link.round_trip_seconds
            for source, target in ((one, other), (other, one))
            for link in _inspection(source).links
            if link.member == target.member_id and link.round_trip_seconds
        ]
        if measured_s:
            yield _RoundTrip(min(measured_s) * 1000, one, other)


def check_disks(facts: ClusterFacts) -> Iterator[Finding]:
    """Report slow syncs of the log and slow commits of the database, with advice for where each of them is."""
    for member, _ in with_status(facts):
        if member.probe is None:
            advice = (
                "With --listen-client-http-urls, a member returns its metrics only there. They are found if "
                "--advertise-client-urls has one of these URLs, too"
            )
            text = f"the load and disk latency of {member.label} are unknown: {member.probe_error}"
            yield Finding(Severity.WARNING, text, advice)
    syncs = list(_check_writes(facts, "log syncs", "wal_fsync", _MAX_SYNC_S, _log_advice))
    yield from syncs
    are_syncs_slow = any(finding.level is not Severity.OK for finding in syncs)
    for finding in _check_writes(facts, "database commits", "backend_commit", _MAX_COMMIT_S, _database_advice):
        if finding.level is not Severity.OK or not are_syncs_slow:
            yield finding


def _check_writes(
    facts: ClusterFacts, operation: str, name: str, limit_s: float, advice_for: Callable[[MemberFacts], str]
) -> Iterator[Finding]:
    histogram = f"etcd_disk_{name}_duration_seconds"
    slow: dict[str, list[str]] = {}  # The descriptions of the slow members, by advice.
    others: dict[str, list[tuple[float, MemberFacts]]] = {}  # The other members with their times, by period.
    for member, _ in with_status(facts):
        if member.metrics.get(f"{histogram}_count", 0) < _MIN_WRITES:
            continue
        # This is None for etcd, and 0 for an idle member, whose disk may have recovered.
        recent_s = member.metrics.get(f"twistedkv_disk_{name}_recent_seconds", None)
        p99_s = recent_s or member.metrics.quantile_s(histogram, 0.99) or 0.0
        period = "in the last minute" if recent_s else "since the start"
        if p99_s > limit_s and recent_s != 0:
            advice = _STARVED_ADVICE if member.member_id in lacking_cpu(facts) else advice_for(member)
            slow.setdefault(advice, []).append(f"{member.label} up to {p99_s * 1000:.0f} ms {period}")
        else:
            period += " (none in the last minute)" if recent_s == 0 else ""
            others.setdefault(period, []).append((p99_s, member))
    for advice, members in slow.items():
        text = f"{operation} are slow: {', '.join(members)}; they should take at most {limit_s * 1000:.0f} ms"
        yield Finding(Severity.WARNING, text, advice)
    for period, measured in () if slow else others.items():
        text = f"99 % of the {operation} take at most {max(p99_s for p99_s, _ in measured) * 1000:.0f} ms {period}"
        yield Finding(Severity.OK, text + only_on([member for _, member in measured], facts))


def _log_advice(member: MemberFacts) -> str:
    return _LOG_ADVICE if _inspection(member).has_remote_log else _DISK_ADVICE


def _database_advice(member: MemberFacts) -> str:
    return _DATABASE_ADVICE if _inspection(member).has_remote_database else _DISK_ADVICE


def _inspection(member: MemberFacts) -> InspectResponse:
    return member.inspection or InspectResponse()
