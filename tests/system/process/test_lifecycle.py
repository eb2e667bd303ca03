"""Starting and stopping a member, a damaged write-ahead log, and signals under load."""

import http.client
import os
import re
import signal
import socket
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random

from tests.support.clients.supervised import is_running
from tests.support.clients.v3 import GrpcioClient
from tests.support.load.crash import Auditor, CrashWriter, ServerHistory
from tests.support.logs import logged_warnings
from tests.support.servers.cases.lifecycle import LifecycleCase, Row, rows_of
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import (
    HANG_S,
    ServerFailed,
    ServerProcess,
    TLSFiles,
    TwistedkvProcess,
    free_ports,
)
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.protocols.http2.frames import PREFACE
from twistedkv.storage.wal.files import WAL


def number_in(database: Path, name: str) -> int:
    """Return a number from the table of single values."""
    with closing(sqlite3.connect(database)) as connection:
        (value,) = connection.execute("SELECT value FROM bucket_meta WHERE key = ?", (name.encode(),)).fetchone()
    return int(value)


def segments_of(server: ServerProcess) -> list[Path]:
    """The files of the server's write-ahead log, oldest first."""
    return sorted((server.directory / "data" / "wal").glob("*.wal"))


def used_bytes(segment: Path) -> int:
    """The position of the zeros at the end of a segment."""
    return len(segment.read_bytes().rstrip(b"\0"))


class Http2Watcher:
    """An HTTP/2 connection without requests that waits for the server's GOAWAY.

    ``h2`` considers the PING that follows a GOAWAY an error.
    """

    _SETTINGS, _GOAWAY = 4, 7  # RFC 9113 §6.5, §6.8

    def __init__(self, server: ServerProcess) -> None:
        self._socket = socket.create_connection(("127.0.0.1", server.port), HANG_S)
        self._stream = self._socket.makefile("rb")
        self._socket.sendall(PREFACE + bytes((0, 0, 0, self._SETTINGS, 0, 0, 0, 0, 0)))
        self._wait_for(self._SETTINGS)

    def error_code(self) -> int:
        """Wait for the server's GOAWAY, close the connection, and return the error code."""
        with self._socket, self._stream:
            return int.from_bytes(self._wait_for(self._GOAWAY)[4:8], "big")

    def _wait_for(self, wanted: int) -> bytes:
        while True:
            header = self._stream.read(9)  # RFC 9113 §4.1: 3 length, 1 type, 1 flags, 4 stream
            assert len(header) == 9, "the connection ended without a word"
            payload = self._stream.read(int.from_bytes(header[:3], "big"))
            if header[3] == wanted:
                return payload


class RestartTests(LifecycleCase):
    """Stopping with SIGTERM, and restarting."""

    def test_data_is_there_again(self) -> None:
        """After a restart, every key has the same revisions, and the next write gets the next revision."""
        database = self.directory / "another place" / "keys.db"
        database.parent.mkdir()
        server = self.server("--storage", f"sqlite:///{database}", tls=TLSFiles.make(self.directory / "tls"))
        server.start()
        client = self.client(server)
        for number in range(30):
            self.put(client, b"key/%d" % (number % 20), b"value/%d" % number)
        self.ask(client, pb.DeleteRangeRequest(key=b"key/3"))
        before = self.state(client)
        self.assertEqual((before.count, before.header.revision), (19, 32))
        client.close()
        server.restart()
        self.assertTrue(database.exists())
        self.assertFalse((server.directory / "data" / "twistedkv.db").exists())
        again = self.client(server)
        self.assertEqual(self.state(again), before)
        self.assertEqual(self.put(again, b"key/3", b"new"), 33)

    def test_log_where_etcd_has_its_own(self) -> None:
        """With --wal-dir=DATA/member/wal, as in many manifests for etcd, a member finds its data again."""
        server = self.server("--wal-dir", str(self.directory / "server" / "data" / "member" / "wal"))
        self.filled(server, 3)
        server.start()
        self.assertEqual(self.state(self.client(server)).count, 3)

    def test_interrupted_start(self) -> None:
        """Ctrl-C ends a member that is still loading its data."""
        key = self.directory / "key"
        os.mkfifo(key)  # reading it takes for ever
        server = self.server(f"--auth-token=jwt,sign-method=HS256,priv-key={key}")
        server.is_warm = False  # the signal handlers of a new process are tested

        def is_read() -> bool:
            self.addCleanup(os.close, os.open(key, os.O_WRONLY | os.O_NONBLOCK))  # fails without a reader
            return True

        server.spawn()
        until("the member reads its key", is_read)
        os.kill(server.pid, signal.SIGINT)
        self.assertEqual(server.wait_for_end(), -signal.SIGINT)

    def test_stop_leaves_everything_in_order(self) -> None:
        """After SIGTERM, the database is a single file with every row, the log is closed and fully applied, HTTP/2
        clients got a GOAWAY, the exit status is 0, and the pid file is gone."""
        server = self.server()
        server.twistd_options = ("-n", f"--pidfile={self.directory / 'pid'}")
        server.start()
        self.assertEqual(int((self.directory / "pid").read_text()), server.pid)
        client = self.client(server)
        expected = []
        for number in range(40):
            key, value = b"key/%d" % (number % 7), b"value/%d" % number
            revision = self.put(client, key, value)
            expected.append(Row(revision, key, value, 2 + number % 7, 1 + number // 7, False))
        self.ask(client, pb.DeleteRangeRequest(key=b"key/0"))
        expected.append(Row(42, b"key/0", b"", 0, 0, True))
        watcher = Http2Watcher(server)
        with ThreadPoolExecutor() as threads:
            error_code = threads.submit(watcher.error_code)
            self.assertEqual(server.stop(), 0)
            self.assertEqual(error_code.result(HANG_S), 0)
        self.assertFalse((self.directory / "pid").exists())
        data = server.directory / "data"
        names = {"lock", "twistedkv.db", "twistedkv.db-lock", "twistedkv.db.url", "wal"}
        self.assertEqual({path.name for path in data.iterdir()}, names)
        self.assertEqual(rows_of(data / "twistedkv.db"), expected)
        warnings = logged_warnings(self)
        wal, recovered = WAL.open(data / "wal", keyring=None)
        wal.close()
        self.assertEqual(warnings, [])  # no torn write
        self.assertEqual(recovered.entries[-1].index, number_in(data / "twistedkv.db", "applied_index"))


class DamagedLogTests(LifecycleCase):
    """A damaged write-ahead log."""

    def test_damage_in_the_middle_stops_the_start(self) -> None:
        """If one bit is flipped, the start fails with one line that names file and offset, and changes no file. After
        the bit is flipped back, the member starts."""
        server = self.server()
        self.filled(server, 60)
        (segment,) = segments_of(server)
        position = used_bytes(segment) // 2
        flip(segment, position)
        named = int(self.assert_refused(server, rf"{re.escape(str(segment))}: offset (\d+): ")[1])
        self.assertTrue(position - 300 < named <= position, f"{named} for {position}")  # the record that holds it
        flip(segment, position)
        server.start()
        self.assertEqual(self.state(self.client(server)).count, 60)

    def test_damaged_last_record(self) -> None:
        """A flipped bit in the last record stops the start. With the option that the message names, the member starts,
        and has the write if the database had it."""
        server = self.server()
        revisions = self._killed(server)
        (segment,) = segments_of(server)
        flip(segment, segment.read_bytes().rindex(b"key/19"))
        self.assert_refused(server, "the last record is damaged.*--force-new-cluster")
        self._force(server)
        self.assertIn(self._revisions(self.client(server)), (revisions, revisions[:-1]))

    def test_log_has_lost_its_end(self) -> None:
        """A log that ends before the database is refused. With the option that the message names, nothing is lost."""
        server = self.server()
        self.filled(server, 20)
        (segment,) = segments_of(server)
        position = segment.read_bytes().index(b"key/10")
        with segment.open("r+b") as file:
            file.seek(position)
            file.write(bytes(20_000))
        server.options = ("--force-new-cluster",)
        with socket.create_server(("127.0.0.1", server.port)):
            self.assert_refused(server, "in use")
        with segment.open("r+b") as file:  # whole sectors, so that the end looks torn
            file.seek(position - position % 512)
            file.write(bytes(512))
        server.options = ()
        self.assert_refused(server, "is newer than its write-ahead log.*--force-new-cluster")
        self._force(server)
        client = self.client(server)
        self.assertEqual((self.state(client).count, self.put(client, b"next", b"")), (20, 22))

    def _force(self, server: TwistedkvProcess) -> None:
        """Start the server once with --force-new-cluster, and again without it."""
        server.options = ("--force-new-cluster",)
        server.start()
        server.options = ()
        server.restart()

    def test_half_of_the_last_record_does_not_stop_it(self) -> None:
        """If the last record is incomplete, all writes before it are restored from the log alone."""
        server = self.server()
        revisions = self._killed(server)
        (segment,) = segments_of(server)
        with segment.open("r+b") as file:
            file.seek((used_bytes(segment) // 512 - 1) * 512)  # the last put is longer
            file.write(bytes(1024))
        for database in (server.directory / "data").glob("twistedkv.db*"):
            database.unlink()  # which the log is always ahead of
        server.start()
        client = self.client(server)
        self.assertEqual(self._revisions(client), revisions[:-1])
        self.assertEqual(self.put(client, b"next", b""), revisions[-1])

    def _killed(self, server: TwistedkvProcess) -> list[int]:
        """Put some keys and kill the server; return the acknowledged revisions."""
        server.start()
        client = GrpcioClient(server)
        revisions = [self.put(client, b"key/%d" % number, b"%d" % number * 600) for number in range(20)]
        client.close()
        server.kill9()
        return revisions

    def _revisions(self, client: GrpcioClient) -> list[int]:
        return sorted(kv.mod_revision for kv in self.state(client).kvs)


class Daemon(TwistedkvProcess):
    """twistedkv in the background, which is found by its pid file."""

    label = "twistedkv daemon"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.pid_path, self.log_path = directory / "pid", directory / "twistd.log"
        self.twistd_options = (f"--pidfile={self.pid_path}", f"--logfile={self.log_path}")

    @property
    def pid(self) -> int:
        """The daemon's process id."""
        return int(self.pid_path.read_text())

    def start(self) -> None:
        """Run twistd, which returns when the daemon is ready."""
        self.directory.mkdir(exist_ok=True)
        result = self.run_to_end()
        if (result.returncode, result.stderr) != (0, ""):
            raise ServerFailed(f"twistd ended with {result.returncode}: {result.stderr}")

    def stop(self) -> int:
        """Stop the daemon and wait until it has ended. Its exit status is not available here."""
        if not self.pid_path.exists():
            return 0
        pid = self.pid
        os.kill(pid, signal.SIGTERM)
        try:
            until("the daemon has ended", lambda: not is_running(pid))
        except AssertionError:
            os.kill(pid, signal.SIGKILL)
            raise ServerFailed(f"the daemon does not end:\n{self.log_tail()}") from None
        return 0


class DaemonTests(LifecycleCase):
    def test_signals_under_load(self) -> None:
        """On SIGHUP the log file is rotated, and no request fails. On SIGTERM the daemon stops during requests, and
        after a restart it has every acknowledged write."""
        daemon = Daemon(self.directory / "daemon")
        self.addCleanup(daemon.stop)
        daemon.start()
        auditor = Auditor()
        writers = [CrashWriter(f"writer {number}", daemon, auditor, Random(number)) for number in range(4)]
        for writer in writers:
            writer.start()
        rotated = daemon.log_path.with_name("twistd.log.1")
        try:
            auditor.wait_for(100, HANG_S)
            os.kill(daemon.pid, signal.SIGHUP)
            deadline = time.monotonic() + HANG_S
            while not rotated.exists() and time.monotonic() < deadline:
                auditor.wait_for(auditor.acknowledged + 20, HANG_S)
            auditor.wait_for(auditor.acknowledged + 100, HANG_S)
            self.assertTrue(all(writer.is_alive() for writer in writers), "a request failed")
        finally:
            daemon.stop()
            for writer in writers:
                writer.join(HANG_S)
        self.assertIn("ready to serve", rotated.read_text())
        self.assertNotIn("ready to serve", daemon.log_path.read_text())
        self.assertFalse(daemon.pid_path.exists())
        acknowledged = auditor.acknowledged
        daemon.start()
        auditor.audit(ServerHistory(self.client(daemon)))
        self.assertGreaterEqual(acknowledged, 200)


class OptionTests(LifecycleCase):
    def test_periodic_compaction(self) -> None:
        """With a retention of one second, older revisions are removed from memory and from the database."""
        server = self.server("--auto-compaction-mode", "periodic", "--auto-compaction-retention", "1s")
        server.start()
        client = self.client(server)
        for number in range(10):
            self.put(client, b"key", b"%d" % number)
        until("the compaction is done", lambda: "compacted up to revision 11\n" in server.log_since())
        reply = client.call(pb.RangeRequest(key=b"key", revision=10))
        self.assertEqual((reply.code, reply.text), (11, "etcdserver: mvcc: required revision has been compacted"))
        self.assertEqual([kv.value for kv in self.state(client).kvs], [b"9"])
        server.stop()
        rows = rows_of(server.directory / "data" / "twistedkv.db")
        self.assertEqual([(row.revision, row.value) for row in rows], [(11, b"9")])

    def test_monitoring_port_and_unsafe_no_fsync(self) -> None:
        """--listen-metrics-urls serves only metrics and health, and no CORS headers. With --unsafe-no-fsync, the member
        logs a warning, and still keeps its data on a normal stop."""
        (port,) = free_ports(1)
        server = self.server("--listen-metrics-urls", f"http://127.0.0.1:{port}", "--unsafe-no-fsync")
        server.start()
        self.assertIn("--unsafe-no-fsync: a power cut will lose", server.log_tail())
        client = self.client(server)
        self.put(client, b"key", b"value")
        expected = {"/health": 200, "/livez": 200, "/readyz": 200, "/metrics": 200, "/version": 404, "/v3/kv/put": 404}
        answers = {path: self._get(port, path) for path in expected}
        self.assertEqual({path: status for path, (status, _) in answers.items()}, expected)
        self.assertIn(b"etcd_mvcc_put_total 1\n", answers["/metrics"][1])
        with socket.create_connection(("127.0.0.1", port), HANG_S) as connection:
            connection.sendall(b"OPTIONS /health HTTP/1.0\r\n\r\n")
            answer = connection.recv(4096)
            self.assertEqual((answer[9:12], b"Access-Control" in answer), (b"405", False))
        server.restart()
        self.assertEqual(self.state(self.client(server)).count, 1)

    @staticmethod
    def _get(port: int, path: str) -> tuple[int, bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=HANG_S)
        with closing(connection):
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()


def flip(path: Path, position: int) -> None:
    """Flip one bit of a file."""
    with path.open("r+b") as file:
        file.seek(position)
        (byte,) = file.read(1)
        file.seek(position)
        file.write(bytes([byte ^ 1]))
