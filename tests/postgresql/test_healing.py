"""Members with their data in PostgreSQL, where a damaged database cannot be set aside."""

from __future__ import annotations

from tests.postgresql.membercase import LogInStorageCase
from tests.support.clustercase import QUICK
from tests.support.encryption import OLD, write_keys
from tests.support.servers.cluster import until
from tests.support.servers.postgresql import connect
from tests.support.servers.processes import TwistedkvProcess


class HealingTests(LogInStorageCase):
    def heal(self, *options: str) -> str:
        """Damage one of two members while the other one is down, and then start that one. Returns the log."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=QUICK)
        member, other = cluster.members
        member.options += (f"--storage={self.url()}", "--snapshot-count=5", write_keys(self.directory / "keys", OLD))
        other.options += options
        cluster.start()
        for number in range(20):
            self.put(member, b"key", b"%d" % number)
        member.stop()
        other.stop()
        with connect(self.database.url) as connection:
            count = connection.execute("UPDATE revisions SET value = '9000'").rowcount
        member.spawn()
        until("it waits", lambda: "waiting for the data from the leader" in member.log_since())
        with connect(self.database.url) as connection:
            self.assertEqual(connection.execute("SELECT count(*) FROM revisions").fetchone(), (count,))
        other.start()
        member.wait_until_ready()
        member.restart()
        self.assertEqual(self.get(member, b"key"), [b"19"])
        return member.log_since()

    def test_snapshot(self) -> None:
        """The tables stay until another member has sent the data, because they may be the last copy."""
        self.assertIn("received a snapshot", self.heal("--snapshot-count=5"))

    def test_entries(self) -> None:
        """The same holds if the other member sends its whole log."""
        self.assertIn("received the beginning of the log", self.heal())
