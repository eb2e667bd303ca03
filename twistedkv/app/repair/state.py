"""Tracks the repair of a member's database, from one start of its services to the next."""

import errno
from collections.abc import Callable
from enum import Enum
from typing import Final, NamedTuple

from twisted.logger import Logger

from twistedkv.errors import MustStopError
from twistedkv.scheduling.transitions import Transitions
from twistedkv.storage.backend import DamagedError, DatabaseUnavailableError, UnreadableError
from twistedkv.storage.encryption.sources import KeysUnavailableError
from twistedkv.storage.mvcc.fetching import RowsGoneError
from twistedkv.storage.wal.base import DurableWAL, WALFailedError, WALUnavailableError

WINDOW_S = 600.0  # The period in which the following two limits are counted.
MAX_REPAIRS = 3  # A running member is repaired at most this often. After that, its disk cannot be trusted.
# After this many false alarms with the same reason, the corruption may be of a kind that an integrity check misses.
MAX_FALSE_ALARMS = 5

_log = Logger()


class RepairState(Enum):
    """What is known of the database, and what the member does about it."""

    HEALTHY = "sound"  # No problem is known.
    SUSPECTED = "suspected"  # A read has failed; the member serves nobody, and checks the database.
    WAITING = "waiting"  # The corruption is confirmed; the member waits for the data, and keeps checking.
    REPLACING = "replacing"  # The data has arrived; the member writes it, and reads it back.
    CATCHING_UP = "catching up"  # The database is intact, and gets the later changes from the log.


# Every state leads to SUSPECTED, because a start can fail at any point, and then begins with an integrity check.
TRANSITIONS: Final = {
    RepairState.HEALTHY: Transitions(RepairState.SUSPECTED),
    RepairState.SUSPECTED: Transitions(
        RepairState.SUSPECTED, RepairState.HEALTHY, RepairState.WAITING, RepairState.CATCHING_UP
    ),
    RepairState.WAITING: Transitions(
        RepairState.SUSPECTED, RepairState.HEALTHY, RepairState.REPLACING, RepairState.CATCHING_UP
    ),
    RepairState.REPLACING: Transitions(RepairState.SUSPECTED, RepairState.CATCHING_UP),
    RepairState.CATCHING_UP: Transitions(RepairState.SUSPECTED, RepairState.HEALTHY),
}


class _FalseAlarm(NamedTuple):
    time_s: float
    reason: str


class RepairTracker:
    """The state of one member's database repair, and its recent repairs and false alarms.

    Args:
        now_s: a monotonic clock.

    Attributes:
        reason: the error that has raised the last suspicion.
        was_running: the member has run with this database in this process, so it is certainly its own.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.state = RepairState.HEALTHY
        self.reason = ""
        self.was_running = False
        self._now_s = now_s
        self._wal: DurableWAL | None = None
        self._repaired_s: list[float] = []
        self._false_alarms: list[_FalseAlarm] = []

    # --- for the member's service --------------------------------------------------------------------

    def takes_over(self, error: BaseException) -> bool:
        """Whether the member has to start again, because the error that has stopped it may be corruption."""
        # While an entry is being applied, no compaction can have deleted the rows.
        if isinstance(error, RowsGoneError):
            error = DamagedError("the database is damaged: the row of a key is missing")
        if not isinstance(error, DamagedError):
            return False
        self.was_running = True
        self.suspect(error.without_advice)
        return True

    def note_wal(self, wal: DurableWAL) -> None:
        """Remember the WAL that the member has opened."""
        self._wal = wal

    def check_wal(self) -> None:
        """Raise WALMissingError unless that WAL is still there. Otherwise a repair would serve no data, or old data."""
        if self._wal is not None:
            self._wal.check_files()

    def may_pass(self, error: BaseException) -> bool:
        """Whether a start that has failed with this error is worth repeating.

        A disk that fails to read the database also fails to read the log and the keys. And a member that has only
        stopped for an integrity check must outlast an outage of its database server or of the source of its encryption
        keys, as it would have done while running.
        """
        if isinstance(error, MustStopError | WALFailedError):
            return False
        if isinstance(error, DatabaseUnavailableError | WALUnavailableError):
            return self.state is not RepairState.HEALTHY
        if isinstance(error, KeysUnavailableError) and self.was_running:
            return True
        cause: BaseException | None = error
        while cause is not None:
            if isinstance(cause, UnreadableError) or (isinstance(cause, OSError) and cause.errno == errno.EIO):
                return True
            cause = cause.__cause__
        return False

    def caught_up(self, revision: int) -> None:
        """The member has applied its log, and is about to serve clients."""
        if self.state is RepairState.CATCHING_UP:
            self.move_to(RepairState.HEALTHY)
            _log.warn("healed: the database is complete again, at revision {revision}", revision=revision)

    # --- for the repairer ----------------------------------------------------------------------------

    @property
    def is_allowed(self) -> bool:
        """Whether the database may be replaced once more."""
        since_s = self._now_s() - WINDOW_S
        return sum(time_s > since_s for time_s in self._repaired_s) < MAX_REPAIRS

    @property
    def is_recurring(self) -> bool:
        """Whether the same error keeps stopping the member, although each integrity check finds the database intact."""
        since_s = self._now_s() - WINDOW_S
        same = [alarm for alarm in self._false_alarms if alarm.time_s > since_s and alarm.reason == self.reason]
        return len(same) >= MAX_FALSE_ALARMS

    def move_to(self, state: RepairState) -> None:
        """Change the state.

        Raises:
            InvariantError: :data:`TRANSITIONS` does not allow it.
        """
        self.state = TRANSITIONS[self.state][state]

    def suspect(self, reason: str) -> None:
        """Record that the database must be checked before the member uses it again."""
        self.reason = reason
        self.move_to(RepairState.SUSPECTED)

    def false_alarm(self) -> None:
        """Record that the database has turned out to be intact."""
        now_s = self._now_s()
        recent = [alarm for alarm in self._false_alarms if alarm.time_s > now_s - WINDOW_S]
        self._false_alarms = [] if self.is_recurring else [*recent, _FalseAlarm(now_s, self.reason)]
        self.move_to(RepairState.HEALTHY)

    def replaced(self, *, was_corrupt: bool) -> None:
        """Record that another database is in place, and has passed its integrity check.

        Args:
            was_corrupt: the former one was proven to be corrupt, so this counts towards :data:`MAX_REPAIRS`.
        """
        if was_corrupt and self.was_running:
            self._repaired_s = [*self._repaired_s, self._now_s()][-MAX_REPAIRS:]
        self._false_alarms = []
        self.move_to(RepairState.CATCHING_UP)
