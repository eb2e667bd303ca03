"""Tests of a database's space and quota, as mixins for each type of database."""

import json
import os
import re
from itertools import count, islice
from random import Random

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.storage.databases import OnDatabase, WithBackend
from twistedkv.client import BlockingClient
from twistedkv.errors import NoSpaceError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.backend import BackendError, Batch, Bucket
from twistedkv.storage.contract.case import put, tombstone
from twistedkv.storage.sql import usage

QUOTA_BYTES = 16 << 20
VALUE_BYTES = 160_000


class FullDatabase(OnDatabase):
    """Tests for a ``ServerCase``, with a member that has a small quota."""

    rebuild_keeps_dead_rows = True

    def begin_snapshot(self):
        """Begin another application's transaction. Returns its connection, and how doctor names it."""
        raise NotImplementedError

    def start_member(self):
        options = f"--storage={self.storage}", f"--quota-backend-bytes={QUOTA_BYTES}"
        (self.member,) = self.start(TwistedkvProcess, options=options, plaintext=True)
        self.grpc = self.client(self.member)

    def ask(self, request):
        answer = self.grpc.call(request)
        self.assertEqual(answer.text, "")
        return answer.message

    def tkv(self, *arguments):
        return run(TWISTEDKVCTL, [f"--endpoints={self.member.endpoint}", *arguments], os.environ, ROOT)

    def advice(self, command):
        """Doctor's first advice that has this command."""
        findings = json.loads(self.tkv("doctor", "-w", "json").stdout)
        return next(finding["advice"] for finding in findings if command in finding.get("advice", ""))

    def fill(self, keys, lease=0):
        """Put most of the quota, and see that it is not exceeded. Then put more, until the alarm is raised."""
        requests = (
            pb.PutRequest(key=b"k/%d" % (n % keys), value=os.urandom(VALUE_BYTES), lease=lease) for n in count()
        )
        for _ in range(int(0.8 * QUOTA_BYTES / VALUE_BYTES)):
            self.ask(next(requests))
        self.ask(pb.HashKVRequest())  # This waits until the database has all rows.
        self.assertLess(self.ask(pb.StatusRequest()).dbSizeInUse, QUOTA_BYTES)
        until("the quota is reached", lambda: self.grpc.call(next(requests)).text == NoSpaceError.text)

    def run_advice(self):
        # Newly written rows do not count until the next measurement, so the database can seem to have room.
        self.ask(pb.HashKVRequest())
        until("all rows are measured", lambda: "tkv compaction" in self.advice("alarm disarm"))
        for command in re.findall("`tkv (.*?)`", self.advice("alarm disarm")):
            ended = self.tkv(*command.split())
            self.assertEqual(ended.status, 0, ended.stderr)

    def follow_doctor(self):
        self.run_advice()
        self.assertLess(self.ask(pb.StatusRequest()).dbSize, QUOTA_BYTES / 8)

    def test_the_commands_of_doctor_free_the_quota(self):
        """A database that was full of live keys, leased keys or history can be filled again."""
        self.start_member()
        self.fill(keys=1_000)
        deletion = self.ask(pb.DeleteRangeRequest(key=b"k/", range_end=b"k0"))
        self.follow_doctor()
        with BlockingClient(self.member.endpoint) as kv, kv.watch("k/0", revision=deletion.header.revision) as events:
            self.assertIsNone(next(events).value)

        self.fill(keys=1_000, lease=self.ask(pb.LeaseGrantRequest(ID=1, TTL=600)).ID)
        self.ask(pb.LeaseRevokeRequest(ID=1))
        self.follow_doctor()

        self.fill(keys=2)
        self.follow_doctor()
        self.fill(keys=1_000)

    def test_tombstones_do_not_fill_the_quota(self):
        """The tombstones of keys with empty values are as large as these were, but leave room for new keys."""
        self.start_member()
        puts = (pb.RequestOp(request_put=pb.PutRequest(key=b"k/%0300d" % number)) for number in count())
        while not self.grpc.call(pb.TxnRequest(success=islice(puts, 128))).code:
            pass
        self.ask(pb.DeleteRangeRequest(key=b"k/", range_end=b"k0"))
        self.run_advice()
        self.member.restart()
        self.grpc = self.client(self.member)
        for number in range(QUOTA_BYTES // 2 // VALUE_BYTES):
            revision = self.ask(pb.PutRequest(key=b"%d" % number, value=os.urandom(VALUE_BYTES))).header.revision
        self.ask(pb.CompactionRequest(revision=revision, physical=True))
        self.assertLess(self.ask(pb.StatusRequest()).dbSizeInUse, 0.6 * QUOTA_BYTES)
        self.churn(1)

    def churn(self, rounds):
        """In each round, write a quarter of the quota to one key, and compact it."""
        for _ in range(rounds):
            for _ in range(QUOTA_BYTES // 4 // VALUE_BYTES):
                revision = self.ask(pb.PutRequest(key=b"k", value=os.urandom(VALUE_BYTES))).header.revision
            self.ask(pb.CompactionRequest(revision=revision, physical=True))

    def test_another_transaction_stops_no_writes(self):
        """Writes go on during and after the transaction. Doctor names it, and so does the log of a defragmentation."""
        self.start_member()
        reader, name = self.begin_snapshot()
        self.churn(6)
        self.assertGreater(self.ask(pb.StatusRequest()).dbSize, QUOTA_BYTES)
        self.assertIn(name, self.advice("defrag"))
        self.member.restart()  # A start measures the size at once.
        self.grpc = self.client(self.member)
        self.churn(1)
        if self.rebuild_keeps_dead_rows:
            logged = self.member.log_bytes
            self.assertEqual(self.tkv("defrag").status, 0)
            until("the warning is logged", lambda: name in self.member.log_since(logged))
            reader.rollback()
            self.churn(1)
        self.assertEqual(self.tkv("defrag").status, 0)
        self.assertLess(self.ask(pb.StatusRequest()).dbSize, QUOTA_BYTES / 8)


class CountedSpace(WithBackend):
    """Tests of the estimate for a database that keeps dead rows."""

    def setUp(self):
        self.patch(usage, "COUNT_S", 60)
        self.patch(usage, "PAUSE_FACTOR", 0)
        super().setUp()

    def assert_as_after_a_start(self):
        before = self.backend.size()
        self.assertLess(before.in_use, before.total)
        self.backend.close()
        self.backend.open()
        self.assertApproximates(self.backend.size().in_use, before.in_use, 400)  # META is not counted each time.

    def test_estimate_is_near_the_defragmented_size(self):
        """This holds for short and long keys and values, also for those that the server compresses."""
        data = Random(1).randbytes
        for rows, key_bytes, make, value_bytes in (
            (10_000, 20, data, 10),
            (3_000, 500, data, 0),
            (2_000, 20, data, 1_700),
            (500, 20, data, 9_000),
            (100, 20, bytes, 200_000),
        ):
            self.backend.replace([Batch([put(main, data(key_bytes), make(value_bytes)) for main in range(2, rows)])])
            while not self.backend.defragment():
                pass
            size = self.backend.size()
            self.assertLess(size.total, 1.5 * size.in_use + (2 << 20), (key_bytes, value_bytes, size))
            self.assertEqual(size.held, size.total - size.in_use)

    def test_count_follows_all_changes(self):
        """Compactions, rewritten rows and records change the count as they change the tables."""
        data = Random(1).randbytes
        self.backend.write(Batch([put(main, b"%d" % (main % 9), data(1_000)) for main in range(2, 40)]))
        self.backend.size()
        self.backend.write(Batch([put(40, b"1", data(1_000)), put(41, b"1", data(1_000)), tombstone(42, b"2")]))
        for change in (
            lambda: self.backend.compact(41, 0, 100),  # It also deletes a row that was not counted yet.
            lambda: self.backend.compact_replaced(42, 0, 100),
            lambda: self.backend.overwrite(Batch([put(41, b"1", data(3_000))])),
            lambda: self.backend.write(Batch(records={(Bucket.AUTH, b"record"): data(5_000)})),
            lambda: self.backend.write(Batch(records={(Bucket.AUTH, b"record"): None})),
            lambda: self.backend.replace([Batch([put(2, b"key")])]),
        ):
            change()
            self.assert_as_after_a_start()

    def test_failed_compaction_frees_nothing(self):
        """Rows whose deletion was rolled back still count."""

        def refuse(*_):
            raise BackendError("refused")

        self.backend.write(Batch([put(main, b"key", os.urandom(1_000)) for main in range(2, 9)]))
        self.backend.size()
        self.patch(self.backend._queries.times, "drop_unused", refuse)
        self.assertRaises(BackendError, self.backend.compact, 8, 0, 100)
        self.assert_as_after_a_start()

    def test_rows_are_counted_in_steps(self):
        """Until all rows are counted, no space is reported as unused, and only the counted rows use the quota."""
        self.patch(usage, "COUNT_S", 0)
        self.backend.write(Batch([put(main, b"key") for main in range(2, 300)]))
        first, second = self.backend.size(), self.backend.size()
        self.assertEqual(first.in_use, first.total)
        self.assertLess(first.total - first.held, second.in_use / 2)
        self.assertLess(second.in_use, second.total)
