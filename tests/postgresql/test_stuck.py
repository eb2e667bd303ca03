"""What operators see of a member whose writes to PostgreSQL neither return nor fail."""

import json

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.clients.v3 import GatewayClient
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server, connect
from tests.support.servers.launchers.processes import TwistedkvProcess


class StuckMemberTests(CommandCase):
    def status(self, path: str) -> int:
        assert self.server is not None
        client = GatewayClient(self.server)
        try:
            return client.call_raw("GET", path)[0]
        finally:
            client.close()

    def test_an_idle_member_whose_log_is_locked(self) -> None:
        """The member has not noticed anything yet, but doctor tries a write. It recovers when the lock is released."""
        database = Server()
        self.addCleanup(database.remove)
        options = ("--log-in-storage", f"--storage={database.storage}")
        (self.server,) = self.start(TwistedkvProcess, options=options, plaintext=True)
        self.tkv("doctor")
        with connect(database.url) as session, session.transaction():
            session.execute("LOCK TABLE raft_log IN SHARE MODE")
            found = json.loads(self.run_command("doctor", "-w", "json", status=1).stdout)
            (problem,) = (each["text"] for each in found if each["level"] == "problem")
            self.assertIn("write-ahead log", problem)
            self.assertEqual([self.status(path) for path in ("/health", "/readyz", "/livez")], [503, 503, 200])
        until("the member has recovered", lambda: self.status("/health") == 200)
        self.tkv("doctor")
