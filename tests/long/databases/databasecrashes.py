"""A member on a database server. Both are killed repeatedly under load, alone and together."""

from collections.abc import Callable, Sequence
from random import Random
from threading import Lock
from typing import Any, ClassVar

from tests.long import scaled
from tests.support.load.crash import FAST_ELECTION, Auditor, CrashTest, CrashWriter
from tests.support.load.model import Changes
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

ROUNDS = scaled(4)
SEED = 2
WRITES = 100  # The number of acknowledged writes to wait for after each disturbance.
SNAPSHOT_COUNT = 1000  # A standby may lag behind by this many entries.


class HoldingAuditor(Auditor):
    """Can hold up the writers while a server starts, because the audit reads each revision that they write."""

    def __init__(self) -> None:
        super().__init__()
        self.hold = Lock()

    def acknowledge(self, revision: int, changes: Changes) -> None:
        with self.hold:
            super().acknowledge(revision, changes)


class DatabaseCase(ServerCase):
    """A member under load, on a database that a subclass starts."""

    wal_options: ClassVar[Sequence[str]] = ()  # where the member has its Raft log
    storage: str  # the URL
    test: CrashTest

    def setUp(self) -> None:
        super().setUp()
        self.auditor = HoldingAuditor()

    def applied_index(self) -> object:
        """Read the member's applied index from the database."""
        raise NotImplementedError

    def start_member(self, snapshot_count: int = SNAPSHOT_COUNT) -> ServerProcess:
        """Start a member on the database."""
        options = (*FAST_ELECTION, f"--snapshot-count={snapshot_count}", f"--storage={self.storage}", *self.wal_options)
        (member,) = self.start(TwistedkvProcess, options=options)
        return member

    def wait_for_commit(self) -> None:
        """Wait until a new transaction of the member is visible to others."""
        before = self.applied_index()
        until("the member commits", lambda: self.applied_index() != before, HANG_S)

    def wait_for_writes(self) -> None:
        """Wait until the member has acknowledged some more writes."""
        self.auditor.wait_for(self.auditor.acknowledged + WRITES, HANG_S)


class Crashes(DatabaseCase):
    """Each round disturbs the database, kills the member, and compares the remaining data with a model."""

    database: Any  # a server with kill, start, save and go_back

    def end_sessions(self) -> None:
        """Make the server end the member's sessions."""
        raise NotImplementedError

    def kill_sessions(self) -> None:
        """End the member's connections."""
        self.wait_for_commit()
        self.end_sessions()
        self.wait_for_writes()
        self.wait_for_commit()

    def kill_server(self) -> None:
        """Kill the database server, and start it again while the member runs."""
        self.wait_for_commit()
        self.database.kill()
        if not self.wal_options:
            self.wait_for_writes()
        with self.auditor.hold:
            self.database.start()
        if self.wal_options:  # the writers have given up if the start took long
            until("the member reads", lambda: self.client(self.test.server).call(pb.RangeRequest(key=b"k")).code == 0)
            writer = CrashWriter(f"after {self.auditor.acknowledged}", self.test.server, self.auditor, Random(SEED))
            writer.start()
            self.test.repair = writer.join
        self.wait_for_writes()
        self.wait_for_commit()

    def kill_server_with_member(self) -> None:
        """Kill the database server just before the member. It is there again when the member starts."""
        self.wait_for_commit()
        self.database.kill()
        self.test.repair = self.database.start

    def fail_over(self) -> None:
        """Replace the database by a copy that lacks the last transactions, while the member is stopped."""
        with self.auditor.hold:
            self.database.save()
        self.wait_for_writes()
        self.wait_for_commit()
        self.test.repair = self.database.go_back

    def test_nothing_is_lost(self) -> None:
        """No acknowledged write is lost or changed, with a compaction after every other round."""
        disturbances: list[Callable[[], None]] = [self.kill_server, self.kill_sessions, self.kill_server_with_member]
        if not self.wal_options:  # only a WAL on the member's disk survives a failover
            disturbances.append(self.fail_over)
        member = self.start_member()
        self.test = CrashTest(member, Random(SEED), writers=2, auditor=self.auditor)
        client = self.client(member)
        model = self.auditor.model
        for number in range(ROUNDS):
            self.test.disturb = disturbances[number % len(disturbances)]
            self.test.repair = lambda: None
            self.test.round(number)
            if number % 2 == 0:
                revision = model.revision - 10
                answer = client.call(pb.CompactionRequest(revision=revision, physical=True)).message
                self.assertIsInstance(answer, pb.CompactionResponse)
                model.compact(revision)
        self.assertGreaterEqual(self.auditor.acknowledged, ROUNDS * 20)


class LocalWALCrashes(Crashes):
    """The member has its Raft log on its disk."""

    def test_failover_after_restarts(self) -> None:
        """A member that was often restarted still has what a standby lacks. Its log is not cut too early."""
        member = self.start_member(snapshot_count=40)
        client = self.client(member)
        for number in range(120):
            if number == 119:
                self.database.save()
            if number % 30 == 29:
                member.restart()
            self.assertIsInstance(client.call(pb.PutRequest(key=b"%d" % number)).message, pb.PutResponse)
        member.stop()
        self.database.go_back()
        member.start()
        found = client.call(pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)).message
        self.assertEqual(getattr(found, "count", found), 120)


class LogInStorageCrashes(Crashes):
    """The member has its Raft log in the database."""

    wal_options = ("--log-in-storage",)
