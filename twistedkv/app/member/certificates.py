"""The service that creates and renews a member's own certificates."""

from __future__ import annotations

from typing import Final

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import LoopingCall, deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from twistedkv.app.data.wal import check_wal_was_moved, wal_database
from twistedkv.app.pki.authority import CertificateFileError, ensure_certificates, keeps_key_elsewhere
from twistedkv.app.pki.automatic import with_own_certificates
from twistedkv.app.pki.joining import join
from twistedkv.app.pki.options import why_not_managed
from twistedkv.config.options import Config
from twistedkv.reactor import Reactor
from twistedkv.storage.backend import BackendError
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.keyring import MissingKeyError

# Short, because a clock that was wrong at the start makes invalid certificates, and is often corrected soon after.
_RENEWAL_S: Final = 3600.0
_RETRY_S: Final = 1.0  # until the database can be reached

_log = Logger()


class CertificatesService(Service):
    """Creates the certificates that the options do not name, and replaces them before they expire.

    Attributes:
        config: once the service has started, the options with all certificate files set.
    """

    def __init__(self, config: Config, reactor: Reactor) -> None:
        self.config = self._given = config
        self._reactor = reactor
        self._renewing = LoopingCall(self._renew)
        self._renewing.clock = reactor

    def startService(self) -> Deferred[None]:
        """Create the certificates. If the WAL is in the database, so is the CA; a standby waits for that database."""
        super().startService()
        return Deferred.fromCoroutine(self._prepare()).addCallback(self._prepared)

    def stopService(self) -> None:
        """Stop renewing the certificates."""
        super().stopService()
        if self._renewing.running:
            self._renewing.stop()

    async def _prepare(self) -> Config:
        config = self._given
        if config.join:
            config = self._given = await join(config, self._reactor)
        database = wal_database(config) if config.makes_client_certificates or config.makes_peer_certificates else None
        if database is None:
            return with_own_certificates(config)
        from twistedkv.app.pki.shared import shared_authority  # rarely used

        def prepare() -> Config:
            check_wal_was_moved(config, database)
            with shared_authority(database, config.own_certificates_directory, keyring_of(config)):
                return with_own_certificates(config)

        is_waiting = False
        while True:
            try:
                return await deferToThreadPool(self._reactor, self._reactor.getThreadPool(), prepare)
            except CancelledError:
                database.interrupt()  # the process cannot end while that thread waits for the server
                raise
            except BackendError as error:
                if not config.standby or isinstance(error, MissingKeyError):
                    raise
                if not is_waiting:
                    is_waiting = True
                    _log.info("waiting for the certificates in the database: {error}", error=error)
            await deferLater(self._reactor, _RETRY_S)

    def _prepared(self, config: Config) -> None:
        self.config = config
        self._renewing.start(_RENEWAL_S, now=False)

    def _renew(self) -> None:
        """Replace the certificates that expire soon. TLS contexts reload changed files."""
        try:
            with_own_certificates(self._given)
        except (CertificateFileError, OSError) as error:
            _log.warn("cannot renew the certificates: {error}", error=error)


async def share_authority(config: Config, reactor: Reactor) -> None:
    """If the CA is also in the database, replace the earlier of the two copies by the later one.

    Raises:
        BackendError, CertificateFileError, OSError: see :func:`~twistedkv.app.pki.shared.shared_authority`.
    """
    directory = config.own_certificates_directory
    if why_not_managed(config) or keeps_key_elsewhere(directory) or (database := wal_database(config)) is None:
        return
    from twistedkv.app.pki.shared import shared_authority  # rarely used

    def share() -> None:
        with shared_authority(database, directory, keyring_of(config)):
            ensure_certificates(directory, days=365 * config.self_signed_cert_validity)

    try:
        await deferToThreadPool(reactor, reactor.getThreadPool(), share)
    except CancelledError:
        database.interrupt()
        raise
