"""What commands report about a standby."""

import json

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.cases.standby import StandbyPair
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import connect


class StandbyCommandTests(CommandCase):
    def test_standby(self) -> None:
        """doctor and endpoint health tell a standby that waits from one without its database, and from a dead one."""
        pair = StandbyPair(self.directory)
        self.addCleanup(pair.stop)
        pair.start()
        self.server, standby = pair.active, pair.standby.endpoint
        both = {"ETCDCTL_ENDPOINTS": f"{standby},{pair.active.endpoint}"}

        def levels() -> list[str]:
            found = json.loads(self.run_command("doctor", "-w", "json", **both).stdout)
            return [each["level"] for each in found if standby in each["text"] or "only" in each["text"]]

        self.assertEqual(levels(), ["ok", "ok"])
        self.assertIn(f"{standby} is a standby", self.run_command("endpoint", "health", **both).stderr)
        self.run_command("endpoint", "health", status=1, ETCDCTL_ENDPOINTS=standby)
        with connect(pair.database.url) as session:  # only the process that serves has locks, and keeps its sessions
            pair.database.configure("pg_hba.conf", "local all all reject")

            def is_cut_off() -> bool:
                session.execute(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend'"
                    " AND pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')"
                )
                return b"cannot be reached" in pair.standby.get("/readyz")[1]

            until("the standby has lost the database", is_cut_off)
        self.assertIn("cannot be reached", self.run_command("endpoint", "health", status=1, **both).stderr)
        pair.standby.kill9()
        self.assertEqual(levels(), ["warning", "warning"])
