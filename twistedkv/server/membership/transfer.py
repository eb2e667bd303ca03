"""Transfers leadership, when an operator requests it or before the leader stops.

Raft abandons a transfer after one election timeout without reporting it, so this module watches for the new leader.

Source: etcd ``server/etcdserver/server.go``, MoveLeader and TransferLeadership.
"""

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import BadLeaderTransfereeError, KVError, LeaderTransferTimeoutError, NotLeaderError
from twistedkv.raft.messages import ProposalDropped
from twistedkv.server.member import Member

_log = Logger()


def transfer(member: Member, target: int, limit_s: float) -> Deferred[int]:
    """Transfer leadership to ``target``. The Deferred fires when this member knows that ``target`` is the leader.

    It fails with NotLeaderError if there is no leader, with BadLeaderTransfereeError if ``target`` is stuck, and with
    LeaderTransferTimeoutError after ``limit_s``. Cancelling it does not cancel the transfer.
    """
    node = member.wal.node
    if _is_stuck(member, target):
        return fail(BadLeaderTransfereeError())
    try:
        node.transfer_leader(target)
        member.lifecycle.wake()
    except ProposalDropped:
        return fail(NotLeaderError())
    moved = member.until_leader(lambda leader: leader == target)
    return moved.addTimeout(limit_s, member.reactor, lambda *_: Failure(LeaderTransferTimeoutError()))


async def hand_over(member: Member, limit_s: float, linger_s: float = 0.0) -> None:
    """Transfer leadership to another voter before this member stops. Does nothing if it is not the leader.

    Errors are only logged, because the other members elect a new leader anyway.

    Args:
        limit_s: how long to wait for the new leader.
        linger_s: how long to go on afterwards. Members that do not know the new leader yet still forward requests to
            this one, which passes them on.
    """
    cluster = member.cluster
    others = [voter.id for voter in cluster.membership.voters() if voter.id != cluster.member_id]
    if not member.is_leader or not others:
        return
    connected_s: dict[int, float] = {}
    for voter_id in others:
        since_s = cluster.peers.active_since(voter_id)
        if since_s is not None and not _is_stuck(member, voter_id):
            connected_s[voter_id] = since_s
    if not connected_s:
        _log.warn("cannot transfer leadership: no other voter is connected and working")
        return
    # Among equally good voters, the target is the one with the oldest unbroken connection, as in etcd.
    target = member.leadership.successor_among(sorted(sorted(connected_s), key=connected_s.__getitem__))
    _log.info("transferring leadership to {target:x}", target=target)
    try:
        await transfer(member, target, limit_s)
        if linger_s:
            await deferLater(member.reactor, linger_s)
    except KVError as error:
        _log.warn("the leadership transfer to {target:x} failed: {error}", target=target, error=error)
    except Exception:  # No error may keep the member from stopping.
        _log.failure("the leadership transfer to {target:x} failed", target=target)


def _is_stuck(member: Member, other: int) -> bool:
    """Whether another member has told this leader that it is stuck."""
    progress = member.wal.node.progress.get(other)
    return member.is_leader and progress is not None and progress.is_stuck
