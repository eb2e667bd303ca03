"""MySQL or MariaDB for the tests of the log that all servers share."""

import atexit
import shutil
from contextlib import suppress
from functools import cache
from typing import Any

import pymysql
from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.mysql import Server, new_database, run
from twistedkv.storage.mysql.dialect import STATE_LOCK
from twistedkv.storage.mysql.log import WAL_LOCK, MySQLWithLog
from twistedkv.storage.mysql.url import parse

DURABLE = ("--skip-log-bin",)  # The log refuses a server that does not sync each commit.


@cache
def _shared_url() -> str:
    server = Server(DURABLE)
    atexit.register(server.remove)
    return server.url


class ScratchDatabase:
    """A new database, by default on a server that these tests share."""

    def __init__(self, server_url: str | None = None) -> None:
        self.storage = new_database(server_url or _shared_url())
        self.name = parse(self.storage).database

    def dialect(self) -> MySQLWithLog:
        return MySQLWithLog(parse(self.storage))

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        return run(self.storage, statement)

    def end_wal_session(self) -> None:
        self._end_session(WAL_LOCK)

    def end_locked_sessions(self) -> None:
        """End the member's sessions, as the server does when their client seems to be gone."""
        for lock in (STATE_LOCK, WAL_LOCK):
            self._end_session(lock)

    def _end_session(self, lock: str) -> None:
        holder = f"SELECT IS_USED_LOCK('{self.dialect().lock_name(lock)}')"
        if (found := self.execute(holder)) != [(None,)]:
            with suppress(pymysql.Error):  # it has just ended
                self.execute(f"KILL {found[0][0]}")
            until("the session has ended", lambda: self.execute(holder) != found)


class LogServer(ScratchDatabase):
    """A database on a server of its own, with the methods of PostgreSQL's test server."""

    def __init__(self) -> None:
        self._server = Server(DURABLE)
        self._saved = self._server.directory / "saved"
        self.start, self.stop, self.remove = self._server.start, self._server.kill, self._server.remove
        super().__init__(self._server.url)

    def save(self) -> None:
        """Keep a copy of everything that it has written to its disk; it is stopped meanwhile."""
        self.stop()
        shutil.rmtree(self._saved, ignore_errors=True)
        shutil.copytree(self._server.data, self._saved)
        self.start()

    def go_back(self) -> None:
        """Return to the copy, as after a failover to a replica that lagged behind."""
        self.stop()
        shutil.rmtree(self._server.data)
        self._saved.rename(self._server.data)
        self.start()


class OnServer(SynchronousTestCase):
    new_scratch = ScratchDatabase
    new_server = LogServer
