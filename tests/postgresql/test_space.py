"""The space and the quota of a database in PostgreSQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.postgresql import connect
from tests.support.storage.space import CountedSpace, FullDatabase


class FullDatabaseTests(FullDatabase, OnPostgreSQL, ServerCase):
    def begin_snapshot(self):
        reader = connect(self.url)
        self.addCleanup(reader.close)
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        return reader, f"process {reader.info.backend_pid} "


class CountedSpaceTests(CountedSpace, OnPostgreSQL, SynchronousTestCase):
    pass
