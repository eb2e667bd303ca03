"""PostgreSQL databases that a member cannot use. The error is one line that says what to do, without passwords."""

import logging
from pathlib import Path
from traceback import format_exception

import psycopg
from sqlalchemy import URL
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.servers.launchers.postgresql import Server, connect, refusing_port
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.storage.backend import BackendError, Batch, DatabaseUnavailableError
from twistedkv.storage.contract import put
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.sql.backend import SQLBackend

SECRET = "wr%ng @secret"


class UnusableTests(SynchronousTestCase):
    """A server that rejects a member, or that it cannot reach."""

    def setUp(self) -> None:
        """Start a server with a role that has a password and no rights."""
        self.server = Server()
        self.addCleanup(self.server.remove)
        self.server.configure("pg_hba.conf", "local all guarded scram-sha-256")
        self.execute("CREATE ROLE guarded LOGIN PASSWORD 'right'", "CREATE DATABASE kv")
        self.url = self.server.url.set(username="guarded", password="right", database="kv")

    def execute(self, *statements: str) -> None:
        """Run statements as superuser."""
        with connect(self.server.url) as connection:
            for each in statements:
                connection.execute(each)

    def assert_refused(self, url: URL, reason: str, advice: str) -> None:
        """Check that the error has the reason and the advice, and that no password is shown anywhere."""
        backend = SQLBackend(PostgreSQL(url, lock_wait_s=0.01))
        with self.assertLogs(level=logging.DEBUG) as logs:
            logging.debug("at least one message")
            error = self.assertRaises(BackendError, backend.open)
        self.assertEqual(len(str(error).splitlines()), 1)
        self.assertIn(reason, str(error))
        self.assertIn(advice, str(error))
        shown = "".join([*format_exception(error), *logs.output])
        for secret in (SECRET, "wr%25ng", "right"):
            self.assertNotIn(secret, shown)

    def test_wrong_password(self) -> None:
        """The message explains how to write special characters."""
        without = self.url._replace(password=None)
        for url in (self.url.set(password=SECRET), without.update_query_dict({"password": SECRET})):
            self.assert_refused(url, "password authentication failed", "% must be written as %25, @ as %40")
        self.assert_refused(without, "no password supplied", "check user and password")

    def test_start_of_a_member(self) -> None:
        """A member prints the same line and ends with status 2. Its log has no password either."""
        url = self.url.set(drivername="postgresql", password=SECRET).render_as_string(hide_password=False)
        member = TwistedkvProcess(Path(self.mktemp()).absolute(), options=(f"--storage={url}", "--log-level=debug"))
        result = member.run_to_end()
        self.assertEqual((result.returncode, len(result.stderr.splitlines())), (2, 1), result.stderr)
        self.assertIn("password authentication failed", result.stderr)
        self.assertNotIn("secret", result.stdout + result.stderr)

    def test_missing_role_and_database(self) -> None:
        """The message has the statement that creates what is missing."""
        self.assert_refused(self.server.url.set(username="my-app"), "does not exist", 'CREATE ROLE "my-app" LOGIN')
        missing = self.url.set(database="app")
        self.assert_refused(missing, 'database "app" does not exist', "CREATE DATABASE app OWNER guarded")

    def test_no_rights(self) -> None:
        """From PostgreSQL 15 on, only the owner of a database can create tables. The statement in the message helps."""
        self.execute("ALTER DATABASE kv OWNER TO twistedkv")
        with connect(self.server.url.set(database="kv")) as connection:
            connection.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
            statement = "GRANT CREATE, USAGE ON SCHEMA public TO guarded"
            self.assert_refused(self.url, "permission denied for schema public", f"run in this database: {statement}")
            connection.execute(statement)
        backend = SQLBackend(PostgreSQL(self.url))
        backend.open()
        backend.close()

    def test_tables_of_another_role(self) -> None:
        """Rights to read and write the tables are not enough for a migration. The message has the statement to run."""
        url = self.server.url.set(database="kv")
        backend = SQLBackend(PostgreSQL(url))
        backend.open()
        backend.close()
        with connect(url) as connection:
            connection.execute("GRANT USAGE, CREATE ON SCHEMA public TO guarded")
            self.assert_refused(self.url, "permission denied for table", "ALTER TABLE … OWNER TO guarded")
            connection.execute("GRANT ALL ON ALL TABLES IN SCHEMA public TO guarded")
            connection.execute("ALTER TABLE bucket_leases RENAME TO leases_before")
            connection.execute("DROP VIEW leases")
            connection.execute("ALTER TABLE leases_before RENAME TO leases")
            connection.execute("UPDATE schema_version SET version = 2")
        self.assert_refused(self.url, "must be owner of table leases", "ALTER TABLE … OWNER TO guarded")

    def test_too_many_connections(self) -> None:
        """The message names the limit. The error tells a standby that it can try again."""
        self.execute("ALTER ROLE guarded CONNECTION LIMIT 0")
        self.assertRaises(DatabaseUnavailableError, SQLBackend(PostgreSQL(self.url)).open)
        self.assert_refused(self.url, "too many connections for role", "raise the server's limit")

    def test_read_only(self) -> None:
        """A standby or a read-only server is not used."""
        self.execute("ALTER ROLE guarded SET default_transaction_read_only = on")
        self.assert_refused(self.url, "session is read-only", "name the primary server in --storage")

    def test_recovery(self) -> None:
        """A server that does not accept connections yet."""
        self.server.stop()
        self.server.configure("standby.signal", "")
        self.server.configure("postgresql.auto.conf", "hot_standby = off")
        self.server.start()
        self.assert_refused(self.url, "not accepting connections", "when the server is ready")

    def test_unreachable(self) -> None:
        """A server that does not run."""
        port = refusing_port(self)
        advice = "check host and port in --storage"
        self.assert_refused(self.url.set(host="127.0.0.1", port=port, query={}), "Connection refused", advice)
        nowhere = str(self.server.directory / "nowhere")
        self.assert_refused(self.url.set(query={"host": nowhere}), "No such file or directory", advice)
        unknown = psycopg.OperationalError("failed to resolve host 'db': [Errno -2] Name or service not known")
        self.assertIn(advice, PostgreSQL(self.url).explain(unknown))

    def test_damaged(self) -> None:
        """A damaged page is reported, and never used as if it were empty."""
        url = self.server.url
        backend = SQLBackend(PostgreSQL(url))
        backend.open()
        backend.write(Batch([put(main, b"key", bytes(100)) for main in range(1, 1000)]))
        backend.close()
        with connect(url) as connection:
            connection.execute("CHECKPOINT")
            (path,) = connection.execute("SELECT pg_relation_filepath('revisions')").fetchone() or ("",)
        self.server.stop()
        with (self.server.data / str(path)).open("r+b") as file:
            file.seek(5 * 8192)
            file.write(b"damaged!" * 100)
        self.server.start()
        self.assert_refused(url, "invalid page in block 5", "restore a backup")

    def test_fsync_off_is_logged_once_except_on_neon(self) -> None:
        """The test server has fsync off. Neon has, too, but its commits do not depend on it."""
        warnings = logged_warnings(self)
        self.execute("CREATE DATABASE neon", "ALTER DATABASE neon SET neon.timeline_id = '70a9'")
        for database in ("neon", "kv", "kv"):
            backend = SQLBackend(PostgreSQL(self.server.url.set(database=database)))
            backend.open()
            backend.close()
        (warning,) = [warning for warning in warnings if "fsync" in warning]
        self.assertIn("/kv", warning)

    def test_unlogged_tables(self) -> None:
        """PostgreSQL empties unlogged tables after a crash, so they are refused, and never taken for new ones."""
        url = self.server.url
        backend = SQLBackend(PostgreSQL(url))
        backend.open()
        backend.write(Batch([put(1, b"key")]))
        self.execute("ALTER TABLE revisions SET UNLOGGED")
        backend.close()
        self.assert_refused(url, "would empty unlogged tables", "run ALTER TABLE revisions SET LOGGED")
