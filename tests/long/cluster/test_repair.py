"""Random flips in databases, a leader of etcd, and power cuts while a member heals."""

import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

from tests.long import scaled
from tests.support.servers.cases.clustercase import QUICK, ClusterCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.storage.databases import sqlite_at
from tests.support.storage.flips import flip_somewhere, flip_text
from twistedkv.config.load import load_config
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.snapshot.load import load_state
from twistedkv.storage.backend import FROM_KEY, Bucket, DamagedError, last_of
from twistedkv.storage.contract import EVERYTHING

SHORT_LOG = ("--snapshot-count=20", "--snapshot-catchup-entries=5")
_SHUT_DOWN, _WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)  # EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
_ALL = pb.RangeRequest(key=b"\0", range_end=b"\0")


def database_of(member: ServerProcess) -> Path:
    return member.directory / "data" / "twistedkv.db"


def answers(path: Path) -> Iterator[object]:
    """What a member reads from its database: the start, the history, and an old revision. Then the scan."""
    with closing(sqlite_at(path)) as backend:
        backend.open()
        loaded = load_state(backend, load_config({}, {}))
        yield [loaded.store.index.get(key) for key in loaded.store.index]
        yield [backend.records(bucket) for bucket in Bucket]
        yield backend.scan(0, EVERYTHING, 10_000)
        yield backend.range_at(b"\0", FROM_KEY, last_of(100))
        yield list(backend.scrub())


class RepairTests(ClusterCase):
    def fill(self, *kinds: type[ServerProcess], count: int = 60) -> ServerProcess:
        """Start a cluster, and put and delete keys. Returns the first member."""
        self.cluster = self.cluster_of(*kinds, options=QUICK)
        for each in self.cluster.members:
            each.options += SHORT_LOG if isinstance(each, TwistedkvProcess) else SHORT_LOG[:1]
        self.prepare(first := self.cluster.members[0])
        self.cluster.start()
        client = self.client(first)
        for number in range(count):
            key = b"key/%d" % (number % 70)
            request = (
                pb.PutRequest(key=key, value=b"value/%d;" % number) if number % 9 else pb.DeleteRangeRequest(key=key)
            )
            until("it is written", lambda request=request: client.call(request).code == 0)
        client.call(pb.RangeRequest(key=b"key/1", revision=count // 2))  # completes the index by key
        self.expected = client.call(_ALL).message.kvs
        self.cluster.wait_until_equal()
        return first

    def prepare(self, member: ServerProcess) -> None:
        """Called before the first start."""

    def assert_whole(self, member: ServerProcess) -> None:
        def is_right() -> bool:
            reply = self.ask(member, _ALL)
            if reply.code == 0 and reply.message.kvs != self.expected:
                raise RuntimeError(f"a wrong answer: {member.log_tail()}")
            return reply.code == 0

        until("it answers", is_right)
        self.cluster.wait_until_equal()

    def test_flips_in_a_file(self) -> None:
        """After any flip, each read gives the right answer or reports damage."""
        member = self.fill(TwistedkvProcess, count=200)
        member.stop()
        right, wrong, found = list(answers(database_of(member))), [], 0
        for seed in range(scaled(500)):
            (folder := self.directory / "flipped").mkdir()
            place = flip_somewhere(Path(shutil.copy(database_of(member), folder / "db")), Random(seed))
            try:
                wrong += [(place, at) for at, answer in enumerate(answers(folder / "db")) if answer != right[at]]
            except DamagedError:
                found += 1
            except Exception as error:
                wrong.append((place, repr(error)))
            shutil.rmtree(folder)
        self.assertEqual(wrong, [])
        self.assertGreater(found, 0)

    def test_flips_in_a_cluster(self) -> None:
        """Whichever member has a flip, it comes back by itself with the right data."""
        self.fill(*[TwistedkvProcess] * 3, count=200)
        dice = Random(1)
        for _ in range(scaled(20)):
            (member := dice.choice(self.cluster.members)).stop()
            flip_somewhere(database_of(member), dice)
            member.start()
            self.assert_whole(member)
        self.assertIn("healed:", "".join(each.log_since() for each in self.cluster.members))

    def test_leader_of_etcd(self) -> None:
        """etcd sends what is missing, too."""
        member = self.fill(TwistedkvProcess, EtcdProcess, EtcdProcess)
        self.cluster.make_leader(self.cluster.members[1])
        member.stop()
        flip_text(database_of(member), b"value/59;")
        member.start()
        self.assert_whole(member)
        self.assertIn("healing: received", member.log_since())

    def test_power_cuts(self) -> None:
        """The member's disk loses what was not synced, after each step of healing that the log shows."""
        image = self.directory / "disk"

        def mount(member: ServerProcess) -> None:
            subprocess.run(["mount", "-o", "loop", image, member.directory / "data"], check=True)

        def prepare(member: ServerProcess) -> None:
            (member.directory / "data").mkdir(parents=True)
            subprocess.run(["mkfs.ext4", "-q", image, "512M"], check=True, capture_output=True)
            mount(member)
            self.addCleanup(subprocess.run, ["umount", member.directory / "data"], check=True)
            self.addCleanup(member.kill9)

        self.patch(self, "prepare", prepare)
        member = self.fill(*[TwistedkvProcess] * 3)
        for step in (
            "examining",
            "receiving a snapshot",
            "healing: received",
            "healing: filling",
            "kept as",
            "healed:",
        ):
            member.stop()
            flip_text(database_of(member), b"value/59;")
            subprocess.run(["sync", "--file-system", database_of(member)], check=True)
            before = member.log_bytes
            member.spawn()
            until(step, lambda step=step, before=before: step in member.log_since(before))
            disk = os.open(member.directory / "data", os.O_RDONLY)
            assert os.fstat(disk).st_dev != self.directory.stat().st_dev  # never the machine's own file system
            fcntl.ioctl(disk, _SHUT_DOWN, _WITHOUT_FLUSH)
            os.close(disk)
            member.kill9()
            subprocess.run(["umount", member.directory / "data"], check=True)
            mount(member)
            member.start()
            self.assert_whole(member)
