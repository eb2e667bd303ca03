"""Random faults, each of which lasts a few seconds at most.

Processes crash, pause or lose their power. The network is cut. Logs, databases and the bucket are slow, hang or fail,
on one machine or on all at once. Data is damaged, and clocks jump.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Protocol

from tests.simulation.checks.truth import Truth
from tests.simulation.machines.condition import Device
from tests.simulation.machines.machine import Machine
from tests.simulation.machines.network import SimulatedNetwork
from twistedkv.app.data.urls import recorded_storage

LONGEST_S = 6.0  # The maximum duration of a fault.
_YEAR_S = 365 * 86_400
CLOCK_JUMPS_S = (-3 * _YEAR_S, -600, 300, 2 * _YEAR_S, 12 * _YEAR_S)


class DisturbedCluster(Protocol):
    """The cluster to disturb; see :class:`tests.simulation.world.World`."""

    clock: Any
    plan: Any
    truth: Truth
    random: Random
    network: SimulatedNetwork
    machines: dict[int, Machine]

    @property
    def over(self) -> bool:
        """Whether to cause no more faults."""

    def note(self, what: str, member_id: int, *facts: Any) -> None:
        """Record an event."""


class Faults:
    """Causes random faults, and repairs most of them after a while.

    Args:
        cluster: the cluster to disturb.
        kinds: the faults to choose from; see :data:`KINDS`.
        pause_s: average time between two faults.
    """

    def __init__(self, cluster: DisturbedCluster, kinds: list[str], pause_s: float) -> None:
        self._cluster = cluster
        self._kinds = kinds
        self._pause_s = pause_s

    def start(self) -> None:
        """Start, and continue until the end of the simulation."""
        if self._kinds:
            self._rest()

    def _rest(self) -> None:
        cluster = self._cluster
        if not cluster.over:
            cluster.clock.callLater(cluster.random.expovariate(1 / self._pause_s), self._next)

    def _next(self) -> None:
        cluster = self._cluster
        if not cluster.over:
            kind = cluster.random.choice(self._kinds)
            cluster.note("fault", 0, kind)
            KINDS[kind](cluster)
        self._rest()


def repair_all(cluster: DisturbedCluster) -> None:
    """Repair the network, and all devices and clocks."""
    cluster.network.heal()
    for machine in cluster.machines.values():
        machine.repair()


def _some(cluster: DisturbedCluster) -> list[Machine]:
    """Choose one or two machines; leaders are preferred."""
    random = cluster.random
    machines = [machine for machine in cluster.machines.values() if not machine.retired]
    leading = [machine for machine in machines if machine.leads]
    if leading and random.random() < 0.4:
        return leading
    return random.sample(machines, min(len(machines), random.choice([1, 1, 1, 2])))


def _later(cluster: DisturbedCluster, what: Callable[..., None], *arguments: Any) -> None:
    """Call ``what`` after a random time, to repair a fault."""
    cluster.clock.callLater(cluster.random.random() ** 2 * LONGEST_S, what, *arguments)


def _kill(cluster: DisturbedCluster) -> None:
    for machine in _some(cluster):
        machine.kill(power_cut=cluster.random.random() < 0.6)
        _later(cluster, machine.start)


def _kill_all(cluster: DisturbedCluster) -> None:
    for machine in cluster.machines.values():
        machine.kill(power_cut=True)
        _later(cluster, machine.start)


def _cut_power_writing(cluster: DisturbedCluster) -> None:
    for machine in _some(cluster):
        machine.cut_power_soon(cluster.random.randrange(1, 6))
        _later(cluster, machine.start)


def _stop(cluster: DisturbedCluster) -> None:
    for machine in _some(cluster):
        machine.stop()
        _later(cluster, machine.start)


def _rivals(cluster: DisturbedCluster) -> None:
    """Restart the leader, and let two other members, which may not reach each other, start elections."""
    random = cluster.random
    leading = [machine for machine in cluster.machines.values() if machine.leads]
    others = [machine for machine in cluster.machines.values() if machine not in leading and not machine.retired]
    for machine in leading:
        machine.kill(power_cut=True)
        cluster.clock.callLater(0.05, machine.start)
    delay_s = 0.1
    for machine in random.sample(others, min(len(others), 2)):
        for other in others:
            if other is not machine and random.random() < 0.7:
                cluster.network.cut(machine.member_id, other.member_id)
        cluster.clock.callLater(delay_s, _campaign, machine)
        delay_s += random.random() * 0.3
    _later(cluster, cluster.network.heal)


def _campaign(machine: Machine) -> None:
    """Make a member start an election, as after a time without heartbeats."""
    member = machine.member
    if member is not None and machine.serves:
        member.wal.node.campaign()
        member.lifecycle.wake()


def _pause(cluster: DisturbedCluster) -> None:
    for machine in _some(cluster):
        if machine.process is not None:
            machine.process.time.pause_for(cluster.random.random() ** 2 * LONGEST_S)


def _isolate(cluster: DisturbedCluster) -> None:
    """Disconnect some members from all others, in one or both directions."""
    network, random = cluster.network, cluster.random
    both = random.random() < 0.6
    outwards = random.random() < 0.5
    for machine in _some(cluster):
        for other in cluster.machines:
            if both or outwards:
                network.cut(machine.member_id, other)
            if both or not outwards:
                network.cut(other, machine.member_id)
    _later(cluster, network.heal)


def _split(cluster: DisturbedCluster) -> None:
    """Split the cluster into two halves, with or without one member that is connected to both."""
    members = list(cluster.machines)
    cluster.random.shuffle(members)
    middle = len(members) // 2
    bridge = cluster.random.random() < 0.3
    for one in members[:middle]:
        for other in members[middle + bridge :]:
            cluster.network.cut(one, other)
            cluster.network.cut(other, one)
    _later(cluster, cluster.network.heal)


def _cut_some(cluster: DisturbedCluster) -> None:
    """Cut random connections between members, each in one direction."""
    members = list(cluster.machines)
    for _ in range(cluster.random.randrange(1, 5)):
        cluster.network.cut(cluster.random.choice(members), cluster.random.choice(members))
    _later(cluster, cluster.network.heal)


def _some_or_all(cluster: DisturbedCluster) -> list[Machine]:
    """Like :func:`_some`, but sometimes all machines, as if they shared their storage."""
    return list(cluster.machines.values()) if cluster.random.random() < 0.25 else _some(cluster)


def _device(name: str, attribute: str, *choices: Any) -> Callable[[DisturbedCluster], None]:
    """A fault that sets an attribute of a :class:`~tests.simulation.machines.condition.Device` for a while."""

    def cause(cluster: DisturbedCluster) -> None:
        value = cluster.random.choice(choices)
        for machine in _some_or_all(cluster):
            device = getattr(machine.condition, name)
            setattr(device, attribute, value)
            _later(cluster, setattr, device, attribute, getattr(Device, attribute))

    return cause


def _broken_log(cluster: DisturbedCluster) -> None:
    for machine in _some(cluster):
        machine.break_log()


def _flipped_bit(cluster: DisturbedCluster) -> None:
    for machine in _some(cluster):
        machine.kill(power_cut=cluster.random.random() < 0.5)
        machine.flip_log_bit()
        _later(cluster, machine.start)


def _broken_database(cluster: DisturbedCluster) -> None:
    for machine in _some(cluster):
        machine.break_database()


def _changed_row(cluster: DisturbedCluster) -> None:
    for machine in _fragile(cluster):
        machine.was_damaged = True
        machine.database.change_a_row(cluster.random)


def _lost_database(cluster: DisturbedCluster) -> None:
    """Destroy one database, or, while the members stay the same, all but one."""
    is_fixed = not cluster.plan.reconfigures
    victims = _fragile(cluster, counts_learners=is_fixed)
    if victims and is_fixed and cluster.random.random() < 0.3:
        spared = _keeper_of_the_data(cluster, victims, counts_learners=True)
        victims = [machine for machine in cluster.machines.values() if machine is not spared and _has_run(machine)]
    for machine in victims:
        machine.kill(power_cut=False)
        machine.was_damaged = True
        machine.database.lose(cluster.random)
        _later(cluster, machine.start)


def _fragile(cluster: DisturbedCluster, counts_learners: bool = False) -> list[Machine]:
    """The first machine, if another one has all data. Damage can go unnoticed for long, so only this one gets any."""
    first = next(iter(cluster.machines.values()))
    return [first] if _has_run(first) and _keeper_of_the_data(cluster, [first], counts_learners) else []


def _keeper_of_the_data(cluster: DisturbedCluster, victims: list[Machine], counts_learners: bool) -> Machine | None:
    """Another member that has applied all entries.

    Args:
        counts_learners: only for damage that is noticed at once, because no voter keeps its log for a learner.
    """
    membership = cluster.truth.membership
    for member in membership.listed() if counts_learners else membership.voters():
        machine = cluster.machines.get(member.id)
        is_candidate = machine is not None and machine.serves and machine not in victims
        if is_candidate and machine.member.state.applier.applied_index == cluster.truth.last:
            return machine
    return None


def _has_run(machine: Machine) -> bool:
    """Whether its member knows that the database is its own. Until then, it does not dare to replace it."""
    return recorded_storage(machine.config.data_dir) is not None


def _clock_jumps(cluster: DisturbedCluster) -> None:
    offset_s = cluster.random.choice(CLOCK_JUMPS_S)
    for machine in _some_or_all(cluster):
        machine.set_clock(offset_s)
        if cluster.random.random() < 0.3:  # as a machine that boots with a wrong clock
            machine.kill(power_cut=True)
            machine.start_soon()
        _later(cluster, machine.set_clock, 0.0)


KINDS: dict[str, Callable[[DisturbedCluster], None]] = {
    "kill": _kill,
    "kill all": _kill_all,
    "cut power writing": _cut_power_writing,
    "stop": _stop,
    "rivals": _rivals,
    "pause": _pause,
    "isolate": _isolate,
    "split": _split,
    "cut some": _cut_some,
    "slow log": _device("log", "delay_s", 0.005, 0.03, 0.3),
    "hung log": _device("log", "hangs", True),
    "full log": _device("log", "refuses_writes", True),
    "broken log": _broken_log,
    "flipped bit": _flipped_bit,
    "slow database": _device("database", "delay_s", 0.02, 0.2, 1.0),
    "hung database": _device("database", "hangs", True),
    "refusing database": _device("database", "refuses_writes", True),
    "unreadable database": _device("database", "fails_reads", True),
    "garbled reads": _device("database", "garbles_reads", True),
    "changed row": _changed_row,
    "lost database": _lost_database,
    "broken database": _broken_database,
    "slow bucket": _device("bucket", "delay_s", 0.1, 1.0),
    "hung bucket": _device("bucket", "hangs", True),
    "refusing bucket": _device("bucket", "refuses_writes", True),
    "unreadable bucket": _device("bucket", "fails_reads", True),
    "clock jumps": _clock_jumps,
}
