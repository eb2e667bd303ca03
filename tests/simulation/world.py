"""One run of the simulation: a cluster with clients, an ordeal, random faults, recovery, and final checks."""

import gc
import os
import sys
from collections import Counter, deque
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.python.monkey import MonkeyPatcher

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.administrator import Administrator
from tests.simulation.actors.cast import Cast
from tests.simulation.actors.leasing import Promises
from tests.simulation.checks.durability import DurabilityChecks
from tests.simulation.checks.history import OperationHistory
from tests.simulation.checks.locks import Tenures
from tests.simulation.checks.raft import RunChecks
from tests.simulation.checks.recovery import judge, needs_new_cluster, unsettled
from tests.simulation.checks.restores import BackupRecords
from tests.simulation.checks.truth import Violation
from tests.simulation.cluster import SimulatedCluster
from tests.simulation.faults import Faults, repair_all
from tests.simulation.limits import lowered_limits
from tests.simulation.machines.chance import seeded_chance
from tests.simulation.machines.clock import START_S, PowerCut, SimulatedClock
from tests.simulation.machines.disk import without_free_space
from tests.simulation.machines.inequality import Inequality
from tests.simulation.machines.machine import Machine
from tests.simulation.machines.network import PERFECT, SimulatedNetwork
from tests.simulation.machines.observed import Parts
from tests.simulation.machines.tls import without_date_checks
from tests.simulation.ordeals import Ordeal
from tests.simulation.plan import SimulationPlan
from twistedkv.raft.messages import Message, MessageType
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.files import WALFailedError

TRACE_LINES = 400  # The number of events that are shown after a failure.
SETTLE_S = 100.0  # The maximum time to recover after the last fault.
_MEMORY = "/dev/shm"  # Linux has this file system in memory.
EXPECTED_FAILURES = (PowerCut, WALFailedError)  # These errors may be logged with a traceback.


class Event(NamedTuple):
    """Something that has happened in a run."""

    at_s: float
    what: str
    member_id: int
    facts: tuple[Any, ...]

    def __str__(self) -> str:
        return (
            f"{self.at_s - START_S:9.4f} {self.member_id & 0xFFFF:4x} {self.what} {' '.join(map(_words, self.facts))}"
        )


class World:
    """One run of one seed.

    Args:
        seed: determines everything that happens.
        directory: for the members' files.
        parts: classes that processes use.
        keep: maximum number of recorded events; None for all.
        changes: override random parameters of the plan.
    """

    def __init__(
        self, seed: int, directory: Path, parts: Parts | None = None, keep: int | None = TRACE_LINES, **changes: Any
    ) -> None:
        self.seed = seed
        self.directory = directory
        self.random = Random(seed)
        self.plan = replace(SimulationPlan.draw(self.random), **changes)
        self.parts = parts or Parts()
        self.clock = SimulatedClock()
        self.trace: deque[Event] = deque(maxlen=keep)
        self.counts: Counter[str] = Counter()  # number of events by kind
        self.peak_bytes: Counter[str] = Counter()  # by buffer
        self.faults_met: set[str] = set()
        self.promises = Promises()
        self.checks = RunChecks(
            lambda lease_id: self.promises.ended(lease_id, self.clock.seconds()),
            self.clock.wall_s,
            DurabilityChecks(self),
        )
        self.truth = self.checks.truth
        self.history = OperationHistory(self.truth)
        self.tenures = Tenures(self.truth)
        self.unanswered: dict[object, str] = {}  # the requests to the HTTP API whose connections are open
        self.network = SimulatedNetwork(
            self.clock, self.random, self, self.plan.has_extensions, self.plan.has_firewalls
        )
        self.bucket: dict[str, bytes] = {}  # the backups
        self.backups = BackupRecords()
        self.cluster = SimulatedCluster(self, directory)
        self.machines = self.cluster.machines
        self.cast = Cast(self)
        self.is_chaos = False  # random faults happen
        self.over = False  # no more faults or new requests
        self._violation: Violation | None = None
        self._buried = False

    # --- events ------------------------------------------------------------------------------------

    def note(self, what: str, member_id: int, *facts: Any) -> None:
        """Record an event. It is formatted only if :meth:`lines` is called."""
        self.counts[what] += 1
        if what == "fault":
            self.faults_met.add(facts[0])
        self.trace.append(Event(self.clock.rightNow, what, member_id, facts))

    def note_size(self, buffer: str, size_bytes: int) -> None:
        """Record the size of a buffer, to show that runs come close to its limit."""
        self.peak_bytes[buffer] = max(self.peak_bytes[buffer], size_bytes)

    def violate(self, violation: Violation) -> None:
        """Report a violation, which ends the run."""
        if self._violation is None:
            self._violation = violation
            self.note("VIOLATION", 0, str(violation))

    def lines(self) -> list[str]:
        """The recorded events as text."""
        return [str(event).replace(str(self.directory), "") for event in self.trace]

    def sent(self, message: Message) -> None:
        """A member has sent a message. Kills some members shortly after they have voted."""
        try:
            self.checks.sent(message)
        except Violation as violation:
            self.violate(violation)
        is_vote = message.type is MessageType.VOTE_RESPONSE and not message.reject
        if is_vote and self.is_chaos and self.plan.deadly_votes and self.random.random() < 0.3:
            machine = self.machines[message.sender]
            self.clock.callLater(self.random.random() * 0.01, machine.kill, power_cut=True)
            self.clock.callLater(0.01 + self.random.random() * 0.1, machine.start)

    def added_delay_s(self, member_id: int, random: Random) -> float:
        """By how much a member's machine delays the next message."""
        machine = self.machines.get(member_id)
        return 0.0 if machine is None else machine.condition.network_delay_s(random)

    def wall_s_of(self, member_id: int) -> float:
        """The time of day on a member's machine."""
        machine = self.machines.get(member_id)
        return self.clock.wall_s() if machine is None else machine.wall_s()

    def damaged_snapshot_taken(self, target: int) -> None:
        """A member has accepted a snapshot that the network has damaged."""
        self.violate(Violation(f"{target:x} has taken a snapshot that was damaged on its way"))

    def history_refused(self, member_id: int, refusal: str) -> None:
        """A member has refused another one. That is wrong, however far they are apart, unless a disk was lost."""
        self.note("history refused", member_id, refusal)
        if not self.counts["disk lost"]:
            self.violate(Violation(f"{member_id:x} refuses a member that has its data: {refusal}"))

    def installing(self, member_id: int) -> None:
        """A process has started to install a snapshot. Kills some of them during the installation."""
        machine = self.machines[member_id]
        if self.is_chaos and self.random.random() < 0.3:
            self.clock.callLater(self.random.random() * 0.01, machine.kill, power_cut=self.random.random() < 0.7)
            self.clock.callLater(self.random.random() * 3, machine.start)

    def pick(self) -> Machine | None:
        """Choose a random machine that serves clients."""
        serving = [each for each in self.machines.values() if each.serves]
        return self.random.choice(serving) if serving else None

    def _logged(self, event: LogEvent) -> None:
        """Handle a log event of a member. A traceback, or a call that fails for no known reason, shows a bug."""
        text, failure = formatEvent(event), event.get("log_failure")
        ignored = (*EXPECTED_FAILURES, RuntimeError) if self._buried else EXPECTED_FAILURES  # interrupted coroutines
        if failure is not None and not failure.check(*ignored):
            self.violate(Violation(f"logged: {text}: {failure.getTraceback()}"))
        is_of_call = event.get("log_namespace") == "twistedkv.app.member.ports" and "error" in event
        if is_of_call and not self._buried and not isinstance(event["error"], BackendError):
            self.violate(Violation(f"a client has got an internal error: {text}"))
        self.note("log", self.clock.running_member, text)

    # --- the run -----------------------------------------------------------------------------------

    def run(self) -> None:
        """Run the whole simulation.

        Raises:
            Violation: a check has failed.
        """
        with (
            seeded_chance(self.seed),
            lowered_limits(),
            without_date_checks(),
            without_free_space(),
            self._watching_the_log(),
        ):
            self.cluster.found()
            self.cast.start_clients()
            if self.plan.ordeal:
                self.wait_for(Ordeal(self, self.plan.ordeal).endure())
            self._cause_chaos()
            if self._judge_when_settled() and self.random.random() < 0.4:
                self._cut_all_power()
                self._judge_when_settled()
        if self._violation is not None:
            raise self._violation

    @contextmanager
    def _watching_the_log(self) -> Iterator[None]:
        # Collecting objects of dead processes during the run would run some of their code, and log errors.
        gc.disable()
        observer: Any = self._logged
        globalLogPublisher.addObserver(observer)
        try:
            yield
        finally:
            self._bury()
            globalLogPublisher.removeObserver(observer)
            gc.enable()

    def _bury(self) -> None:
        """Release all processes, so that unhandled errors in their Deferreds are logged."""
        for machine in self.cluster.everything():
            machine.kill(power_cut=False)
            machine.graveyard.clear()
        self._buried = True
        del self.cast
        self.unanswered.clear()
        self.clock.forget()
        with MonkeyPatcher((sys, "unraisablehook", lambda _: None)):  # coroutines that wait in a `finally`
            gc.collect(0)  # the collector was off during the run, so all its objects are in the youngest generation
            gc.collect(1)  # a `finally` may have failed a Deferred, which would otherwise be logged in a later test

    def wait_for(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Let time pass until the coroutine has ended."""
        done = Actor(self, 0).run(coroutine)
        while not done.called:
            self._run_for(0.1)
        self._run_for(0)

    def _run_for(self, seconds: float) -> None:
        step, end_s = self.clock.step, self.clock.seconds() + seconds
        while self._violation is None and step(end_s):
            pass
        if self._violation is not None:
            raise self._violation

    def _cause_chaos(self) -> None:
        """Let random faults happen for a while. Then repair them; clients start no new requests."""
        plan = self.plan
        self.note("chaos", 0)
        self.is_chaos = True
        self.network.quality = plan.quality
        if plan.is_unequal:
            random = Random(f"inequality {self.seed}")
            self.network.inequality = Inequality(random, list(self.machines))
            self.cast.start_crosscheckers(random)
        self.clock.callLater(2.0, Faults(self, list(plan.faults), plan.fault_pause_s).start)
        self.clock.callLater(2.0, self.cast.start_administrators)
        self._run_for(plan.chaos_s)
        self.note("peace", 0)
        self.is_chaos, self.over = False, True
        self.network.quality, self.network.inequality = PERFECT, None
        repair_all(self)
        self.cluster.stop_inviting()

    def _judge_when_settled(self) -> bool:
        """Returns whether the cluster has recovered. If not, only what the clients were told is checked."""
        if not self._settle():
            self.history.check()
            return False
        self.wait_for(judge(self))
        return True

    def _settle(self) -> bool:
        """Wait until the cluster has recovered. Returns False if the manual says that it cannot.

        Raises:
            Violation: it has not recovered after ``SETTLE_S``.
        """
        end_s = self.clock.seconds() + SETTLE_S
        reason: str | None = "it was not looked at"
        while reason is not None:
            if self.clock.seconds() > end_s:
                self._check_removals()
                if needs_new_cluster(self):
                    self.note("needs a new cluster", 0)
                    return False
                raise Violation(f"{SETTLE_S:.0f} s after the last fault: {reason}")
            self._supervise()
            self._run_for(0.5)
            reason = unsettled(self)
        self._check_removals()
        return True

    def _check_removals(self) -> None:
        """Check that only removed members were told so. Call it when the members have had time to apply their logs.

        A member is told once its removal is committed, but the true history has only the entries that are applied.
        """
        for machine in self.machines.values():
            if machine.removed and machine.member_id not in self.truth.membership.removed:
                raise Violation(f"{machine.name} was told that it was removed, and it was not")

    def _supervise(self) -> None:
        """Remove members that cannot join, start the others, as systemd would, and switch off removed machines."""
        self.cluster.add_machines()
        administrator = Administrator(self)
        for member_id in administrator.unable_to_join():
            self.wait_for(administrator.try_to_remove(member_id))
        for machine in self.machines.values():
            if machine.member_id in self.truth.membership.removed:
                machine.retire()
            elif machine.process is None:
                self.clock.callLater(self.random.random() * 0.4, machine.start)

    def _cut_all_power(self) -> None:
        """Cut the power of all machines. Acknowledged changes must survive that."""
        self.note("all power", 0)
        for machine in self.machines.values():
            machine.kill(power_cut=True)


def _words(fact: object) -> str:
    """Format one value of an event. Messages are abbreviated, with the last four digits of ids."""
    if not isinstance(fact, Message):
        return str(fact)
    parts = [f"{fact.type.name} from {fact.sender & 0xFFFF:x}, term {fact.term}"]
    if fact.index or fact.log_term:
        parts.append(f"index {fact.index}/{fact.log_term}")
    if fact.entries:
        parts.append(f"{len(fact.entries)} entries up to {fact.entries[-1].index}/{fact.entries[-1].term}")
    if fact.commit:
        parts.append(f"commit {fact.commit}")
    if fact.snapshot is not None:
        parts.append(f"snapshot {fact.snapshot.meta.index}")
    if fact.reject:
        parts.append(f"rejects, hint {fact.reject_hint}")
    if fact.context:
        parts.append(f"context {fact.context.hex()}")
    return ", ".join(parts)


def scratch() -> TemporaryDirectory[str]:
    """A directory for the members' files, if possible in memory, because some files are really synced."""
    return TemporaryDirectory(dir=_MEMORY if os.access(_MEMORY, os.W_OK) else None)


def run_seed(seed: int, directory: Path, parts: Parts | None = None, **changes: Any) -> World:
    """Run one seed; see :class:`World` for the arguments.

    Raises:
        Violation: a check has failed. The message has the seed and the last events.
    """
    world = World(seed, directory, parts, **changes)
    try:
        world.run()
    except Violation as violation:
        lines = "\n".join(world.lines())
        raise Violation(f"seed {seed}: {violation}\n{world.plan}\n{lines}\nseed {seed}: {violation}") from violation
    return world
