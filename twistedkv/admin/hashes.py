"""Compares the data of the members by their hashes."""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from twistedkv.admin.facts import Finding, MemberFacts, Severity
from twistedkv.admin.servers import get_status
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.fanout import ask_all
from twistedkv.errors import DATABASE_FAILS, KVError
from twistedkv.pb import rpc_pb2 as pb

_HASH_TIMEOUT_S: Final = 60.0  # A member has this long to read all its data.
# The hashes may be requested again, because a write or a compaction can occur between two members' responses.
_ATTEMPTS: Final = 3


class HashRound(NamedTuple):
    """One round of hash requests: the responses of all members, by their IDs.

    Attributes:
        before, after: their status before and after they computed the hashes.
        errors: the errors of the members that have returned no hash.
        asked: the revision that was asked for; 0: the newest one of each member.
    """

    before: Mapping[int, pb.StatusResponse]
    hashes: Mapping[int, pb.HashKVResponse]
    after: Mapping[int, pb.StatusResponse]
    errors: Mapping[int, KVError]
    asked: int = 0

    @property
    def is_comparable(self) -> bool:
        """Whether all hashes certainly cover the same revisions."""
        covered = {(response.compact_revision, self.revision_of(member)) for member, response in self.hashes.items()}
        return len(covered) <= 1 and all(revision for _, revision in covered)

    def revision_of(self, member: int) -> int:
        """The revision that a member has hashed; 0 if it is unknown.

        Members of etcd 3.5 and twistedkv 0.1.0 do not report it, and their data may have changed during the hashing.
        """
        told = self.hashes[member].hash_revision or self.asked
        before, after = (
            states[member].header.revision if member in states else 0 for states in (self.before, self.after)
        )
        return told or (after if before == after else 0)


async def compare_data(channel: Channel, members: Sequence[MemberFacts]) -> list[Finding]:
    """Compare the hashes of all members that can compute one."""
    asked = [member for member in members if _has_hash(member)]
    if len(asked) < 2:
        return []
    for attempt in range(_ATTEMPTS):
        hash_round = await _ask_round(channel, asked, is_first=attempt == 0)
        if hash_round.is_comparable and not hash_round.errors:
            break
    return list(check_hashes(hash_round, {member.member_id: member.label for member in members}))


def _has_hash(member: MemberFacts) -> bool:
    """Whether to ask a member for its hash.

    Plain learners compute no hashes, and a member that is stuck or has no database may not answer in time.
    """
    if member.status is None or member.is_plain_learner:
        return False
    return not (member.is_stuck or member.write_error or member.reason_for(DATABASE_FAILS))


async def _ask_round(channel: Channel, members: Sequence[MemberFacts], is_first: bool) -> HashRound:
    before, _ = await _ask_members(channel, members, get_status)
    revisions = {status.header.revision for status in before.values()}
    # After a compaction, a member may have only the older hash of that revision. 0 is the newest revision.
    revision = 0 if len(revisions) == 1 and is_first else min(revisions, default=0)
    request = pb.HashKVRequest(revision=revision)
    hashes, errors = await _ask_members(
        channel, members, lambda server_channel: server_channel.unary(methods.HASH_KV, request, _HASH_TIMEOUT_S)
    )
    after, _ = await _ask_members(channel, members, get_status)
    return HashRound(before, hashes, after, errors, revision)


async def _ask_members[T](
    channel: Channel, members: Sequence[MemberFacts], ask: Callable[[Channel], Awaitable[T]]
) -> tuple[dict[int, T], dict[int, KVError]]:
    ids = {member.endpoints[0]: member.member_id for member in members}
    answers, errors = await ask_all(channel, ids, ask)
    return {ids[endpoint]: answer for endpoint, answer in answers}, {ids[endpoint]: error for endpoint, error in errors}


def check_hashes(hash_round: HashRound, names: Mapping[int, str]) -> Iterator[Finding]:
    """Report which members have different data than the majority. ``names`` has all members by ID."""
    for member_id, error in hash_round.errors.items():
        advice = "Run this again. If authentication is enabled, use a user with the role root"
        yield Finding(Severity.WARNING, f"cannot compare the data of {names[member_id]}: {error.text}", advice)
    if len(hash_round.hashes) < 2:
        return
    if not hash_round.is_comparable:
        text = "cannot compare the members' data, because it changes all the time"
        yield Finding(Severity.WARNING, text, "Run this again in a minute")
        return
    revision = max(map(hash_round.revision_of, hash_round.hashes))
    groups = _split_by_majority({member_id: response.hash for member_id, response in hash_round.hashes.items()})
    # A member that lacks only the newest revisions has the same hash, so compare the revisions, too.
    if groups is None:
        revision = max((status.header.revision for status in hash_round.after.values()), default=0)
        groups = _split_by_majority(_settled_revisions(hash_round))
    if groups is None:
        yield Finding(Severity.OK, f"{len(hash_round.hashes)} members have the same data")
        return
    others, majority = groups
    differing, usual = (_joined_names([names[member_id] for member_id in members]) for members in groups)
    text = f"the data of {differing} differs from that of {usual} at revision {revision}"
    if len(majority) > len(others):
        advice = "Stop and replace " + " and ".join(f"{names[peer]} (`tkv member replace {peer:x}`)" for peer in others)
        advice += ". Keep a copy of that data: if the other members have lost theirs, it is the only one"
    else:
        advice = "Compare their keys to find out which are correct, and replace the others: `tkv member replace NAME`"
    yield Finding(Severity.PROBLEM, text, advice)


def _settled_revisions(hash_round: HashRound) -> dict[int, int]:
    """The revisions of the members that had applied all entries both before and after the hashing."""
    newest = max((status.raftAppliedIndex for status in hash_round.after.values()), default=0)
    return {
        member_id: status.header.revision
        for member_id, status in hash_round.after.items()
        if member_id in hash_round.before
        and hash_round.before[member_id].raftAppliedIndex == status.raftAppliedIndex == newest
    }


def _split_by_majority(values: Mapping[int, int]) -> tuple[list[int], list[int]] | None:
    """The members that differ from the most common value, and those that have it; None if all are equal."""
    counts = Counter(values.values()).most_common()
    if len(counts) <= 1:
        return None
    usual = counts[0][0]
    others = [member for member in values if values[member] != usual]
    return others, [member for member in values if values[member] == usual]


def _joined_names(names: Sequence[str]) -> str:
    *others, last = sorted(names)
    return f"{', '.join(others)} and {last}" if others else last
