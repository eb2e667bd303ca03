"""Checks the network links between the members. Each member has tested its outgoing ones."""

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
        """One test result for each peer URL of the target; none if the link was not tested."""
        links = self.source.inspection.links if self.source.inspection is not None else ()
        return [link for link in links if link.member == self.target.member_id]

    @property
    def works(self) -> bool:
        """Whether the target has responded at one of its URLs."""
        return any(not test.error for test in self.tests)

    @property
    def is_connected(self) -> bool | None:
        """What the metrics of the source say about its open connections to the target; None if they say nothing."""
        samples = self.source.metrics.samples("etcd_network_active_peers")
        remote = f"{self.target.member_id:x}"
        return next((sample.value > 0 for sample in samples if sample.labels.get("Remote") == remote), None)


class _Failure(NamedTuple):
    """A failure to reach a member, which several other members may have in common."""

    target_id: int
    url: str
    error: str


def check_links(facts: ClusterFacts) -> Iterator[Finding]:
    """Report broken links. Members that do not respond have a finding already, and replicas need no common link."""
    responding = [member for member in facts.members if member.was_inspected]
    pairs = (_Direction(source, target) for source, target in permutations(responding, 2))
    directions = [pair for pair in pairs if not (pair.source.is_replica and pair.target.is_replica)]
    tested = [direction for direction in directions if direction.tests]
    untested = [direction for direction in directions if not direction.tests]
    failures = list(_failures(tested))
    yield from failures
    yield from _not_tested(untested)
    if failures or not tested:
        return
    if untested:
        sources = names_of(direction.source for direction in tested)
        yield Finding(Severity.OK, f"{len(tested)} of {len(directions)} links were tested, from {sources}, and work")
    else:
        who = "all members" if len(responding) == len(facts.members) else names_of(responding)
        yield Finding(Severity.OK, f"the links between {who} work in both directions")


def is_running(member: MemberFacts, members: Sequence[MemberFacts]) -> bool:
    """Whether a member responds to us or to another member. Through a tunnel, for example, we reach only one."""
    directions = (_Direction(other, member) for other in members)
    return member.is_up or any(link.works if link.tests else link.is_connected for link in directions)


def as_peers_see(silent: MemberFacts, facts: ClusterFacts) -> str:
    """Describe the other members' links to a member that does not respond to clients; empty if none was tested."""
    directions = [_Direction(member, silent) for member in facts.members]
    reaching = names_of(direction.source for direction in directions if direction.works)
    if reaching:
        return f"Its peer port responds to {reaching}, so it is running. "
    for direction in directions:
        for link in direction.tests:
            return f"{direction.source.label} cannot reach it at {link.url} either: {link.error}. "
    return ""


def _failures(tested: Sequence[_Direction]) -> Iterator[Finding]:
    failed: dict[_Failure, list[_Direction]] = defaultdict(list)
    for direction in tested:
        for link in direction.tests:
            if link.error:
                failed[_Failure(link.member, link.url, link.error)].append(direction)
    for failure, directions in failed.items():
        target = directions[0].target
        sources = names_of(direction.source for direction in directions)
        text = f"{sources} cannot reach {target.label} at its peer URL {failure.url}: {failure.error}"
        if all(direction.works for direction in directions):
            text += "; another of its peer URLs works"
        elif all(_Direction(target, direction.source).works for direction in directions):
            text += "; the other direction works"
        is_needed = any(not (link.works or link.source.is_replica or target.is_replica) for link in directions)
        yield Finding(Severity.PROBLEM if is_needed else Severity.WARNING, text, _advice(target, failure.url))


def _advice(target: MemberFacts, url: str) -> str:
    update = f"tkv member update {target.member_id:x} --peer-urls="
    own = target.inspection.peer_urls if target.inspection is not None else ()
    if own and url not in own:
        urls = ",".join(own)
        return f"The options of {target.label} name {urls} instead. If that is its address, run `{update}{urls}`"
    return (
        f"Check --address or --listen-peer-urls of {target.label}, the firewalls, the peer certificates and the logs "
        f"of both sides. If {target.label} has moved, run `{update}URL`"
    )


def _not_tested(untested: Sequence[_Direction]) -> Iterator[Finding]:
    for direction in untested:
        if direction.is_connected is False:
            text = f"{direction.source.label} is not connected to {direction.target.label}, according to its metrics"
            yield Finding(Severity.WARNING, text, f"The log of {direction.source.label} says why")
    by_reason: dict[str, list[_Direction]] = defaultdict(list)
    for direction in untested:
        by_reason[direction.source.inspection_error or "it does not know all members yet"].append(direction)
    for reason, directions in by_reason.items():
        text = f"links from {names_of(direction.source for direction in directions)} were not tested: {reason}"
        if all(direction.is_connected and direction.source.lacks_diagnosis for direction in directions):
            yield Finding(Severity.OK, f"{text}; the metrics show open connections")
        else:
            yield Finding(Severity.WARNING, text, "Run this again, and look for errors about peers in the logs")
