"""Once the faults have ended, the cluster recovers by itself, and all members have the state that clients were told.

There is one exception, which ``docs/troubleshooting.md`` describes: see :func:`needs_new_cluster`.
"""

from collections.abc import Sequence
from typing import Any

from tests.simulation.actors.connection import Connection
from tests.simulation.actors.tenants import audit_all
from tests.simulation.checks.identity import check_identity
from tests.simulation.checks.origins import check_origins
from tests.simulation.checks.restores import why_not_backed_up
from tests.simulation.checks.secrecy import check_secrecy
from tests.simulation.checks.times import check_times
from tests.simulation.checks.trust import check_trust
from tests.simulation.checks.truth import Violation
from tests.simulation.checks.worstday import why_trust_not_backed_up
from tests.simulation.machines.machine import Machine
from tests.support.security.encryption import keyring
from tests.support.storage.hashes import hash_kv
from twistedkv.errors import KVError
from twistedkv.pb.methods import STATUS
from twistedkv.pb.rpc_pb2 import StatusRequest
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import EntryType
from twistedkv.server.member import Member

_ANSWER_S = 5.0


def unsettled(world: Any) -> str | None:
    """The reason why the cluster has not recovered yet; None if it has."""
    machines: list[Machine] = world.cluster.belonging()
    if len(machines) < len(world.truth.membership.members):
        return "a new member has no machine"
    for machine in machines:
        if not machine.serves:
            return f"{machine.name} does not serve"
    leaders = [machine.member for machine in machines if machine.leads]
    if not leaders:
        return "nobody leads"
    leader = max(leaders, key=lambda member: member.wal.node.term)
    for machine in machines:
        reason = _lags(machine.member, leader) or _has_work(machine)
        if reason:
            return f"{machine.name} {reason}"
    reason = world.cast.unfinished()
    if not reason and world.plan.backups:
        reason = why_not_backed_up(world)
        reason = reason or why_trust_not_backed_up(world, leader.state.applier)
    return reason


def needs_new_cluster(world: Any) -> bool:
    """Whether all voters run, and cannot elect a leader because of :func:`blocks_election`."""
    intact, repairing = [], []
    for voter in world.truth.membership.voters():
        machine = world.machines.get(voter.id)
        if machine is None or machine.process is None or machine.leads:
            return False
        if machine.member is not None:
            intact.append(machine.member.wal.node.log)
        elif machine.process.platform.recovering_node is not None:
            repairing.append(machine.process.platform.recovering_node.log)
        else:
            return False
    return blocks_election(intact, repairing)


def blocks_election(intact: Sequence[RaftLog], repairing: Sequence[RaftLog]) -> bool:
    """Whether each intact voter lacks a majority, and the entries that it needs are in a log with a membership change.

    A member under repair with such a log does not know the quorum, so it must not lead to pass its entries on.
    """

    def is_blocked(candidate: RaftLog) -> bool:
        voters = [*intact, *repairing]
        ahead = [log for log in voters if not log.is_up_to_date(candidate.last_index, candidate.last_term)]
        return 2 * len(ahead) >= len(voters) and all(log in intact or _changes_members(log) for log in ahead)

    return bool(intact) and all(map(is_blocked, intact))


def _changes_members(log: RaftLog) -> bool:
    return any(entry.type is not EntryType.NORMAL for entry in log.slice(log.compacted + 1, log.last_index))


def _lags(member: Member, leader: Member) -> str | None:
    node, applied, last = member.wal.node, member.state.applier.applied_index, leader.wal.node.log.last_index
    if not applied == node.commit == node.log.last_index == last:
        return f"has applied {applied} of {last}"
    if len(member.requests.waiters) or member.leader != leader.cluster.member_id or member.wal.writer.busy:
        return "is not at rest"
    if member.wal.writer.full or member.state.database.failure:
        return f"has trouble with its disk: {member.state.database.failure}"
    return None


def _has_work(machine: Machine) -> str | None:
    state, services = machine.member.state, machine.process.service.namedServices
    applier = state.applier
    if state.sweeper.done < applier.store.compacted:
        return f"has not swept up to {applier.store.compacted}"
    if machine.database.has_changed_row:
        return "has not healed its database"
    if applier.v2.first_end_ns is not None:
        return "has a key of the v2 API that should have gone"
    for lease in applier.lessor:
        return f"has the lease {lease.id:x}, which nobody renews"
    if "encryption" in services and not _has_newest_key(machine):
        return "has data with a former key"
    if "shipping" in services and services["shipping"].backlog:
        return "has changes that are not in the backups"
    return None


def _has_newest_key(machine: Machine) -> bool:
    changer = machine.process.service.getServiceNamed("encryption")
    newest = keyring(machine.world.cluster.keys[0]).current
    return machine.member.state.database.keyring.current == newest and not changer.is_pending


async def judge(world: Any) -> None:
    """Check a cluster that has recovered.

    Raises:
        Violation: a guarantee does not hold.
    """
    truth = world.truth
    if truth.revision < world.history.revision:
        raise Violation(f"revision {world.history.revision} was acknowledged, and there is {truth.revision}")
    check_identity(world)
    hashes = {machine.name: await _check_member(world, machine) for machine in world.cluster.belonging()}
    if len(set(hashes.values())) != 1:
        raise Violation(f"HashKV differs: {hashes}")
    await check_times(world)
    await check_origins(world)
    world.history.check()
    world.tenures.check()
    if world.plan.quotas:
        await audit_all(world)
    if world.plan.encryption:
        check_secrecy(world)
    if world.plan.certificates:
        await check_trust(world)


async def _check_member(world: Any, machine: Machine) -> int:
    """Returns the hash of all its revisions."""
    member = machine.member
    if member is None:
        raise Violation(f"{machine.name} has stopped after the cluster had recovered")
    store = member.state.applier.store
    if store.revision != world.truth.revision:
        raise Violation(f"{machine.name} is at revision {store.revision}, and not at {world.truth.revision}")
    world.checks.has_state(machine.name, store)
    connection = Connection.as_root(machine)
    try:
        status = await connection.ask(STATUS, StatusRequest(), _ANSWER_S)
    except KVError as error:
        raise Violation(f"{machine.name} does not tell its status: {error}") from error
    connection.close()
    if status.errors:
        raise Violation(f"{machine.name} still reports {status.errors}")
    return await member.state.database.run_after_flush(hash_kv, store.revision, store.compacted)
