"""Judges the links between the members. Each member has tested those that begin at it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import NamedTuple

from twistedkv.admin.facts import ClusterFacts, Finding, MemberFacts, Severity, names_of
from twistedkv.pb.diagnosis_pb2 import Link


class _Direction(NamedTuple):
    """One of the two links between two members."""

    source: MemberFacts
    target: MemberFacts

    @property
    def tests(self) -> list[Link]:
        """One for each peer URL of the target; none if the link was not tested."""
        links = self.source.inspection.links if self.source.inspection is not None else ()
        return [each for each in links if each.member == self.target.member_id]

    @property
    def works(self) -> bool:
        """Whether the target has responded at one of its URLs."""
        return any(not each.error for each in self.tests)

    @property
    def is_connected(self) -> bool | None:
        """What the metrics of the source say about its open connections to the target; None if they say nothing."""
        samples = self.source.metrics.samples("etcd_network_active_peers")
        remote = f"{self.target.member_id:x}"
        return next((each.value > 0 for each in samples if each.labels.get("Remote") == remote), None)


class _Failure(NamedTuple):
    """What several members may have in common who fail to reach another one."""

    target_id: int
    url: str
    error: str


def check_links(facts: ClusterFacts) -> Iterator[Finding]:
    """Members that do not respond are left out, because they have a finding already. Replicas need no common link."""
    responding = [each for each in facts.members if each.was_inspected]
    pairs = (_Direction(source, target) for source, target in permutations(responding, 2))
    directions = [each for each in pairs if not (each.source.is_replica and each.target.is_replica)]
    tested = [each for each in directions if each.tests]
    untested = [each for each in directions if not each.tests]
    failures = list(_failures(tested))
    yield from failures
    yield from _not_tested(untested)
    if failures or not tested:
        return
    if untested:
        sources = names_of(each.source for each in tested)
        yield Finding(Severity.OK, f"{len(tested)} of {len(directions)} links were tested, from {sources}, and work")
    else:
        who = "all members" if len(responding) == len(facts.members) else names_of(responding)
        yield Finding(Severity.OK, f"the links between {who} work in both directions")


def as_peers_see(silent: MemberFacts, facts: ClusterFacts) -> str:
    """Sentences about the links to a member that does not respond to clients; empty if none was tested."""
    directions = [_Direction(each, silent) for each in facts.members]
    reaching = names_of(each.source for each in directions if each.works)
    if reaching:
        return f"Its peer port responds to {reaching}, so check its log and its client URL first. "
    for direction in directions:
        for link in direction.tests:
            return f"{direction.source.name} cannot reach it at {link.url} either: {link.error}. "
    return ""


def _failures(tested: Sequence[_Direction]) -> Iterator[Finding]:
    failed: dict[_Failure, list[_Direction]] = defaultdict(list)
    for direction in tested:
        for link in direction.tests:
            if link.error:
                failed[_Failure(link.member, link.url, link.error)].append(direction)
    for failure, directions in failed.items():
        target = directions[0].target
        sources = names_of(each.source for each in directions)
        text = f"{sources} cannot reach {target.name} at its peer URL {failure.url}: {failure.error}"
        if all(each.works for each in directions):
            text += "; another of its peer URLs works"
        elif all(_Direction(target, each.source).works for each in directions):
            text += "; the other direction works"
        is_needed = any(not (each.works or each.source.is_replica or target.is_replica) for each in directions)
        yield Finding(Severity.PROBLEM if is_needed else Severity.WARNING, text, _advice(target, failure.url))


def _advice(target: MemberFacts, url: str) -> str:
    update = f"tkv member update {target.member_id:x} --peer-urls="
    own = target.inspection.peer_urls if target.inspection is not None else ()
    if own and url not in own:
        urls = ",".join(own)
        return f"The options of {target.name} name {urls} instead. If that is its address, run `{update}{urls}`"
    return (
        f"Check --listen-peer-urls of {target.name}, the firewalls, the peer certificates and the logs of both sides. "
        f"If {target.name} has moved, run `{update}URL`"
    )


def _not_tested(untested: Sequence[_Direction]) -> Iterator[Finding]:
    for each in untested:
        if each.is_connected is False:
            text = f"{each.source.name} is not connected to {each.target.name}, according to its metrics"
            yield Finding(Severity.WARNING, text, f"The log of {each.source.name} says why")
    by_reason: dict[str, list[_Direction]] = defaultdict(list)
    for each in untested:
        by_reason[each.source.inspection_error or "it does not know all members yet"].append(each)
    for reason, directions in by_reason.items():
        text = f"links from {names_of(each.source for each in directions)} were not tested: {reason}"
        if all(each.is_connected and each.source.lacks_diagnosis for each in directions):
            yield Finding(Severity.OK, f"{text}; the metrics show open connections")
        else:
            yield Finding(Severity.WARNING, text, "Run this again, and look for errors about peers in the logs")
