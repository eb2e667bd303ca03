"""A database of a released version can be opened."""

import subprocess

from tests.support.programs import require
from tests.support.released.case import ReleasedCase
from tests.support.servers.launchers.postgresql import Server


class ReleasedTests(ReleasedCase):
    def test_schema_3(self) -> None:
        """The database of release 0.1.1, which also has the WAL."""
        database = Server()
        self.addCleanup(database.remove)
        self.unpack("ac89dbc-postgresql")
        psql, url = require("psql", package="postgresql-client"), str(database.url.set(drivername="postgresql"))
        subprocess.check_output([psql, "-X", "--set=ON_ERROR_STOP=1", f"--file={self.directory}/dump.sql", url])
        self.check(database)
