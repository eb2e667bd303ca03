"""A simulated machine with its disks, on which one member runs and restarts."""

import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from tests.simulation.checks.truth import Violation
from tests.simulation.machines.condition import Condition, Device
from tests.simulation.machines.database import Database, MemoryDatabase, SQLiteDatabase
from tests.simulation.machines.observed import ObservedLog
from tests.simulation.machines.process import Process
from twistedkv.config.options import Config
from twistedkv.raft.node import RaftNode
from twistedkv.server.member import Member

RESTART_S = 1.0  # The delay after a failed start.


class _WrongBit(NamedTuple):
    """Where a bit of the log is wrong."""

    path: Path
    position: int
    mask: int

    def flip(self) -> None:
        content = bytearray(self.path.read_bytes())
        content[self.position] ^= self.mask
        self.path.write_bytes(content)


class Machine:
    """The machine of one member; it keeps its data when the process ends.

    Args:
        world: a :class:`~tests.simulation.world.World`.
        config: the member's options.
        member_id: 0 until an invited member has been added.
    """

    def __init__(self, world: Any, config: Config, member_id: int) -> None:
        self.world = world
        self.member_id = member_id
        self.name = config.name
        self.config = config
        self.condition = Condition()
        self.database = self._new_database()
        self.process: Process | None = None
        self.log: ObservedLog | None = None  # the last one that was opened, also after its process has ended
        self.log_written_s = 0.0
        self.lives = 0
        self.removed = False  # the member knows that it was removed, and does not restart
        self.was_damaged = False  # its database has really lost data
        self.has_lost_disk = False
        self.retired = False  # permanently switched off
        self.graveyard: list[Process] = []  # prevents garbage collection of dead processes during the run
        self._wrong_bit: _WrongBit | None = None

    def _new_database(self) -> Database:
        if self.world.plan.sqlite:
            return SQLiteDatabase(lambda: self.condition.database, self.config.data_dir)
        return MemoryDatabase(lambda: self.condition.database)

    @property
    def member(self) -> Member | None:
        """The member, if it runs."""
        return None if self.process is None else self.process.member

    @property
    def node(self) -> RaftNode | None:
        """The Raft node of the member, or the one that stands in for it during a repair."""
        if self.process is None:
            return None
        return self.process.platform.recovering_node if self.member is None else self.member.wal.node

    @property
    def serves(self) -> bool:
        """Whether clients can connect."""
        return self.process is not None and self.process.ready

    @property
    def leads(self) -> bool:
        """Whether its member believes that it is the leader."""
        return self.member is not None and self.member.is_leader

    @property
    def peer_url(self) -> str:
        """The URL for the other members."""
        return str(self.config.initial_advertise_peer_urls[0])

    def wall_s(self) -> float:
        """The time of day, as this machine has it."""
        return self.world.clock.wall_s() + self.condition.clock_offset_s

    def device_of(self, thread: str) -> Device:
        """Like :meth:`Condition.device_of`, with the lasting slowness of the log's disk."""
        device, inequality = self.condition.device_of(thread), self.world.network.inequality
        if thread == "wal" and inequality is not None:
            return replace(device, delay_s=max(device.delay_s, inequality.sync_s(self.member_id)))
        return device

    def has_synced(self, index: int, term: int) -> bool:
        """Whether this entry would survive a power cut."""
        return self.log is not None and self.log.has_synced(index, term)

    def log_is_written(self) -> None:
        """Set the time of the log's file."""
        self.log_written_s = self.wall_s()

    # --- processes -----------------------------------------------------------------------------------

    def start(self) -> None:
        """Start a process, unless one is running."""
        if self.process is None and not (self.removed or self.retired):
            if self.graveyard:
                # The call in which a process is killed runs to its end, and may take the lock again.
                self.graveyard[-1].release_lock()
            self.lives += 1
            self.world.note("start", self.member_id, self.lives)
            self.process = Process(self)
            self.process.start()

    def start_soon(self) -> None:
        """Start a process after ``RESTART_S``."""
        self.world.clock.callLater(RESTART_S, self.start)

    def stop(self) -> None:
        """Shut the process down cleanly."""
        if self.process is not None:
            self.process.stop()

    def kill(self, *, power_cut: bool) -> None:
        """End the process immediately. With a power cut, the disks may lose data that was not synced."""
        process, self.process = self.process, None
        if process is not None:
            self.world.note("kill", self.member_id, power_cut)
            self.graveyard.append(process)
            process.end()
            if not power_cut:
                self.world.network.close_connections(self.member_id)
            self.database.crash(self.world.random, power_cut)

    def retire(self) -> None:
        """Switch the machine off for good."""
        self.retired = True
        self.kill(power_cut=False)

    # --- faults --------------------------------------------------------------------------------------

    def lose_disk(self) -> None:
        """Cut the power, and delete all data."""
        self.kill(power_cut=True)
        self.world.note("disk lost", self.member_id)
        shutil.rmtree(self.config.data_dir)
        self.database = self._new_database()
        self.has_lost_disk = True

    def cut_power_soon(self, writes: int) -> None:
        """Cut the power during one of the next writes to the log."""
        if self.process is not None:
            self.process.platform.disk.cut_in = writes

    def break_log(self) -> None:
        """Make the log's next sync fail."""
        if self.process is not None:
            self.process.platform.disk.broken = True

    def break_database(self) -> None:
        """Make the database's next sync fail."""
        self.database.sync_error = self.world.parts.sync_error

    def flip_log_bit(self) -> None:
        """Flip a bit near the end of the log, while no process runs."""
        segments = sorted(self.config.wal_directory.glob("*.wal"))
        if segments and self.process is None and self._wrong_bit is None:
            random, content = self.world.random, segments[-1].read_bytes()
            position = len(content.rstrip(b"\0")) + random.randrange(-100, 20)
            self._wrong_bit = _WrongBit(segments[-1], min(position, len(content) - 1), 1 << random.randrange(8))
            self._wrong_bit.flip()

    def log_accepted(self) -> None:
        """A process has opened the log, so a wrong bit was in a part that it does not need."""
        self._wrong_bit = None

    def log_refused(self, error: Exception) -> None:
        """A process has found the log damaged. Repair it, as an operator with a good copy would."""
        self.world.note("refused", self.member_id)
        if self._wrong_bit is None:
            self.world.violate(Violation(f"{self.name} refuses a log that is not damaged: {error}"))
        else:
            self._wrong_bit.flip()  # this helps only if the process has not changed the file
        self._wrong_bit = None

    def set_clock(self, offset_s: float) -> None:
        """Make the time of day wrong by this much."""
        self.condition.clock_offset_s = offset_s
        self.world.note("clock", self.member_id, offset_s)

    def repair(self) -> None:
        """End the faults of the devices and of the clock."""
        self.condition = Condition()
        self.database.sync_error = None
