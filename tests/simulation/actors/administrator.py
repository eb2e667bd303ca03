"""A simulated administrator, who adds, promotes and removes members, transfers the leadership, and compacts.

Members are changed one at a time, and only if that cannot lose the cluster: the remaining voters must be a quorum of
the old configuration, because a removed member may die before it passes the change on. Each new member gets its own
machine and starts with an empty log.
"""

from contextlib import suppress
from typing import Any

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.certificates import invite
from tests.simulation.machines.tls import is_valid_at
from twistedkv.config.invitations import InvitationToken, JoinRecord
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import COMPACT, MEMBER_ADD, MEMBER_PROMOTE, MEMBER_REMOVE, Method
from twistedkv.raft.messages import ProposalDropped

MAX_MEMBERS = 6
MIN_VOTERS = 3  # A voter is removed only if there are at least this many.
PATIENCE_S = 12.0  # This timeout is longer than any response takes.
UNSURE_S = 15.0  # The pause after a change with an unknown outcome.
DOWN_S = 4.0  # The maximum time until the machine of a removed member is switched off.


class Administrator(Actor):
    """Makes random administrative requests, one at a time."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=1.0)
        self._cluster = world.cluster
        self._unsure_until_s = 0.0

    async def act(self) -> None:
        world = self.world
        deeds = [self._transfer, self._compact]
        if world.plan.reconfigures and world.clock.seconds() > self._unsure_until_s:
            deeds += [self._add, self._add, self._promote, self._promote, self._remove, self._remove]
        if self._cluster.lacks_replicas:
            deeds = [self._add]
        self.disconnect()
        await self.random.choice(deeds)()

    def unable_to_join(self) -> list[int]:
        """The members whose join was interrupted, and whose invitation has the dates of a wrong clock."""
        return [
            machine.member_id
            for machine in self._cluster.belonging()
            if machine.config.join
            and JoinRecord.read(machine.config.data_dir) is None
            and not is_valid_at(machine.config.join.invitation.certificate, self.world.clock.wall_s())
        ]

    async def try_to_remove(self, member_id: int) -> None:
        with suppress(KVError):
            await self._change("remove", MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member_id))
        self.disconnect()

    async def _transfer(self) -> None:
        """Ask any member to move the lead, as Raft allows it; the API would ask only the leader."""
        machine = self.pick()
        if machine is not None:
            with suppress(ProposalDropped):
                machine.member.wal.node.transfer_leader(self.random.choice(sorted(self.world.truth.membership.members)))
                machine.member.lifecycle.wake()

    async def _compact(self) -> None:
        newest = self.world.truth.revision
        revision = self.random.randrange(max(newest - 40, 1), newest + 1)
        await self.ask(COMPACT, pb.CompactionRequest(revision=revision), PATIENCE_S)
        self.world.note("compact", 0, revision)

    async def _add(self) -> None:
        if len(self.world.truth.membership.members) >= MAX_MEMBERS:
            return
        if self.world.plan.certificates:
            await self._invite()
            return
        is_learner = self.random.random() < 0.6 or self._cluster.lacks_replicas
        await self._change(
            "add", MEMBER_ADD, pb.MemberAddRequest(peerURLs=[self._cluster.new_url()], isLearner=is_learner)
        )
        self._cluster.add_machines()

    async def _invite(self) -> None:
        if not self._cluster.is_inviting:
            self._cluster.start_invited(InvitationToken(await invite(self, self._cluster.new_name(), is_member=True)))

    async def _promote(self) -> None:
        learners = [member.id for member in self.world.truth.membership.listed() if member.is_learner]
        if learners:
            await self._change("promote", MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=learners[0]))

    async def _remove(self) -> None:
        membership, machines, random = self.world.truth.membership, self._cluster.machines, self.random
        voters = [member.id for member in membership.voters()]
        learners = [member.id for member in membership.listed() if member.is_learner]
        candidates = learners + (voters if len(voters) >= MIN_VOTERS else [])
        if not candidates:
            return
        leaders = [each for each in candidates if each in machines and machines[each].leads]
        removed = random.choice(leaders if leaders and random.random() < 0.3 else candidates)
        await self._change("remove", MEMBER_REMOVE, pb.MemberRemoveRequest(ID=removed))
        if removed in machines:
            self._cluster.free_url(machines[removed].peer_url)
            self.world.clock.callLater(random.random() * DOWN_S, machines[removed].retire)

    async def _change(self, what: str, method: Method, request: Any) -> None:
        self.connect()
        try:
            await self.ask(method, request, PATIENCE_S)
        except KVError:
            self._unsure_until_s = self.world.clock.seconds() + UNSURE_S
            raise
        self.world.note(what, 0)
