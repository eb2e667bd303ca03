"""Tests for every database server: a URL with two servers whose roles change."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.servers.launchers.cluster import until
from tests.support.storage.walcase import entries
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError, Batch, DatabaseUnavailableError
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.sql.log.lockmonitor import LockMonitor
from twistedkv.storage.sql.remote import primaries
from twistedkv.storage.wal.base import WALUnavailableError
from twistedkv.storage.wal.format import RecoveredLog


def fails(call: Callable[[], object]) -> bool:
    """Whether the call finds its database unavailable."""
    try:
        call()
    except BackendError, WALUnavailableError:
        return True
    return False


class TwoServers(SynchronousTestCase):
    """The servers 0 and 1 have an empty database each, and are both writable."""

    def url(self, *servers: int) -> str:
        """A URL with these servers. A server that is repeated gets another name."""
        raise NotImplementedError

    def set_read_only(self, server: int, is_read_only: bool) -> None:
        """Change the role for new sessions at once, and for others soon."""
        raise NotImplementedError

    def setUp(self) -> None:
        self.patch(primaries, "WATCH_S", 0.1)
        self.patch(primaries, "ANSWER_S", 60)
        self.patch(primaries, "SILENT_ANSWER_S", 60)
        self.warnings = logged_warnings(self)

    def opened(self, *servers: int) -> Any:
        backend = open_backend(self.url(*servers))
        self.addCleanup(backend.close)
        backend.open()
        return backend

    def wal_of(self, backend: Any) -> Any:
        backend.wal_location.create(RecoveredLog(b"meta"))
        wal, _ = backend.wal_location.open()
        self.addCleanup(wal.close)
        return wal

    def test_start(self) -> None:
        """Two primaries are refused, as is one that is behind a read-only server; two names of one server are not."""
        self.assertRaises(DatabaseUnavailableError, self.opened, 0, 1)
        with closing(self.opened(1, 1)) as backend:
            self.wal_of(backend).close()
        self.set_read_only(1, True)
        until("the lock is free", lambda: "lacks" in str(self.assertRaises(BackendError, self.opened, 0, 1)))
        self.set_read_only(0, True)
        self.assertIn("name the primary", str(self.assertRaises(BackendError, self.opened, 0, 1)))

    def test_reading(self) -> None:
        """A reader refuses two primaries. It accepts two names of one server, a replica, and only replicas."""

        def read(*servers: int) -> None:
            backend: Any = open_backend(self.url(*servers))
            with backend.reading() as reader:
                self.assertEqual(reader.missing_tables(), [])

        for server in (0, 1):
            self.opened(server).close()
        self.assertIn("writable", str(self.assertRaises(DatabaseUnavailableError, read, 0, 1)))
        read(1, 1)
        for server in (0, 1):
            self.set_read_only(server, True)
            read(0, 1)

    def test_second_primary(self) -> None:
        """The active process warns and goes on, and a standby waits. Beside a rival, nothing is written."""
        self.set_read_only(0, True)
        backend = self.opened(0, 1)
        wal = self.wal_of(backend)
        standby: Any = open_backend(self.url(0, 1))
        monitor = LockMonitor(standby.dialect)
        self.addCleanup(monitor.close)
        self.assertTrue(monitor.held())

        self.set_read_only(0, False)
        until("it is noticed", lambda: not fails(backend.size) and backend.has_several_primaries())
        until("it warns", lambda: any("writable" in str(warning) for warning in self.warnings))
        until("the standby notices it", lambda: fails(monitor.held))
        self.assertRaises(BackendError, monitor.held)
        backend._disconnect()
        until("it has reconnected", lambda: not fails(lambda: backend.write(Batch([put(1, b"a")]))))
        wal.append(None, entries(1, 1))

        rival = self.opened(0)
        until("the rival is noticed", lambda: fails(backend.size))
        until("the WAL is disconnected", lambda: fails(wal.confirm_owner))
        self.assertRaises(WALUnavailableError, wal.append, None, entries(2, 1))
        self.assertRaises(DatabaseUnavailableError, backend.write, Batch([put(2, b"b")]))

        rival.close()
        self.set_read_only(0, True)
        until("it goes on", lambda: not fails(backend.size) and not backend.has_several_primaries())
        wal.append(None, entries(2, 1))
        self.assertEqual(backend.scan(0, EVERYTHING, 9), [put(1, b"a")])

    def test_read_only_while_idle(self) -> None:
        """A member that writes nothing notices that its only server is read-only, also as a superuser."""
        backend = self.opened(0)
        wal = self.wal_of(backend)
        self.set_read_only(0, True)
        until("it is noticed", lambda: fails(backend.size))
        self.assertRaises(DatabaseUnavailableError, backend.write, Batch([put(1, b"a")]))
        self.assertRaises(WALUnavailableError, wal.append, None, entries(1, 1))
        self.set_read_only(0, False)
        until("it goes on", lambda: not fails(lambda: backend.write(Batch([put(1, b"a")]))))
