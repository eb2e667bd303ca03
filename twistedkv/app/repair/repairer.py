"""Loads a member's own database, and repairs it first if it is corrupt or lost.

1. One failed read proves nothing. The whole database is checked, several times, before the corruption is believed.
2. The data comes from the member's own log, from the leader, from a learner if there is no leader, or from a file that
   an earlier repair has set aside. While the member waits for it, the database stays in place and is checked again
   and again.
3. When all the data is here, and a last integrity check agrees, the database is replaced. The new one is checked, too.

As soon as an integrity check finds the database intact, the member runs with it.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.app.data import checks
from twistedkv.app.platform import Platform
from twistedkv.app.repair import state
from twistedkv.app.repair.advice import has_other_voters, how_to_restore, other_learners
from twistedkv.app.repair.fetcher import StateFetcher
from twistedkv.app.repair.integrity import REFUSALS, IntegrityChecker, IntegrityResult, IntegrityStatus
from twistedkv.app.repair.marker import delete_marker, read_marker, write_marker
from twistedkv.app.repair.replacement import OwnLog, ReplacementData, fill
from twistedkv.app.repair.state import RepairState, RepairTracker
from twistedkv.config.options import Config
from twistedkv.errors import MustStopError
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.scheduling.backoff import Backoff
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.server.ids import owner_records
from twistedkv.server.persistence.walownership import CONFIRM_S
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.state.apply import LoadedState
from twistedkv.storage.backend import (
    Backend,
    BackendError,
    DamagedError,
    DatabaseFiles,
    DatabaseUnavailableError,
)
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.encryption.database import encrypted
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.mvcc.consistency import MixedStateError
from twistedkv.storage.wal.base import DurableWAL
from twistedkv.storage.wal.format import RecoveredLog, WALError

if TYPE_CHECKING:
    from twistedkv.app.data.preloader import KeyPreloader

CONFIRMING_CHECKS = 3  # A repair starts only after this many checks in a row have found corruption.
PAUSE_S = 0.5  # The pause before each of the confirming checks.
# The pause between later integrity checks. If a check takes longer, the pause is as long as the check.
WAITING_PAUSE_S = 2.0
MAX_RETRY_S = 60.0  # After each failed replacement, the pause before the next attempt doubles, up to this limit.
# How long an error may last and still count as transient. After that, an unreadable database is replaced, and a member
# that was running stops if no other member has its data.
TIMEOUT_S = 600.0
START_TIMEOUT_S = 3.0  # A member that has just been started stops sooner, because somebody is waiting for the outcome.
LEARNER_TIMEOUT_S = 10.0  # A learner always gets this long to connect, and to repeat its promise to send the data.
DISTRUST_S = 30.0  # How long a member with a recurring error looks for a leader before it serves again.
ADVICE_AFTER_S = 10.0  # The log advises the operator after this long without a leader.
ADVICE_EVERY_S = 60.0

_log = Logger()


@dataclass(kw_only=True, eq=False)
class DatabaseRepairer:
    """Loads the database for one start of the member, and repairs it if necessary.

    Args:
        backend: the database, which must not be open.
        plain: the same database without encryption.
        recovered: the contents of ``wal``; kept up to date, because the member votes while it waits.
        new_fetcher: creates a fetcher for a WAL with these contents.
    """

    config: Config
    platform: Platform
    repair: RepairTracker
    checker: IntegrityChecker
    worker: StorageWorker
    wal_worker: StorageWorker
    keyring: Keyring | None
    backend: Backend
    plain: Backend
    wal: DurableWAL
    recovered: RecoveredLog
    new_fetcher: Callable[[RecoveredLog], StateFetcher]

    def __post_init__(self) -> None:
        self._files = Capabilities.of(self.plain).files
        self._now_s = self.platform.monotonic_s
        self._last_result = IntegrityResult(IntegrityStatus.HEALTHY)  # The result of the last integrity check.
        self._check_s = 0.0  # How long the last integrity check took.
        self._unreadable_since_s: float | None = None
        self._distrusts_until_s: float | None = None  # This is only set if the error is recurring.
        self._advice_due_s = 0.0
        self._check_error = RepeatedError()

    async def load(self, preloader: KeyPreloader | None) -> LoadedState:
        """Open the database and load its state, which the log continues. Waits for as long as a repair takes.

        Raises:
            BackendError: the database is not this member's, cannot be opened, or is corrupt and cannot be repaired.
            RemovedError: this member is no longer in the cluster.
        """
        marked = await self.worker.run(read_marker, self.config.data_dir)
        if self.repair.state in (RepairState.HEALTHY, RepairState.CATCHING_UP) and marked is None:
            result = await self.checker.load(self.backend, self.recovered, preloader)
            if result.loaded is not None:
                return result.loaded
            self._raise_if_start_fails(result)
            self.repair.suspect(result.reason)
        else:
            self.repair.suspect(self.repair.reason or marked or "")
        if preloader is not None:
            await preloader.finish()  # The preloaded keys are discarded, because they may be from corrupt rows.
        _log.warn("healing: {reason}; examining the whole database", reason=self.repair.reason)
        await self.worker.run(write_marker, self.config.data_dir, self._stamp(), self.repair.reason)
        try:
            with self._keeping_the_log():
                loaded = await self._repair()
        except checks.MismatchError:
            await self.worker.run(delete_marker, self.config.data_dir)
            raise
        await self.worker.run(delete_marker, self.config.data_dir)
        return loaded

    def _keeping_the_log(self) -> AbstractContextManager[None]:
        """Return a context manager that keeps confirming this process's ownership of a WAL on a database server.

        The server lets a standby take the WAL of a silent member, and one integrity check can outlast that timeout.
        """
        if not self.wal.is_remote:
            return nullcontext()
        return PeriodicCall(self.platform.reactor, CONFIRM_S, self._try_to_confirm_owner)

    async def _try_to_confirm_owner(self) -> None:
        with suppress(WALError, MustStopError):  # If the error lasts, the next step of the repair raises it.
            await self.wal_worker.run(self.wal.confirm_owner)

    async def _repair(self) -> LoadedState:
        if self.repair.is_recurring:
            await self._begin_distrust()
        backoff = Backoff(WAITING_PAUSE_S, MAX_RETRY_S)
        while True:
            await self._check_until_sure()
            if self._last_result.loaded is None:
                self._check_allowance()
                self.repair.move_to(RepairState.WAITING)
                await self._wait_and_replace()
            if self._last_result.loaded is not None:
                return self._conclude(self._last_result.loaded)
            self.repair.move_to(RepairState.SUSPECTED)
            await self._pause(backoff.failed())

    def _conclude(self, loaded: LoadedState) -> LoadedState:
        if self.repair.state is RepairState.CATCHING_UP:
            return loaded
        if loaded.applied_meta.index:
            _log.warn("healing: the whole database is sound, and stays in use; check the disk and the memory")
            self.repair.false_alarm()
        else:
            _log.warn("healing: the database is empty; filling it from this member's log")
            self.repair.move_to(RepairState.CATCHING_UP)
        return loaded

    # --- checking --------------------------------------------------------------------------------------

    async def _check_until_sure(self) -> None:
        """Return when the database is intact, or several integrity checks in a row have found that it is not."""
        count = 0
        while count < CONFIRMING_CHECKS:
            await self._pause(PAUSE_S if self._check_error.text is None else self._waiting_pause_s)
            await self._examine()
            if self._last_result.loaded is not None:
                return
            count = count + 1 if self._is_beyond_use else 0

    async def _examine(self) -> None:
        await self.wal_worker.run(self.wal.confirm_owner)  # The database belongs to the process that has the log.
        began_s = self._now_s()
        if self._distrusts_until_s is not None and began_s < self._distrusts_until_s:
            self._last_result = IntegrityResult(IntegrityStatus.CORRUPT, error=DamagedError(self.repair.reason))
            return
        result = self._last_result = await self.checker.examine(self.backend, self.recovered)
        self._check_s = self._now_s() - began_s
        self._raise_if_start_fails(result)
        if result.status is not IntegrityStatus.UNREADABLE:
            self._unreadable_since_s = None
        elif self._unreadable_since_s is None:
            self._unreadable_since_s = began_s
        if result.error is None or result.status in (IntegrityStatus.CORRUPT, IntegrityStatus.LOST):
            self._check_error.clear()
        elif self._check_error.is_new(result.error):
            _log.error("healing: cannot examine the database, will retry: {error}", error=result.error)

    @property
    def _is_beyond_use(self) -> bool:
        """Whether the last integrity check calls for a replacement."""
        if self._unreadable_since_s is not None:
            return self._now_s() - self._unreadable_since_s >= TIMEOUT_S
        return self._last_result.status in (IntegrityStatus.CORRUPT, IntegrityStatus.LOST)

    @property
    def _is_proven(self) -> bool:
        """Whether the last integrity check has read data that is wrong or too old."""
        return self._distrusts_until_s is None and self._last_result.status in (
            IntegrityStatus.CORRUPT,
            IntegrityStatus.LOST,
        )

    @property
    def _waiting_pause_s(self) -> float:
        return max(WAITING_PAUSE_S, self._check_s)  # The disk is then idle at least half of the time.

    def _raise_if_start_fails(self, result: IntegrityResult) -> None:
        """Fail the start for an error that is unrelated to corruption, such as a wrong password."""
        if result.status is not IntegrityStatus.UNAVAILABLE or result.error is None or self.repair.was_running:
            return
        is_outage = isinstance(result.error, DatabaseUnavailableError)
        if not is_outage or self.repair.state is RepairState.HEALTHY:
            raise result.error

    def _check_allowance(self) -> None:
        if self._is_proven and not self.repair.is_allowed:
            raise BackendError(
                f"{self._last_result.reason}; it was healed {state.MAX_REPAIRS} times within {state.WINDOW_S / 60:g} "
                "minutes, so check the disk and the memory of this machine before you start the member again"
            )

    async def _begin_distrust(self) -> None:
        """Trust a recurring error over the integrity checks, but only while the data is available elsewhere."""
        if self._has_whole_log or self._can_fetch:
            _log.warn("healing: this error keeps coming back, although the database seems sound; replacing it")
            self._distrusts_until_s = self._now_s() + DISTRUST_S
        else:
            _log.error("healing: this error keeps coming back; if it goes on, {advice}", advice=await self._advice())

    # --- waiting for the data --------------------------------------------------------------------------

    @property
    def _has_whole_log(self) -> bool:
        return not self.recovered.snapshot.index

    @property
    def _can_fetch(self) -> bool:
        return not self.config.force_new_cluster and has_other_voters(self.recovered)

    async def _wait_and_replace(self) -> None:
        """Make one attempt to get an intact database. The last check's result tells whether it has succeeded."""
        if self._has_whole_log:
            await self._replace(OwnLog())
        elif self._can_fetch:
            await self._fetch_and_replace("the leader", self._wait_for_leader)
        elif other_learners(self.recovered) and not self.config.force_new_cluster:
            await self._fetch_and_replace("a learner", self._wait_as_only_voter)
        else:
            await self._wait_as_only_voter(None)

    async def _fetch_and_replace(
        self, source: str, wait: Callable[[StateFetcher], Awaitable[ReplacementData | None]]
    ) -> None:
        _log.warn("healing: the log does not reach back far enough; waiting for the data from {source}", source=source)
        fetcher = self.new_fetcher(self.recovered)
        try:
            try:
                fetcher.start()
                replacement = await wait(fetcher)
            finally:
                await fetcher.stop()
                self.recovered = fetcher.recovered
            if replacement is not None:
                _log.info("healing: received {what}", what=str(replacement))
                await self._examine()
                if self._last_result.loaded is None and self._is_beyond_use:
                    await self._replace(replacement)
        finally:
            fetcher.delete_snapshot()

    async def _wait_for_leader(self, fetcher: StateFetcher) -> ReplacementData | None:
        """The leader's data; None if the member has an intact database again without it."""
        self._advice_due_s = self._now_s() + ADVICE_AFTER_S
        while True:
            replacement = await fetcher.wait(self._waiting_pause_s)
            if fetcher.has_leader and self._distrusts_until_s is not None:
                self._distrusts_until_s = self._now_s() + DISTRUST_S
            if replacement is not None:
                return replacement
            await self._examine()
            if self._last_result.loaded is None and not fetcher.has_leader:
                await self._put_back_intact_copy()
            if self._last_result.loaded is not None:
                return None
            if not fetcher.has_leader and self._is_advice_due():
                _log.error(
                    "healing: {reason}; there is no leader that could send the data. Nothing was deleted. Start the "
                    "other members; if the databases of all members are damaged, {advice}",
                    reason=self._last_result.reason,
                    advice=await self._advice(),
                )

    async def _wait_as_only_voter(self, fetcher: StateFetcher | None) -> ReplacementData | None:
        """Wait for a learner's data. Returns None if the error has passed, or a file that was set aside is intact.

        Args:
            fetcher: None if there is no learner to ask.
        """
        was_running = self.repair.was_running
        end_s = self._now_s() + (TIMEOUT_S if was_running else START_TIMEOUT_S)
        promises = None
        while True:
            await self._put_back_intact_copy()
            if self._last_result.loaded is not None:
                return None
            if fetcher is not None and fetcher.promises != promises:
                promises = fetcher.promises
                end_s = max(end_s, self._now_s() + LEARNER_TIMEOUT_S)
                self._advice_due_s = max(self._advice_due_s, self._now_s() + ADVICE_AFTER_S)
            problem = f"{self._last_result.reason}; neither its log nor another member has all the data"
            if self._is_proven and self._now_s() >= end_s:
                advice = await self._advice()
                await self.worker.run(delete_marker, self.config.data_dir)  # The operator may put a good copy in place.
                if isinstance(self._last_result.error, MixedStateError):
                    advice = f"restore all tables from one consistent dump, or {advice}"
                raise BackendError(f"{problem}, so {advice}")
            if (was_running or not self._is_proven) and self._is_advice_due():
                message = "healing: {problem}. Nothing was deleted. Unless the error passes, {advice}"
                _log.error(message, problem=problem, advice=await self._advice())
            if fetcher is None:
                await self._pause(self._waiting_pause_s)
            elif (replacement := await fetcher.wait(self._waiting_pause_s)) is not None:
                return replacement
            await self._examine()
            if self._last_result.loaded is not None:
                return None

    def _is_advice_due(self) -> bool:
        if self._now_s() < self._advice_due_s:
            return False
        self._advice_due_s = self._now_s() + ADVICE_EVERY_S
        return True

    async def _advice(self) -> str:
        return await how_to_restore(self.config, self.platform, self.keyring, self.recovered)

    # --- replacing -------------------------------------------------------------------------------------

    async def _replace(self, replacement: ReplacementData) -> None:
        """Fill the database and check it. If either fails, put the former file back."""
        # A standby may have taken over during the last integrity check.
        await self.wal_worker.run(self.wal.confirm_owner)
        former, was_corrupt = self._last_result, self._is_proven
        identity = Metadata.FromString(self.recovered.metadata)
        marks = owner_records(identity.NodeID, identity.ClusterID, identity.History)
        self.repair.move_to(RepairState.REPLACING)
        _log.info("healing: filling the database from {what}", what=str(replacement))
        kept = None
        try:
            if self._files is not None:
                kept = await self._set_aside(self._files)
            await self.worker.run(fill, self.backend, self.plain, replacement, self.config, marks)
            result = await self.checker.examine(self.backend, self.recovered)
            if result.error is not None:
                raise result.error
        except (BackendError, OSError, SnapshotCorruptError) as error:
            if self._files is not None and kept is not None:
                await self.worker.run(self._files.put_back, kept)
            if isinstance(error, REFUSALS) and not isinstance(error, DamagedError):
                raise
            _log.error("healing: cannot replace the database, will retry: {error}", error=error)
            return
        self._last_result = result
        self.repair.replaced(was_corrupt=was_corrupt)
        if kept is not None:
            _log.warn("healing: {reason}; it is kept as {kept}", reason=former.reason, kept=kept)
        else:
            _log.warn("healing: {reason}; it was replaced, and no copy is kept", reason=former.reason)

    async def _set_aside(self, files: DatabaseFiles) -> str | None:
        """Rename the database, unless it is empty. Returns its new name."""
        error = self._last_result.error
        if isinstance(error, checks.TooOldError) and error.is_empty:
            return None
        return await self.worker.run(files.set_aside, self._stamp())

    async def _put_back_intact_copy(self) -> None:
        """Use the newest file that was set aside, is intact, and is continued by the log, if there is one.

        A crash may have interrupted a replacement, and earlier releases set the file aside after a single failed read.
        """
        files = self._files
        if files is None or self._distrusts_until_s is not None or not self._is_beyond_use:
            return
        for name in await self.worker.run(files.kept):
            if await self._is_intact_copy(files.url_of(name)):
                _log.warn("healing: {name} is sound; putting it back in place of the database", name=name)
                await self._set_aside(files)
                await self.worker.run(files.put_back, name)
                await self._examine()
                if self._last_result.loaded is not None:
                    self.repair.move_to(RepairState.CATCHING_UP)
                return

    async def _is_intact_copy(self, url: str) -> bool:
        copy = encrypted(self.platform.database(replace(self.config, storage=url)), self.keyring)
        began_s = self._now_s()
        try:
            result = await self.checker.examine(copy, self.recovered)
        except REFUSALS:  # The copy is from another history, or its encryption key is gone.
            return False
        finally:
            await self.worker.run(copy.close)
            self._check_s += self._now_s() - began_s
        return result.status is IntegrityStatus.HEALTHY

    def _stamp(self) -> str:
        return f"{datetime.fromtimestamp(self.platform.wall_s(), UTC):%Y%m%dT%H%M%S.%fZ}"

    async def _pause(self, seconds: float) -> None:
        await deferLater(self.platform.reactor, seconds)
