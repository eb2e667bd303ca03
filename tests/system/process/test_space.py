"""The space and the quota of a database in SQLite."""

import os
import sqlite3
import sys

from tests.support.servers.cases.case import ServerCase
from tests.support.storage.databases import OnSQLite
from tests.support.storage.space import FullDatabase


class FullDatabaseTests(FullDatabase, OnSQLite, ServerCase):
    def begin_snapshot(self):
        reader = sqlite3.connect(self.path, isolation_level=None)
        self.addCleanup(reader.close)
        reader.execute("BEGIN").execute("SELECT count(*) FROM revisions").fetchall()
        return reader, f"process {os.getpid()}" if sys.platform == "linux" else ""
