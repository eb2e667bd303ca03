"""The base class for tests of members with a simulated clock that ship their changes to a directory."""

import json
import tempfile
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from random import Random

from tests.support.clientside.clirunner import CliRunner, Result
from tests.support.members.station import HeldWorker, Station
from tests.support.members.wires import WiredCase
from tests.support.storage.databases import sqlite_at
from tests.unit.server.backup.support import tasks_of
from twistedkv.cli.main import main
from twistedkv.config.load import load_config
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.server.backup.automatic import AutoBackup
from twistedkv.server.backup.shipper import CHECK_S, EVERY_S, STEP_IN_S, LogShipper
from twistedkv.server.snapshot.load import load_state
from twistedkv.server.tasks.revisiontimes import PromptnessCheck
from twistedkv.state.cluster.levels import level_entry
from twistedkv.state.v2.records import records_of
from twistedkv.storage.backend import MAX_MAIN, Backend, Bucket, last_of

OPTIONS = {"heartbeat_interval": "500", "election_timeout": "2500", "snapshot_count": "20"}
OPTIONS |= {"experimental_snapshot_catchup_entries": "5"}

APPLIED_S = 1.0  # Two heartbeats after a write, all members have applied it.
LEADER_SHIPPED_S = EVERY_S + 2 * CHECK_S  # The leader has shipped a write after this time.
ALL_SHIPPED_S = LEADER_SHIPPED_S + STEP_IN_S  # Even the last member in line has had its turn after this time.


def state_in(backend: Backend) -> dict[str, object]:
    """All that a restore has to bring back."""
    loaded = load_state(backend, load_config({}, {}))
    nodes = {key: node for bucket, key, node in records_of(loaded.v2) if bucket is Bucket.DIRECTORY}
    return {
        "revisions": (loaded.store.revision, loaded.store.compacted),
        "keys": backend.range_at(b"\0", b"\0", last_of(MAX_MAIN)),
        "v2": {key: node for key, node in nodes.items() if key.startswith(b"/1/")},
        **{each.name: backend.records(each) for each in (Bucket.LEASES, Bucket.AUTH_USERS, Bucket.AUTH_ROLES)},
    }


class ShippingCase(WiredCase):
    def setUp(self) -> None:
        super().setUp()
        self.clock.advance(1_699_999_200)  # the beginning of an hour
        self.store = Path(self.mktemp()).absolute()
        self.store.mkdir()
        self.tasks: dict[int, tuple[LogShipper, AutoBackup, PromptnessCheck]] = {}
        self.threads: dict[int, HeldWorker] = {}
        self.random = Random(1)
        self.answers = ""  # to the questions of a command

    def started(self, size: int = 3, **options: str) -> Station:
        """Start a cluster, and return its leader when there is a snapshot."""
        self.cluster(size, backup_dir=str(self.store), **OPTIONS, **options)
        self.done(self.leader().propose(level_entry(2, self.random.randbytes(8).hex())))
        for station in self.running():
            self.ship(station)
        self.until(lambda: list(self.store.glob("*.db")))
        self.run_for(1.0)
        return self.leader()

    def ship(self, station: Station) -> None:
        tasks = tasks_of(station)
        self.threads[station.member_id] = tasks.shipping.worker
        member = station.member
        promptness = PromptnessCheck(member.state.cluster_clock, member.requests.reads, lambda: True, member.reactor)
        self.tasks[station.member_id] = tasks.shipping, tasks.backup, promptness
        for task in self.tasks[station.member_id]:
            task.startService()

    def stop(self, station: Station) -> None:
        for task in self.tasks.pop(station.member_id, ()):
            task.stopService()
        super().stop(station)

    def crash(self, station: Station) -> None:
        del self.tasks[station.member_id]
        super().crash(station)

    def restart(self, station: Station) -> None:
        self.start(station)
        self.ship(station)

    def state(self) -> dict[str, object]:
        database = self.leader().member.state.database
        return self.successResultOf(database.run_after_flush(state_in))

    def now(self) -> str:
        """The next whole second, after which time goes on."""
        self.run_for(1 - self.clock.seconds() % 1)
        text = f"{datetime.fromtimestamp(round(self.clock.seconds()), UTC):%Y-%m-%dT%H:%M:%SZ}"
        self.run_for(0.1)
        return text

    def tkv(self, command: str, *options: str) -> Result:
        return CliRunner().invoke(main, ("snapshot", command, str(self.store), *options), input=self.answers)

    def restore(self, *options: str) -> Result:
        self.data = Path(tempfile.mkdtemp(dir=self.store.parent))
        return self.tkv("restore", "--data-dir", str(self.data), "--bump-revision=0", *options)

    def restored(self, *options: str) -> dict[str, object]:
        result = self.restore(*options)
        self.assertEqual(result.exit_code, 0, result.exception)
        with closing(sqlite_at(self.data / "twistedkv.db")) as backend:
            backend.open()
            return state_in(backend)

    def refused(self, *options: str) -> str:
        result = self.restore(*options)
        self.assertEqual((result.exit_code, list(self.data.iterdir())), (1, []), result.output)
        return result.output + str(result.exception)

    def spans(self) -> list[dict]:
        return json.loads(self.tkv("list", "-w", "json").stdout)

    def segments(self) -> list[Path]:
        return sorted(self.store.glob("changes/*/0*.gz"))

    def put(self, count: int = 1) -> None:
        """Write keys. The clock advances only until they are committed, so they are not shipped yet."""
        for _ in range(count):
            self.done(self.leader().put(b"k%d" % self.random.randrange(5), self.random.randbytes(8)))

    def put_and_replicate(self, count: int = 1) -> None:
        """Write keys, and wait until all members have applied them, but not until they are shipped."""
        self.put(count)
        self.run_for(APPLIED_S)

    def put_and_ship(self, count: int = 1) -> None:
        """Write keys, and wait until the leader has shipped them."""
        self.put(count)
        self.run_for(LEADER_SHIPPED_S)

    def change_all(self, number: int) -> None:
        """Make changes of each kind, of which some are refused."""
        leader, random = self.leader(), self.random
        revision = leader.member.state.applier.store.revision
        key, name = b"k%d" % random.randrange(5), f"user{number % 3}"
        old = pb.RangeRequest(key=key, revision=max(revision - random.randrange(12), 1))
        compare = pb.Compare(key=key, target=pb.Compare.VALUE, result=pb.Compare.GREATER, value=b"\x40")
        writes = [{"request_put": {"key": b"txn", "value": b"%d" % number}}, {"request_range": old}]
        for fields in (
            {"lease_grant": {"ID": number + 1, "TTL": 1 if number == 0 else 1000}},
            {"put": {"key": b"leased%d" % number, "lease": number}},
            {"lease_revoke": {"ID": number - 2}},
            {"txn": {"compare": [compare], "success": writes, "failure": [{"request_delete_range": {"key": key}}]}},
            {"compaction": {"revision": revision - 5}},
            {"auth_user_add": {"name": name, "hashedPassword": "aGFzaA==", "options": {}}},
            {"auth_role_add": {"name": name}},
            {"auth_user_delete": {"name": f"user{random.randrange(3)}"}},
        ):
            self.done(leader.propose(InternalRaftRequest(**fields)))
        self.done(leader.put_v2(b"/1/dir/" + key, b"%d" % number), leader.put_v2(b"/1/dir"))
        self.put(4)
