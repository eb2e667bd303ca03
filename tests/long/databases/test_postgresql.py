"""The crash tests on a PostgreSQL server."""

from tests.long.databases import databasecrashes
from tests.support.servers.launchers.postgresql import Server, connect


class OnPostgreSQL(databasecrashes.DatabaseCase):
    def setUp(self) -> None:
        super().setUp()
        self.database = Server()
        self.addCleanup(self.database.remove)
        self.storage = self.database.url.set(drivername="postgresql").render_as_string(hide_password=False)
        with connect(self.database.url) as connection:
            connection.execute("ALTER ROLE twistedkv SET synchronous_commit = off")  # the member must not rely on it

    def applied_index(self) -> object:
        with connect(self.database.url) as connection:
            return connection.execute("SELECT value FROM bucket_meta WHERE key = 'applied_index'").fetchone()

    def end_sessions(self) -> None:
        """Kill the process of another session; the server then ends all sessions, and recovers."""
        self.database.kill_a_session()


class LocalWALCrashTests(OnPostgreSQL, databasecrashes.LocalWALCrashes):
    """The member has its Raft log on its disk."""


class LogInStorageCrashTests(OnPostgreSQL, databasecrashes.LogInStorageCrashes):
    """The member has its Raft log in the database."""
