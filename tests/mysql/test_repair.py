"""Members with their data in MySQL or MariaDB, where a damaged database cannot be set aside."""

from typing import Any

from tests.mysql.logcase import DURABLE, ScratchDatabase
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.clustercase import QUICK
from tests.support.servers.cases.repair import SHORT_LOG, RepairCases
from tests.support.servers.launchers.mysql import MYSQLD, Server, run
from tests.support.servers.launchers.processes import TwistedkvProcess


class RepairTests(RepairCases, ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.scratch = ScratchDatabase()

    def url(self) -> str:
        return self.scratch.storage

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        return self.scratch.execute(statement)

    def test_damaged_files_of_the_server(self) -> None:
        """The server's own errors for a corrupt page and for a missing file start the healing."""
        server = Server(DURABLE)
        self.addCleanup(server.remove)
        scratch = ScratchDatabase(server.url)
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=(*QUICK, *SHORT_LOG))
        member, other = cluster.members
        member.options += (f"--storage={scratch.storage}",)
        cluster.start()
        self.write(other, 0)
        for is_deleted in (True,) if MYSQLD else (False, True):  # MySQL itself aborts when it reads a corrupt page
            member.stop()
            run(server.url, "SET GLOBAL innodb_fast_shutdown = 0", "SHUTDOWN")  # else its redo log repairs the file
            server.process.wait()
            (file,) = server.directory.glob(f"**/{scratch.name}/revisions.ibd")
            if is_deleted:
                file.unlink()
            else:
                file.write_bytes(file.read_bytes().replace(b"value", b"VALUE"))
            server.start()
            before = member.log_bytes
            member.start()
            self.assertRegex(member.log_since(before), r"(?s)\(error \d+\).*healed")
            cluster.wait_until_equal()
