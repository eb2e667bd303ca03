"""A member whose database is damaged heals itself, or says which backup to restore."""

import shlex
import sqlite3
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from tests.support.security.encryption import OLD, write_keys
from tests.support.servers.cases.clustercase import ClusterCase
from tests.support.servers.cases.lifecycle import LifecycleCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess, free_ports
from tests.support.storage.databases import sqlite_at
from tests.support.storage.flips import flip_text
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedkv.storage.contract import EVERYTHING

SHORT_LOG = ("--snapshot-count=5",)


def damage(member: ServerProcess, text: bytes) -> None:
    flip_text(member.directory / "data" / "twistedkv.db", text)


def stored_value(member: ServerProcess, key: bytes) -> bytes:
    """The first value of a key as it is in the file, where it may be encrypted."""
    with closing(sqlite3.connect(member.directory / "data" / "twistedkv.db")) as database:
        return database.execute("SELECT value FROM revisions WHERE key = ? ORDER BY rowid", (key,)).fetchone()[0]


def probe(port: int, path: str) -> tuple[int, bytes]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read()


class SingleMemberTests(LifecycleCase):
    def test_own_log(self) -> None:
        """Damage to a value, to a key in the index or to the file's header is healed, and each file is kept."""
        self.filled(server := self.server(), 20)
        for count, text in enumerate((stored_value(server, b"key/7"), b"key/7", b"SQLite format"), 1):
            damage(server, text)
            server.start()
            pairs = {each.key: each.value for each in self.state(self.client(server)).kvs}
            self.assertEqual(pairs, {b"key/%d" % number: b"value/%d" % number for number in range(20)})
            server.stop()
            self.assertEqual(len(list(server.directory.glob("data/twistedkv.db.damaged-*Z"))), count)

    def test_nobody_reads_it(self) -> None:
        """The scan finds damage in an old revision, and the member heals in the same process."""
        server = self.server()
        server.start()
        for value in (b"former", b"present"):
            self.put(self.client(server), b"key", value)
        server.stop()
        self.index_all(server)
        damage(server, stored_value(server, b"key"))
        server.start()
        until("it has healed", lambda: "healed" in server.log_since())
        server.wait_until_ready()
        self.assertEqual(self.state(self.client(server)).kvs[0].value, b"present")

    def index_all(self, server: ServerProcess) -> None:
        """Complete the index by key, so that the next start reads no old revision."""
        backend = sqlite_at(server.directory / "data" / "twistedkv.db")
        with closing(backend):
            backend.open()
            backend.count_at(b"key", None, EVERYTHING)

    def test_backup_is_named(self) -> None:
        """If the log is too short, the member leaves the database in its place, and names the backups."""
        self.filled(server := self.server(*SHORT_LOG, f"--backup-dir={self.directory / 'backups'}"), 20)
        damage(server, stored_value(server, b"key/7"))
        command = shlex.join(["tkv", "snapshot", "restore", str(self.directory / "backups")])
        self.assertIn(command, server.run_to_end().stderr)
        self.assertEqual(list(server.directory.glob("data/twistedkv.db.[dh]*")), [])


class ClusterTests(ClusterCase):
    def repair(self, size: int, *options: str) -> str:
        """Damage a follower whose log is too short, and wait until it equals the others. Returns its log."""
        cluster = self.quick_cluster(size, *SHORT_LOG, *options)
        cluster.start()
        client = self.client(leader := cluster.leader())
        for number in range(20):
            client.call(PutRequest(key=b"key/%d" % number, value=b"value/%d" % number))
        cluster.wait_until_equal()
        member = next(each for each in cluster.members if each is not leader)
        member.stop()
        damage(member, stored_value(member, b"key/7"))
        member.start()
        member.restart()  # its log and its new database fit together
        cluster.wait_until_equal()
        return member.log_since()

    def test_snapshot(self) -> None:
        """The member gets a snapshot, although it has acknowledged all entries to the leader."""
        self.assertIn("received a snapshot", self.repair(3, "--snapshot-catchup-entries=2"))

    def test_entries(self) -> None:
        """A leader that has all entries sends those. It needs the vote of the damaged member to lead."""
        self.assertIn("received the beginning of the log", self.repair(2))

    def repair_from_replica(self, *options: str) -> None:
        """Delete the database of the only voter. The replica lacks the last write, which is in the voter's log."""
        cluster = self.quick_cluster(1, "--snapshot-count=30", *options)
        cluster.start()
        voter, replica = cluster.members[0], cluster.join_replica()
        client = self.client(voter)
        for number in range(40):
            client.call(PutRequest(key=b"key/%d" % number, value=b"value/%d" % number))
        cluster.wait_until_equal()
        replica.stop()
        client.call(PutRequest(key=b"last", value=b"write"))
        voter.stop()
        (voter.directory / "data" / "twistedkv.db").unlink()
        replica.spawn()
        voter.start()
        self.assertIn("received a snapshot", voter.log_since())
        voter.restart()
        cluster.wait_until_equal()
        self.assertEqual(self.ask(voter, RangeRequest(key=b"a", range_end=b"z")).message.count, 41)

    def test_only_voter(self) -> None:
        self.repair_from_replica()

    def test_only_voter_with_encryption(self) -> None:
        self.repair_from_replica(write_keys(Path(self.mktemp()).absolute(), OLD))

    def test_first_member_of_a_new_cluster(self) -> None:
        """It is alive but not ready, as during a repair, and has metrics."""
        member, _ = self.quick_cluster(2).members
        (port,) = free_ports(1)
        member.options += (f"--listen-metrics-urls=http://127.0.0.1:{port}",)
        member.spawn()

        def has_metrics() -> bool:
            try:
                return b"etcd_server_has_leader 0" in probe(port, "/metrics")[1]
            except OSError:
                return False

        until("it has metrics", has_metrics)
        paths = ("/livez", "/health?serializable=true", "/health", "/readyz")
        self.assertEqual([probe(port, path)[0] for path in paths], [200, 200, 503, 503])

    def test_waiting_for_a_leader(self) -> None:
        """Probes learn that the member is alive but not ready. The same port serves as usual afterwards."""
        cluster = self.quick_cluster(2, *SHORT_LOG)
        member, other = cluster.members
        (port,) = free_ports(1)
        member.options += (f"--listen-metrics-urls=http://127.0.0.1:{port}",)
        cluster.start()
        client = self.client(cluster.leader())
        for number in range(20):
            client.call(PutRequest(key=b"key/%d" % number, value=b"value/%d" % number))
        cluster.wait_until_equal()
        member.stop()
        other.stop()
        damage(member, stored_value(member, b"key/7"))
        member.spawn()
        until("it waits", lambda: "waiting for the data from the leader" in member.log_since())
        self.assertEqual(probe(port, "/livez"), (200, b"ok\n"))
        for path in ("/health", "/readyz", "/metrics"):
            status, body = probe(port, path)
            self.assertEqual((status, b"HEALING" in body), (503, True), path)
        other.start()
        member.wait_until_ready()
        until("it is ready", lambda: probe(port, "/readyz")[0] == 200)

    def test_deleted_while_running(self) -> None:
        """The files of a majority are deleted at once, and so are those of a learner and of a replica."""
        options = (*SHORT_LOG, "--snapshot-catchup-entries=2", "--max-learners=2")
        cluster = self.quick_cluster(3, *options)
        cluster.start()
        losers = [*cluster.members[:2], cluster.join(TwistedkvProcess, learner=True), cluster.join_replica()]
        client = self.client(cluster.members[2])
        for number in range(20):
            client.call(PutRequest(key=b"key/%d" % number, value=b"value/%d" % number))
        for member in losers:
            (member.directory / "data" / "twistedkv.db").unlink()
        for member in losers:
            until("it has healed", lambda member=member: "healed" in member.log_since())
            member.wait_until_ready()
            answer = self.ask(member, RangeRequest(key=b"key/19", serializable=True)).message
            self.assertEqual(answer.kvs[0].value, b"value/19")
