"""One fault that lasts, in a cluster that is otherwise well: a healthy majority makes progress and expires leases.

Random faults are short and overlap, so they cannot show that. During an ordeal, the usual clients go on, and a prober
does with the healthy members what a program with a lock does.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from tests.simulation.actors.actor import Actor
from tests.simulation.checks.truth import Violation
from tests.simulation.cluster import ELECTION_S
from tests.simulation.faults import CLOCK_JUMPS_S
from tests.simulation.machines.machine import Machine
from tests.simulation.slowness import SLOWNESS, move_away
from twistedkv.errors import KVError, OldAuthRevisionError
from twistedkv.pb.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, PUT
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest
from twistedkv.server.leadership.backoff import FIRST_RETRY_S
from twistedkv.server.leadership.links import INTERVAL_S

LASTS_S = 14.0
SLOWNESS_LASTS_S = 50.0  # This is long enough for two moves of leadership.
GAP_S = 12 * ELECTION_S  # The longest time in which the prober may get nothing done.
# If the leader loses packets, each of a forwarded write's four messages may wait for a retransmission. Together, that
# is almost the prober's timeout, so several probes in a row can fail.
LOSSY_GAP_S = 3 * GAP_S
# The time from a failed transfer to a healthy leader. A leader notices the failure, and then the end of its wait, up to
# one interval late. GAP_S is for the elections.
RETRY_S = FIRST_RETRY_S + 2 * INTERVAL_S + GAP_S
TTL_S = 2
_NETWORK_DISK_S = 0.005  # A log on a disk that is this slow is written by its own thread.


class Kind(NamedTuple):
    """One kind of ordeal."""

    begin: Callable[[Machine], None]
    is_harmless: bool = False  # it strikes all members, which must go on and keep their leader


def _set(device: str, **values: Any) -> Callable[[Machine], None]:
    return lambda machine: vars(getattr(machine.condition, device)).update(values)


def _slow_log(machine: Machine) -> None:
    # Each truncation needs several syncs. If they left no time for the entries, the clients would overload the cluster.
    longest_s = 0.005 * machine.world.plan.snapshot_count
    machine.condition.log.delay_s = min(machine.world.random.choice([0.02, 0.1]), longest_s)


def _wrong_clock(machine: Machine) -> None:
    machine.set_clock(machine.world.random.choice([0, *CLOCK_JUMPS_S]))


KINDS = {
    "log hangs": Kind(_set("log", hangs=True)),
    "log is full": Kind(_set("log", refuses_writes=True)),
    "database hangs": Kind(_set("database", hangs=True)),
    "database refuses": Kind(_set("database", refuses_writes=True)),
    "database fails reads": Kind(_set("database", fails_reads=True)),
    "database garbles reads": Kind(_set("database", garbles_reads=True)),
    "all logs are slow": Kind(_slow_log, is_harmless=True),
    "all databases are slow": Kind(_set("database", delay_s=0.02), is_harmless=True),
    "bucket hangs": Kind(_set("bucket", hangs=True), is_harmless=True),
    "clocks are wrong": Kind(_wrong_clock, is_harmless=True),
}


class Ordeal(Actor):
    """Causes the fault, and is the prober."""

    def __init__(self, world: Any, name: str) -> None:
        super().__init__(world, pause_s=0)
        self._name = name
        self._kind = KINDS.get(name) or Kind(SLOWNESS[name])
        self._loses_packets = name == "member loses packets"
        self._end_s = 0.0
        self._victims: list[Machine] = []
        self._healthy: list[Machine] = list(world.machines.values())
        self._leases: dict[int, float] = {}  # by ID: when each was last renewed

    async def endure(self) -> None:
        """Wait for the cluster, and check it while the fault lasts. The fault ends with the following chaos.

        Raises:
            Violation: the healthy members are held up.
        """
        world, clock = self.world, self.world.clock
        if self.random.random() < 0.7:
            for machine in self._healthy:
                machine.condition.log.delay_s = _NETWORK_DISK_S
        await self._probe_until(lambda: all(machine.serves for machine in self._healthy))
        elections = world.checks.elections
        self._strike()
        self._end_s = clock.seconds() + (SLOWNESS_LASTS_S if self._name in SLOWNESS else LASTS_S)
        await self._probe_until(lambda: clock.seconds() > self._end_s)
        # One election may be the consequence of an earlier one, but there must be no back and forth.
        if world.checks.elections - elections > (0 if self._kind.is_harmless else 3):
            raise Violation(f"{world.checks.elections - elections} elections while this lasted: {self._name}")
        if self._name in SLOWNESS:
            self._check_moves()
        for machine in world.machines.values():
            clock.callLater(self.random.random() * 3, machine.repair)

    def _check_moves(self) -> None:
        """Leadership has left the slow members in at most one move, and has never left a healthy member.

        In a mixed cluster, it does not move.
        """
        machines = self.world.machines.values()
        moves = {machine: machine.member.metrics.slow_leader_transfers for machine in machines}
        if sum(moves.values()) > 1 or any(moves[machine] for machine in self._healthy):
            raise Violation(f"needless moves while this lasted: {self._name}: {list(moves.values())}")
        if not self.world.plan.is_mixed and not any(machine.leads for machine in self._healthy):
            raise Violation(f"no healthy member leads: {self._name}")

    def _lossy_leader(self) -> Machine | None:
        """The member that leads while it loses packets, if there is one."""
        return next((machine for machine in self._victims if self._loses_packets and machine.leads), None)

    def _allow_one_failed_transfer(self) -> None:
        """After a failed transfer, make the slow members distant instead, and go on until the next one is due.

        A transfer needs three messages within an election timeout, and three retransmissions take longer. So lost
        packets can make every attempt fail. Distance cannot, so the second attempt must succeed.
        """
        leader = self._lossy_leader()
        if leader and leader.member.leadership.exchange.backoff.last.number and not leader.member.wal.node.transferee:
            self._loses_packets = False
            self._end_s = max(self._end_s, self.world.clock.seconds() + RETRY_S)
            for machine in self._victims:
                self.world.note("fault", machine.member_id, "member is distant")
                move_away(machine)

    def _strike(self) -> None:
        machines = list(self.world.machines.values())
        if self._kind.is_harmless:
            victims = machines
        else:
            by_chance = self.random.sample(machines, len(machines))
            if self.random.random() < 0.8:
                by_chance.sort(key=lambda machine: not machine.leads)
            victims = by_chance[: len(machines) // 2]
            self._healthy = [machine for machine in machines if machine not in victims]
        self._victims = victims
        for machine in victims:
            self.world.note("fault", machine.member_id, self._name)
            self._kind.begin(machine)
        self.disconnect()

    def pick(self) -> Machine | None:
        return self.random.choice([machine for machine in self._healthy if machine.serves] or [None])

    async def ask(self, *arguments: Any) -> Any:
        """Like etcd's client, repeat a write that a change of users has overtaken, which is frequent on slow disks."""
        for _ in range(2):
            with suppress(OldAuthRevisionError):
                return await super().ask(*arguments)
        return await super().ask(*arguments)

    async def _probe_until(self, is_over: Callable[[], bool]) -> None:
        clock = self.world.clock
        succeeded_s = excused_s = clock.seconds()
        while True:
            self._allow_one_failed_transfer()
            try:
                await self._probe()
                succeeded_s = clock.seconds()
                if is_over():
                    return
            except KVError as error:
                now_s = clock.seconds()
                if self._lossy_leader():
                    excused_s = now_s  # The usual limit only counts from the end of this leadership.
                if now_s - max(succeeded_s, excused_s) > GAP_S or now_s - succeeded_s > LOSSY_GAP_S:
                    text = f"no progress for {now_s - succeeded_s:.1f} s while this lasts: {self._name}: {error}"
                    raise Violation(text) from error
            self._check_leases()
            await self.sleep(0.5)

    async def _probe(self) -> None:
        lease = await self.ask(LEASE_GRANT, LeaseGrantRequest(TTL=TTL_S), 2 * ELECTION_S)
        self._leases[lease.ID] = self.world.clock.seconds()
        await self.ask(PUT, PutRequest(key=b"lock", value=bytes(1000), lease=lease.ID), 2 * ELECTION_S)
        await self.ask(LEASE_KEEP_ALIVE, LeaseKeepAliveRequest(ID=lease.ID), 2 * ELECTION_S)
        self._leases[lease.ID] = self.world.clock.seconds()

    def _check_leases(self) -> None:
        """A lease may be about to expire when the leader gets stuck, and the next leader grants its TTL again."""
        due_s = self.world.clock.seconds() - 2 * TTL_S - GAP_S
        for lease_id, renewed_s in self._leases.items():
            if renewed_s < due_s and lease_id not in self.world.promises.gone:
                raise Violation(f"lease {lease_id:x} does not expire while this lasts: {self._name}")
