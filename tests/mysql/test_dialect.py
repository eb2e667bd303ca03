"""Connecting to MariaDB or MySQL, the first start, and lost sessions."""

from contextlib import closing
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.certificates import authority, signed_pair
from tests.support.servers.launchers.mysql import UNSAFE, OnMySQL, Server, new_database, run
from tests.support.servers.launchers.postgresql import refusing_port
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError, Batch, DatabaseUnavailableError, pack
from twistedkv.storage.contract import EVERYTHING, put
from twistedkv.storage.mysql import owner
from twistedkv.storage.mysql.dialect import MySQL, ReplacedError
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.commits import MARK
from twistedkv.storage.sql.schema import metadata


def refusal(url: str) -> str:
    """Why the database cannot be opened; empty if it can."""
    with closing(open_backend(url)) as backend:
        try:
            backend.open()
        except BackendError as error:
            return str(error)
    return ""


class DialectTests(OnMySQL, SynchronousTestCase):
    """Each test has a database on the shared server."""

    def test_advice(self) -> None:
        """Each mistake gets one line with its remedy, and without the password. A dead server is passed over."""
        dead = f"127.0.0.1:{refusing_port(self)}"
        self.assertEqual(refusal(self.storage.replace("@", f"@{dead},")), "")
        self.execute("ALTER TABLE bucket_meta ENGINE = MyISAM ROW_FORMAT = DYNAMIC, DROP PRIMARY KEY")
        for url, remedy in (
            (self.storage, "ALTER TABLE bucket_meta ENGINE = InnoDB"),
            (f"{self.storage}x", "CREATE DATABASE"),
            (self.storage.replace("@", f":secret@{dead},"), "--storage-password-command"),
            (f"mysql://root:secret@tcp({dead})/db", "check host and port"),
        ):
            (line,) = refusal(url).splitlines()
            self.assertIn(remedy, line)
            self.assertNotIn("secret", line)

    def test_interrupted_creation(self) -> None:
        """A start completes the tables of an interrupted one, but refuses data without a version."""
        self.open_backend().close()
        self.execute("DROP INDEX revision_times_second ON revision_times", "DROP TABLE schema_version, bucket_meta")
        self.execute("DELETE FROM view_queries")
        backend = self.open_backend()
        backend.write(Batch([put(1, b"a")]))
        backend.close()
        self.assertEqual(len(self.select("SHOW INDEX FROM revision_times")), 2)
        self.execute("DELETE FROM schema_version")
        self.assertIn("incomplete", refusal(self.storage))

    def test_lost_commits_are_written_again(self) -> None:
        """After a failover to a server that lagged behind, the missing rows are there again."""
        backend: Any = self.open_backend()
        backend.write(Batch([put(1, b"a")]))
        of_mark = f"WHERE `key` = '{MARK.decode()}'"
        ((mark,),) = run(self.storage, f"SELECT value FROM bucket_meta {of_mark}")
        backend.write(Batch([put(2, b"b")]))
        self.execute(
            f"KILL {backend._connection.connection.driver_connection.thread_id()}",
            f"DELETE FROM revisions WHERE revision = {pack(2)}",
            f"UPDATE bucket_meta SET value = '{mark.decode()}' {of_mark}",
        )
        self.assertRaises(DatabaseUnavailableError, backend.sync)
        self.assertEqual(backend.scan(0, EVERYTHING, 9), [put(1, b"a"), put(2, b"b")])

    def test_session_that_the_server_has_kept(self) -> None:
        """A member does not wait for the lock of its own session, whose loss only the member has noticed."""
        backend: Any = self.open_backend()
        lost, backend._connection = backend._connection, None
        self.addCleanup(lost.invalidate)
        backend.write(Batch([put(1, b"a")]))
        self.assertEqual(self.select("SELECT COUNT(*) FROM revisions"), [(1,)])

    def test_session_that_cannot_write(self) -> None:
        """A session that has become read-only, as in a switchover, is replaced."""
        backend: Any = self.open_backend()
        backend._connection.exec_driver_sql("SET SESSION TRANSACTION READ ONLY")
        self.assertRaises(DatabaseUnavailableError, backend.write, Batch([put(1, b"a")]))
        backend.write(Batch([put(1, b"a")]))
        self.assertEqual(backend.scan(0, EVERYTHING, 9), [put(1, b"a")])

    def test_full_disk(self) -> None:
        """A full disk is an outage, so that an entry which needs the index waits instead of stopping the member."""
        backend = self.open_backend()
        backend.write(Batch([put(1, b"a")]))
        full = "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1114"
        self.execute(f"CREATE TRIGGER is_full BEFORE INSERT ON key_revisions FOR EACH ROW {full}")
        self.assertRaises(DatabaseUnavailableError, backend.range_at, b"a", None, EVERYTHING)

    def test_former_owner_of_the_row(self) -> None:
        """A member whose row was taken notices that without a write, and does not read the new owner's data."""
        self.patch(owner, "SILENCE_S", 0)
        former, new = self.make_rival(), self.make_rival()
        for backend in (former, new):
            self.patch(backend.dialect, "is_galera", True)
            self.addCleanup(backend.close)
            backend.open()
            backend.size()
        self.patch(owner, "SILENCE_S", 3_600)
        self.assertRaises(BackendError, former.size)
        self.assertRaises(ReplacedError, former.scan, 0, EVERYTHING, 9)

    def test_reader(self) -> None:
        """A reader sees one moment, and finds the index intact, also with a long key."""
        backend, rows = self.open_backend(), [put(1, b"k" * 3_000), put(2, b"a")]
        backend.replace([Batch(rows)])
        with self.make_backend().reading() as reader:
            backend.write(Batch([put(3, b"b")]))
            self.assertEqual(reader.scan(0, EVERYTHING, 9), rows)
            self.assertEqual((reader.missing_tables(), reader.index_gaps(), reader.wrong_entries()), ([], (0, 0, 0), 0))
        keyed = "SELECT table_name FROM information_schema.statistics WHERE index_name = 'PRIMARY'"
        names = {name for (name,) in self.select(f"{keyed} AND table_schema = DATABASE()")}
        self.assertLessEqual(set(metadata.tables), names)

    def test_owner_row(self) -> None:
        """The row is refused to a second process until its owner releases it, or its heartbeat stops."""
        self.patch(owner, "SILENCE_S", 0)
        dialect = MySQL(parse(self.storage))
        first, second, third = (owner.OwnerLock(dialect.connect) for _ in range(3))
        for each in (first, second, third):
            self.addCleanup(each.release)
        with closing(dialect.connect()) as session:
            self.assertTrue(first.claim(session))
            self.assertTrue(second.claim(session))
            self.patch(owner, "SILENCE_S", 3_600)
            first.release()
            self.assertEqual([each.claim(session) for each in (first, second, third)], [False, True, False])
            second.release()
            self.assertTrue(third.claim(session))


class OwnServerTests(SynchronousTestCase):
    """The server has settings of its own."""

    def test_tls_socket_and_read_only(self) -> None:
        """The server's CA and name are verified as the URL says, a socket works, and a replica is refused."""
        ours, other = (Path(self.mktemp()).absolute() for _ in range(2))
        ca, wrong = authority(ours), authority(other).certificate
        pair = signed_pair(ca, ours / "server", "127.0.0.1")
        server = Server([*UNSAFE, f"--ssl-cert={pair.certificate}", f"--ssl-key={pair.key}"])
        self.addCleanup(server.remove)
        url = new_database(server.url)
        misnamed = url.replace("127.0.0.1", "localhost")
        for each in (
            f"{url}?ssl-ca={ca.certificate}",
            f"{misnamed}?ssl-ca={ca.certificate}&ssl-mode=verify_ca",
            f"mariadb://root@unix({server.socket})/{parse(url).database}",
        ):
            self.assertEqual(refusal(each), "")
        self.assertIn("set ssl-ca", refusal(f"{url}?ssl-ca={wrong}"))
        self.assertIn("set ssl-ca", refusal(f"{url}?tls=true"))
        self.assertIn("a name from the server's certificate", refusal(f"{misnamed}?ssl-ca={ca.certificate}"))
        elsewhere = url.replace("127.0.0.1", "127.1")  # This is a host name, so it may belong to another machine.
        self.assertIn("set ssl-ca", refusal(elsewhere))
        self.assertEqual(refusal(f"{elsewhere}?ssl-mode=preferred"), "")
        self.assertIn("cannot load", refusal(f"{url}?ssl-ca={other}/missing"))
        run(url, "SET GLOBAL read_only = ON")
        self.assertIn("name the primary", refusal(url))

    def test_reader_of_aurora(self) -> None:
        """A server on which only InnoDB is read-only is passed over, too."""
        reader = Server()
        self.addCleanup(reader.remove)
        url = new_database()
        run(reader.url, f"CREATE DATABASE {parse(url).database}", "SHUTDOWN")
        reader.process.wait()
        reader.settings = [*UNSAFE, "--innodb-read-only"]
        reader.start()
        self.assertEqual(refusal(url.replace("@", f"@127.0.0.1:{reader.port},")), "")
