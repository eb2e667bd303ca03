"""Names the members that lack CPU time or lose packets. ``latency.py`` checks disks and distances."""

from collections.abc import Iterator
from itertools import combinations
from typing import Final, NamedTuple

from twistedkv.admin.facts import ClusterFacts, Finding, MemberFacts, Severity

_MAX_LAG_S: Final = 0.02  # A limit of half a CPU causes about 25 ms.
_LAG_FACTOR: Final = 4  # Members that share a busy machine all lag, and none of them is the cause.
_MAX_LOSS: Final = 0.01
_MIN_LOST: Final = 5  # An idle link carries so few packets that a single loss can exceed _MAX_LOSS.
_MOST_LINKS: Final = 0.75  # If this share of a member's links lose packets, the fault is at that member.

_CPU_ADVICE: Final = "Raise its CPU limit or reduce its load, and check its machine for swapping and busy programs"
_LOSS_ADVICE: Final = "Look for a saturated or faulty link with `ip -s link` and `mtr`"


class _Traffic(NamedTuple):
    """The packets between two members in the last minute, in both directions."""

    ends: tuple[MemberFacts, MemberFacts]
    sent: float
    lost: float


def lacking_cpu(facts: ClusterFacts) -> dict[int, float]:
    """The lag in seconds of each member whose event loop lags far more than another member's, by ID."""
    name = "twistedkv_reactor_lag_recent_seconds"
    lags_s = {member.member_id: sample.value for member in facts.members for sample in member.metrics.samples(name)}
    least_s = min(lags_s.values()) if len(lags_s) > 1 else 0
    return {member_id: lag_s for member_id, lag_s in lags_s.items() if lag_s > max(_MAX_LAG_S, _LAG_FACTOR * least_s)}


def check_cpu(facts: ClusterFacts) -> Iterator[Finding]:
    """Report the members that lack CPU time."""
    lags_s = lacking_cpu(facts)
    for member in facts.members:
        if lag_s := lags_s.get(member.member_id):
            text = f"{member.label} lacks CPU time: it often ran {lag_s * 1000:.0f} ms late in the last minute"
            yield Finding(Severity.WARNING, text, _CPU_ADVICE)


def check_packet_loss(facts: ClusterFacts) -> Iterator[Finding]:
    """Report each member that loses packets on most of its links, and both ends of any other link that does."""
    pairs = combinations(sorted(facts.members, key=lambda member: member.name), 2)
    links = [_Traffic(ends, sent, _packets("lost", *ends)) for ends in pairs if (sent := _packets("sent", *ends))]
    unexplained = lossy = [link for link in links if link.lost >= _MAX_LOSS * link.sent]
    for member in facts.members:
        own = [link for link in lossy if member in link.ends]
        if len(own) >= max(2, _MOST_LINKS * sum(member in link.ends for link in links)):
            unexplained = [link for link in unexplained if member not in link.ends]
            yield from _report_loss(f"the network of {member.label}", own)
    for link in unexplained:
        yield from _report_loss(f"the link between {link.ends[0].label} and {link.ends[1].label}", [link])


def _packets(kind: str, one: MemberFacts, other: MemberFacts) -> float:
    return sum(
        sample.value
        for source, target in ((one, other), (other, one))
        for sample in source.metrics.samples(f"twistedkv_peer_recent_{kind}_packets")
        if sample.labels.get("To") == f"{target.member_id:x}"
    )


def _report_loss(place: str, links: list[_Traffic]) -> Iterator[Finding]:
    sent, lost = sum(link.sent for link in links), sum(link.lost for link in links)
    if lost >= _MIN_LOST:
        text = f"{place} lost {100 * lost / sent:.0f} % of its packets in the last minute"
        yield Finding(Severity.WARNING, text, _LOSS_ADVICE)
