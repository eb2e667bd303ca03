"""The service that creates a member's own certificates, and is the only one that renews them."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.app.data.wal import check_wal_was_moved, wal_database_of
from twistedkv.app.pki.cluster.joining import join
from twistedkv.app.pki.files.authority import keeps_key_elsewhere
from twistedkv.app.pki.files.automatic import (
    makes_certificates,
    remember_authority,
    renew_own_certificates,
    with_own_certificates,
)
from twistedkv.app.pki.files.clock import clock_range_at
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.app.pki.files.options import why_not_managed
from twistedkv.app.platform import Platform
from twistedkv.config.options import Config
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.keyring import MissingKeyError

if TYPE_CHECKING:  # This module is slow to import.
    from twistedkv.storage.sql.log.dialect import LogDialect


# The time between two checks of the clocks. After a jump of the wall clock, certificates may be invalid.
INTERVAL_S: Final = 0.5

_RENEWAL_S: Final = 3600  # The time between two checks of the files.
_RETRY_S: Final = 1.0  # The time between two attempts to reach the database.

_log = Logger()


@dataclass(frozen=True, slots=True)
class _Period:
    """The numbers of the current periods of :data:`_RENEWAL_S`. The files are checked when either one changes."""

    of_wall_clock: int
    of_timers: int  # The reactor's timers keep running, whatever happens to the wall clock.


class CertificatesService(PeriodicTask):
    """Creates the certificates that the options do not name, and replaces them before they expire.

    It needs neither a quorum nor the member's database, so it also serves a standby, and a member that cannot reach
    the others because its certificates are invalid.

    Attributes:
        config: once the service has started, the options with all certificate files set.
    """

    expected_errors = (CertificateFileError, OSError)

    def __init__(self, config: Config, platform: Platform) -> None:
        super().__init__(platform.reactor, INTERVAL_S)
        self.config = config
        self._given = config  # The options without the files that this service sets.
        self._platform = platform
        self._last_period: _Period | None = None
        self._is_prepared = False
        self._threads_at_files = 0  # The number of calls that are replacing the CA's files on another thread.

    def startService(self) -> Deferred[None]:  # type: ignore[override]
        """Join the cluster if the member was invited, and create the certificates.

        If the WAL is in the database, so is the CA; a standby waits for that database.
        """
        super().startService()
        return Deferred.fromCoroutine(self._prepare())

    def check(self) -> None:
        """Renew the certificates each hour, and after the wall clock has jumped."""
        # While another thread is between writing two files, a renewal could find no CA and create one.
        if not self._is_prepared or self._threads_at_files:
            return
        period = self._period()
        if period != self._last_period:
            self.renew()
            self._last_period = period

    def report(self, error: BaseException) -> None:
        """Log why a renewal has failed."""
        _log.warn("cannot renew the certificates: {error}", error=error)

    def remember_authority(self) -> None:
        """Record that the member has a CA, if it does. Call this before it serves clients."""
        remember_authority(self._given)

    def renew(self) -> None:
        """Replace the certificates that are due now. TLS contexts reload changed files. Blocks briefly.

        Raises:
            CertificateFileError, OSError: the files cannot be used or written.
        """
        renew_own_certificates(self._given, self._platform)

    async def share_authority(self) -> None:
        """If the CA is also in the database, replace the earlier of the two copies by the later one.

        Raises:
            BackendError, CertificateFileError, OSError: see :func:`~twistedkv.app.pki.files.shared.shared_authority`.
        """
        if why_not_managed(self.config) or keeps_key_elsewhere(self.config.own_certificates_directory):
            return
        database = self._wal_database()
        if database is not None:
            await self._with_shared_authority(database, self.renew)  # A new CA needs new certificates.

    async def _prepare(self) -> None:
        if self._given.join:
            self._given = await join(self._given, self._platform)
        if makes_certificates(self._given):
            self._last_period = self._period()
            database = self._wal_database()
            self.config = self._create() if database is None else await self._create_when_reachable(database)
        else:
            self.config = self._given
        self._is_prepared = True
        # The options may name the member's own files, which may have expired while the member was stopped.
        self.check_now()

    def _create(self) -> Config:
        return with_own_certificates(self._given, self._platform)

    async def _create_when_reachable(self, database: LogDialect) -> Config:
        """Create the certificates with the CA in the database. Only a standby waits if that cannot be reached."""
        is_waiting = False
        while True:
            try:
                await self._in_thread(database, lambda: check_wal_was_moved(self._given, database))
                return await self._with_shared_authority(database, self._create)
            except BackendError as error:
                if not self._given.standby or isinstance(error, MissingKeyError):
                    raise
                if not is_waiting:
                    is_waiting = True
                    _log.info("waiting for the certificates in the database: {error}", error=error)
            await deferLater(self._clock, _RETRY_S)

    async def _with_shared_authority[T](self, database: LogDialect, use_files: Callable[[], T]) -> T:
        """Call ``use_files`` on another thread, while the directory has the same CA as the database."""
        from twistedkv.app.pki.files.shared import shared_authority  # This is rarely needed, so the import is deferred.

        config = self._given
        now = clock_range_at(config, self._platform.wall_s()).reached

        def blocking() -> T:
            with shared_authority(database, config.own_certificates_directory, keyring_of(config), now=now):
                return use_files()

        self._threads_at_files += 1
        try:
            return await self._in_thread(database, blocking)
        finally:
            self._threads_at_files -= 1

    async def _in_thread[T](self, database: LogDialect, blocking: Callable[[], T]) -> T:
        try:
            return await self._platform.in_thread(blocking)
        except CancelledError:
            database.interrupt()  # The process cannot end while that thread waits for the server.
            raise

    def _wal_database(self) -> LogDialect | None:
        if not self._given.log_in_storage:
            return None
        return wal_database_of(self._platform.database(self._given))

    def _period(self) -> _Period:
        return _Period(
            of_wall_clock=int(self._platform.wall_s() // _RENEWAL_S),
            of_timers=int(self._clock.seconds() // _RENEWAL_S),
        )
