"""The observers of the chaos test accept correct behaviour, and detect each kind of violation."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.load.crash import Auditor, Violation
from tests.support.load.observers import ReadObserver, WatchObserver
from tests.support.load.witnesses import LeaseKeeper
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event, KeyValue


def response_of(*events: Event) -> pb.WatchResponse:
    """A response of a watch."""
    return pb.WatchResponse(events=events)


def put(key: bytes, revision: int, created: int = 0, version: int = 1, value: bytes = b"v") -> Event:
    """An event for a put."""
    kv = KeyValue(key=key, value=value, create_revision=created or revision, mod_revision=revision, version=version)
    return Event(type=Event.PUT, kv=kv)


def delete(key: bytes, revision: int) -> Event:
    """An event for a deletion."""
    return Event(type=Event.DELETE, kv=KeyValue(key=key, mod_revision=revision))


class WitnessTests(SynchronousTestCase):
    """Tests of the observers themselves."""

    def setUp(self) -> None:
        self.members = [TwistedkvProcess(Path("nowhere"), name="m1")]
        self.watcher = WatchObserver("watcher", self.members)
        self.watcher.take(response_of(put(b"a", 2), put(b"b", 3)))
        self.watcher.take(response_of(put(b"a", 4, 2, 2, b"w"), delete(b"b", 4)))
        self.auditor = Auditor(patient=True)
        self.auditor.acknowledge(4, {b"a": b"w", b"b": None})
        self.reader = ReadObserver("reader", self.members, 0, self.auditor, 0.0)

    def test_history_in_order_passes(self) -> None:
        """Events that are complete, unique and in order are accepted."""
        self.watcher.take(response_of(put(b"b", 5)))
        self.assertEqual((self.watcher.revision, self.watcher.counts[4], self.watcher.counts[5]), (5, 1, 2))

    def test_what_does_not_follow_is_found(self) -> None:
        """Duplicate, missing and split events are detected, and so are events that contradict the store."""
        wrong = [
            ("revision 4 after 4", [put(b"c", 4)]),
            ("revision 3 after 4", [put(b"b", 3)]),
            ("revision 6 after 4", [put(b"b", 6)]),
            ("a key twice", [put(b"c", 5), put(b"c", 5)]),
            ("what cannot be", [delete(b"b", 5)]),
            ("where the history makes", [put(b"a", 5, 2, 2)]),
            ("where the history makes", [put(b"a", 5)]),
        ]
        for text, events in wrong:
            with self.assertRaisesRegex(Violation, text):
                self.watcher.take(response_of(*events))
            self.setUp()
        with self.assertRaisesRegex(Violation, "cancelled the watch from 5"):
            self.watcher.take(pb.WatchResponse(canceled=True, compact_revision=7))

    def test_stale_reads_are_found(self) -> None:
        """A read that misses a write acknowledged before it is detected."""
        answer = pb.RangeResponse(kvs=[put(b"a", 4, 2, 2, b"w").kv])
        answer.header.revision = 4
        self.reader.take(self.auditor.newest, answer)
        self.reader.compare(self.watcher)
        with self.assertRaisesRegex(Violation, "read at revision 4 after 5 was acknowledged"):
            self.reader.take(5, answer)

    def test_reads_of_no_state_are_found(self) -> None:
        """A read that mixes revisions is detected, even if the watch reaches its revision later."""
        answer = pb.RangeResponse(kvs=[put(b"a", 2).kv])
        answer.header.revision = 5
        self.reader.take(4, answer)
        self.reader.compare(self.watcher)  # not there yet
        self.watcher.take(response_of(put(b"b", 5)))
        with self.assertRaisesRegex(Violation, "m1 read at revision 5 what was not there"):
            self.reader.compare(self.watcher)

    def test_ended_lease_is_found(self) -> None:
        """A keepalive response without a remaining TTL is detected."""
        keeper = LeaseKeeper("keeper", self.members, 0, (7,), 5)
        keeper.take(pb.LeaseKeepAliveResponse(ID=7, TTL=5))
        with self.assertRaisesRegex(Violation, "lease 7 has ended"):
            keeper.take(pb.LeaseKeepAliveResponse(ID=7))
