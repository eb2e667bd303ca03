"""Healing on every database server."""

from tests.support.security.encryption import OLD, write_keys
from tests.support.servers.cases.clustercase import QUICK
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.sql.schema import STATE, metadata

SHORT_LOG = ("--snapshot-count=5", "--snapshot-catchup-entries=2")


class RepairCases:
    """A mixin for a ``ServerCase`` that has the ``url()`` of a database, and can ``execute()`` a statement there."""

    def repair(self, *options: str) -> str:
        """Damage one of two members while the other one is down, and then start that one. Returns the log."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=QUICK)
        member, other = cluster.members
        member.options += (f"--storage={self.url()}", "--snapshot-count=5", write_keys(self.directory / "keys", OLD))
        other.options += options
        cluster.start()
        client = self.client(member)
        for number in range(20):
            request = pb.PutRequest(key=b"key", value=b"%d" % number)
            until("the value is written", lambda request=request: client.call(request).code == 0)
        member.stop()
        other.stop()
        self.execute("UPDATE revisions SET value = '9000'")
        rows = self.execute("SELECT count(*) FROM revisions")
        member.spawn()
        until("it waits", lambda: "waiting for the data from the leader" in member.log_since())
        self.assertEqual(self.execute("SELECT count(*) FROM revisions"), rows)
        other.start()
        member.wait_until_ready()
        member.restart()
        answer = self.client(member).call(pb.RangeRequest(key=b"key")).message
        self.assertEqual([pair.value for pair in answer.kvs], [b"19"])
        return member.log_since()

    def test_snapshot(self) -> None:
        """The tables stay until another member has sent the data, because they may be the last copy."""
        self.assertIn("received a snapshot", self.repair("--snapshot-count=5"))

    def test_entries(self) -> None:
        """The same holds if the other member sends its whole log."""
        self.assertIn("received the beginning of the log", self.repair())

    def test_dropped_and_emptied(self) -> None:
        """Tables are lost while the member runs and while it is stopped. Its log is in the same database."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, options=(*QUICK, *SHORT_LOG))
        member, other = cluster.members
        member.options += (f"--storage={self.url()}", "--log-in-storage")
        cluster.start()
        state = [table.name for table in STATE]
        losses = (
            ("while it runs", [f"DELETE FROM {table}" for table in state]),
            ("while it runs", ["DROP TABLE revisions CASCADE"]),
            ("stopped", ["DROP TABLE schema_version CASCADE"]),
            ("stopped", [f"DELETE FROM {table}" for table in metadata.tables]),
            ("stopped", [f"DROP TABLE {table} CASCADE" for table in metadata.tables]),
        )
        for number, (when, statements) in enumerate(losses):
            self.write(other, number)
            cluster.wait_until_equal()
            if when == "stopped":
                member.stop()
            before = member.log_bytes
            for statement in statements:
                self.execute(statement)
            if when == "stopped":
                member.start()
            self.write(other, number, count=1)
            until("it has healed", lambda before=before: "healed" in member.log_since(before))
            member.wait_until_ready()
            cluster.wait_until_equal()
            self.assertEqual(len(self.execute("SELECT * FROM history WHERE revision = 2")), 1)

    def write(self, member: TwistedkvProcess, number: int, count: int = 20) -> None:
        client, request = self.client(member), pb.PutRequest(key=b"key/%d" % number, value=b"value")
        for _ in range(count):
            until("the value is written", lambda: client.call(request).code == 0)
