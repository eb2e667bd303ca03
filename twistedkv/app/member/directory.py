"""The first service of a member: imports etcd's data if the options say so, and locks the data directory."""

import os
from pathlib import Path

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from twistedkv.app.data.directory import DataDirectory, DataDirectoryError, check_no_former_directory
from twistedkv.app.data.wal import has_wal
from twistedkv.config.options import ClusterState, Config
from twistedkv.scheduling.reactor import Reactor
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL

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
        # A member that joins gets its data from the other members.
        joins = config.initial_cluster_state is ClusterState.EXISTING
        is_new = not (config.log_in_storage or (os.path.exists(config.data_dir) and WAL.exists(config.wal_directory)))
        if config.has_default_data_dir and is_new and not joins:
            others = config.initial_cluster.keys() - {config.name}
            check_no_former_directory(config.data_dir, others, imports=bool(config.import_etcd))
        if config.refusal_if_new and not await self._has_wal():
            raise DataDirectoryError(config.refusal_if_new)
        if config.import_etcd:
            await self._import(Path(config.import_etcd))
        self._directory.claim()

    def _has_wal(self) -> Deferred[bool]:
        directory = WALDirectory(self._config.wal_directory, Disk(), keyring=None)
        return deferToThreadPool(self._reactor, self._reactor.getThreadPool(), has_wal, self._config, directory)

    async def _import(self, source: Path) -> None:
        config, reactor = self._config, self._reactor
        if WAL.exists(config.wal_directory) or await self._has_wal():
            _log.info("not importing {source}, because this member already has data", source=source)
            return
        from twistedkv.app.data.offline import import_member  # Importing is rare, so this module is loaded only now.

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
        await deferToThreadPool(reactor, reactor.getThreadPool(), import_member, config, source, wal, progress)
        _log.info("import finished; {source} was not changed", source=source)
