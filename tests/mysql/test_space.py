"""The space and the quota of a database in MySQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.mysql import OnMySQL, connect, new_database
from tests.support.storage.space import CountedSpace, FullDatabase


class FullDatabaseTests(FullDatabase, OnMySQL, ServerCase):
    rebuild_keeps_dead_rows = False

    def begin_snapshot(self):
        reader = connect(new_database())
        self.addCleanup(reader.close)
        reader.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        return reader, f"connection {reader.thread_id()} "


class CountedSpaceTests(CountedSpace, OnMySQL, SynchronousTestCase):
    pass
