"""The proxy that simulates network faults: it forwards, resets or delays data."""

import contextlib
import socket
import threading
from pathlib import Path

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.faults.tcpproxy import Fate, Network
from tests.support.servers.launchers.processes import HANG_S, ServerProcess


class Echo(ServerProcess):
    """Acts as a member whose peer port is in this process, and returns all data that it receives."""

    label = "echo"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._listener = socket.create_server(("127.0.0.1", self.peer_port))
        threading.Thread(target=self._serve, daemon=True).start()

    @property
    def pid(self) -> int:
        """The id of this process, so that connections from the test count as connections from this member."""
        return threading.main_thread().native_id or 0

    @property
    def running(self) -> bool:
        """Always true."""
        return True

    def close(self) -> None:
        """Stop listening. Can be called twice."""
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # else a thread in accept() would take one more
        self._listener.close()

    def _serve(self) -> None:
        with contextlib.suppress(OSError):  # closed
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._echo, args=(connection,), daemon=True).start()

    @staticmethod
    def _echo(connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            while data := connection.recv(65536):
                connection.sendall(data)


class NetworkTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.network = Network()
        self.addCleanup(self.network.close)
        self.member = Echo(self.directory)
        self.addCleanup(self.member.close)
        self.port = int(self.network.front(self.member).rpartition(":")[2])
        self.both = [(self.member, self.member)]

    def dial(self) -> socket.socket:
        """Open a connection through the proxy."""
        connection = socket.create_connection(("127.0.0.1", self.port), HANG_S)
        self.addCleanup(connection.close)
        return connection

    def is_reset(self, connection: socket.socket) -> bool:
        """Whether the connection was reset."""
        try:
            return connection.recv(1) == b""
        except ConnectionResetError:
            return True

    def test_everything_gets_through(self) -> None:
        """The proxy forwards large amounts of data in both directions, and the end of the stream."""
        connection = self.dial()
        sent = bytes(range(256)) * 20_000
        threading.Thread(target=lambda: (connection.sendall(sent), connection.shutdown(socket.SHUT_WR))).start()
        received = b""
        while data := connection.recv(1 << 20):
            received += data
        self.assertEqual(received, sent)
        self.assertGreaterEqual(self.network.passed_bytes, 2 * len(sent))

    def test_cut(self) -> None:
        """Existing and new connections are reset until the fault is healed."""
        connection = self.dial()
        connection.sendall(b"a")
        self.assertEqual(connection.recv(1), b"a")
        self.network.break_directions(Fate.CUT, self.both)
        self.assertTrue(self.is_reset(connection))
        self.assertTrue(self.is_reset(self.dial()))
        self.network.heal()
        connection = self.dial()
        connection.sendall(b"b")
        self.assertEqual(connection.recv(1), b"b")

    def test_silent(self) -> None:
        """During a silent fault, neither old nor new connections pass data. Afterwards, all of it arrives."""
        old = self.dial()
        old.sendall(b"a")
        self.assertEqual(old.recv(1), b"a")
        self.network.break_directions(Fate.SILENT, self.both)
        new = self.dial()
        for connection in (old, new):
            connection.sendall(b"b")
            connection.settimeout(0.1)
            with self.assertRaises(TimeoutError):
                connection.recv(1)
            connection.settimeout(HANG_S)
        self.network.heal()
        self.assertEqual((old.recv(1), new.recv(1)), (b"b", b"b"))

    def test_others_are_let_through(self) -> None:
        """Faults between members do not affect connections from elsewhere."""
        self.network.break_directions(Fate.CUT, self.both)
        self.member.__class__ = Stranger
        connection = self.dial()
        connection.sendall(b"a")
        self.assertEqual(connection.recv(1), b"a")

    def test_nobody_there(self) -> None:
        """If a member is not listening, the connection is reset."""
        self.member.close()
        self.assertTrue(self.is_reset(self.dial()))


class Stranger(Echo):
    """A member in another process."""

    @property
    def pid(self) -> int:
        """The id of process 1."""
        return 1
