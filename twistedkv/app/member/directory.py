"""The first service of a member: imports etcd's data if the options say so, and locks the data directory."""

from pathlib import Path
from typing import Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from twistedkv.app.data.directory import DataDirectory, warn_of_other_names
from twistedkv.config.options import ClusterState, Config
from twistedkv.scheduling.reactor import Reactor
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL

_NOT_IMPORTING: Final = "not importing {source}, because this member already has data"

_log = Logger()


class DataDirectoryService(Service):
    """Holds the lock on the data directory."""

    def __init__(self, config: Config, reactor: Reactor) -> None:
        self._config = config
        self._reactor = reactor
        self._directory = DataDirectory(config.data_dir)

    def startService(self) -> Deferred[None]:
        """Carry out ``--import-etcd``, then lock the directory."""
        super().startService()
        return Deferred.fromCoroutine(self._claim())

    def stopService(self) -> None:
        """Release the lock."""
        super().stopService()
        self._directory.release()

    async def _claim(self) -> None:
        config = self._config
        if config.import_etcd:
            await self._import(Path(config.import_etcd))
        self._directory.claim()
        # A member that joins gets its data from the other members.
        joins = config.initial_cluster_state is ClusterState.EXISTING
        if not (joins or config.log_in_storage or WAL.exists(config.wal_directory)):
            warn_of_other_names(config.data_dir, config.name)

    async def _import(self, source: Path) -> None:
        config, reactor = self._config, self._reactor
        if WAL.exists(config.wal_directory):
            _log.info(_NOT_IMPORTING, source=source)
            return
        from twistedkv.app.data.offline import import_member  # Importing is rare, so these modules are loaded only now.
        from twistedkv.app.data.wal import has_wal

        pool = reactor.getThreadPool()
        if await deferToThreadPool(
            reactor, pool, has_wal, config, WALDirectory(config.wal_directory, Disk(), keyring=None)
        ):
            _log.info(_NOT_IMPORTING, source=source)
            return
        tenths = 0

        def progress(done: int, total: int) -> None:
            nonlocal tenths
            if done * 10 > total * (tenths + 1):
                tenths = done * 10 // total
                _log.info("imported {percent}%", percent=tenths * 10)

        _log.info("importing etcd data from {source}", source=source)
        # etcd may have run with --wal-dir, too.
        elsewhere = config.wal_dir and not (source / "member" / "wal").exists()
        wal = Path(config.wal_dir) if elsewhere else None
        await deferToThreadPool(reactor, pool, import_member, config, source, wal, progress)
        _log.info("import finished; {source} was not changed", source=source)
