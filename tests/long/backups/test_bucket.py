"""A cluster that backs up to a bucket has all kinds of trouble, and is then destroyed."""

import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from random import Random
from threading import Event

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.cases.clustercase import SHORT_LOG, ClusterCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.s3 import BACKUP_URL, start_s3
from tests.support.storage.databases import sqlite_at
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.s3 import S3Store
from twistedkv.storage.backend import MAX_MAIN, last_of

MAX_LOSS_S = 15
LAG_S = 2  # A follower that steps in has applied a change at most this much later.


def now_s() -> float:
    """The time of day, by which the members date their changes."""
    return datetime.now(UTC).timestamp()


def step(number: int) -> dict[bytes, bytes | None]:
    """The changes of one transaction; None deletes a key."""
    random = Random(number)
    put, deleted = random.sample(range(50), 2)
    return {b"count": b"%d" % number, b"k%d" % put: random.randbytes(100), b"k%d" % deleted: None}


def model(count: int) -> dict[bytes, bytes]:
    """The keys after so many transactions."""
    keys = {key: value for number in range(1, count + 1) for key, value in step(number).items()}
    return {key: value for key, value in keys.items() if value is not None}


class DrillTests(ClusterCase):
    def write(self, stop: Event) -> None:
        """Make each transaction exactly once, at any member, and note when it was sent and acknowledged."""
        clients = [self.client(each) for each in self.cluster.members]
        while not stop.wait(0.01):
            number = len(self.sent_s)
            self.sent_s.append(now_s())
            request = pb.TxnRequest(compare=[pb.Compare(key=b"count", target=pb.Compare.VERSION, version=number - 1)])
            for key, value in step(number).items():
                change = (
                    {"request_put": {"key": key, "value": value}} if value else {"request_delete_range": {"key": key}}
                )
                request.success.add(**change)
            while clients[0].call(request, 2).code:
                clients.append(clients.pop(0))
                if stop.wait(0.05):
                    return
            self.acknowledged_s.append(now_s())

    def keep_writing(self, seconds: float) -> None:
        end_s = now_s() + seconds
        until("writes are acknowledged", lambda: self.acknowledged_s[-1] > end_s, seconds + 60)

    def kill_leader(self, spared: ServerProcess) -> ServerProcess:
        """Kill the leader. Changes wait for the bucket in memory, so one member has to outlast the outage."""
        if self.cluster.leader() is spared:
            self.cluster.make_leader(next(each for each in self.cluster.members if each is not spared))
        leader = self.cluster.leader()
        leader.kill9()
        return leader

    def restore(self, *options: str) -> None:
        ended = run(TWISTEDKVCTL, ("snapshot", "restore", BACKUP_URL, *options), os.environ, ROOT)
        self.assertEqual(ended.status, 0, ended.stderr)

    def restored_count(self, *options: str) -> int:
        """Restore a moment, compare it with the model, and return the number of its transactions."""
        data = self.directory / "restored"
        self.restore("--data-dir", str(data), *options)
        with closing(sqlite_at(data / "twistedkv.db")) as backend:
            backend.open()
            rows = backend.range_at(b"\0", b"\0", last_of(MAX_MAIN))
        shutil.rmtree(data)
        keys = {row.key: row.value for row in rows}
        count = int(keys.get(b"count", 0))
        self.assertEqual(keys, model(count))
        return count

    def test_all_members_are_destroyed(self) -> None:
        """After changes of leader, compactions and an outage, at most 15 s are lost, and any moment can be restored."""
        server = start_s3(self)
        options = ("--backup-dir", BACKUP_URL, "--backup-every", "30s", *SHORT_LOG)
        cluster = self.cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=options)
        cluster.start()
        until("there is a snapshot", lambda: bool(BackupArchive(S3Store(BACKUP_URL), None).backups()))
        self.sent_s, self.acknowledged_s, stop = [0.0], [0.0], Event()
        with ThreadPoolExecutor(1) as thread:
            writing = thread.submit(self.write, stop)
            try:
                self.keep_writing(3)
                began_s = now_s()
                for signal_number in (signal.SIGCONT, signal.SIGSTOP, signal.SIGSTOP, signal.SIGCONT):
                    server.send_signal(signal_number)
                    self.keep_writing(5)
                    cluster.ctl("compact", str(len(self.acknowledged_s) - 1))
                    killed = self.kill_leader(spared=cluster.members[-1])
                    self.keep_writing(1)
                    killed.start()
                self.keep_writing(MAX_LOSS_S + Random().uniform(0, 10))
                destroyed_s = now_s()
                cluster.kill_all()
            finally:
                stop.set()
            writing.result()
        shutil.rmtree(cluster.directory)

        newest = self.restored_count()
        lost_s = destroyed_s - [*self.acknowledged_s, destroyed_s, destroyed_s][newest + 1]
        print(f"{newest} of {len(self.acknowledged_s) - 1} transactions are restored; {lost_s:.1f} s are lost")
        self.assertLessEqual(lost_s, MAX_LOSS_S)
        for second in Random().sample(range(int(began_s), int(self.sent_s[newest]) - LAG_S), 20):
            count = self.restored_count("--at", f"{datetime.fromtimestamp(second, UTC):%Y-%m-%dT%H:%M:%SZ}")
            self.assertLessEqual(self.sent_s[count], second + 0.001)
            self.assertGreater(self.acknowledged_s[count + 1], second - LAG_S)

        cluster = self.cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=options)
        for member in cluster.members:
            places = ("--initial-advertise-peer-urls", member.peer_url, "--data-dir", str(member.directory / "data"))
            self.restore("--name", member.name, "--initial-cluster", member.initial_cluster, *places)
        cluster.start()
        self.assertEqual(self.value_at(cluster.members[0], "count"), str(newest))
        until(
            "a new series begins",
            lambda: len({each.series for each in BackupArchive(S3Store(BACKUP_URL), None).backups()}) > 1,
        )
