"""Requests that wait leave no reference cycle behind.

The member freezes its objects from time to time, and then no longer finds the cycles among them; see
:mod:`twistedkv.app.process.garbage`. So each test freezes all objects while a request waits, and then ends it.
"""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

from twisted.internet.defer import Deferred

from tests.support.members.membercase import started
from tests.support.members.rest import STREAM, RestCase
from tests.support.members.services import ME
from tests.support.selection import slow
from tests.support.v2.keyscase import KeysCase
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.v3election_pb2 import CampaignRequest, LeaderRequest
from twistedkv.pb.v3lock_pb2 import LockRequest
from twistedkv.server.replies import DATABASE_CHECK_S, with_database
from twistedkv.server.watch import hub


@contextmanager
def frozen() -> Iterator[None]:
    """Freeze all objects for this block, and fail if it turns some of ours into garbage that is then not found."""
    gc.unfreeze()  # earlier tests may have left frozen garbage
    gc.collect()
    gc.freeze()
    try:
        yield
        gc.collect()
    finally:
        gc.unfreeze()
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    left = [each for each in gc.garbage if str(getattr(each, "__module__", "")).startswith("twistedkv.")]
    gc.garbage.clear()
    assert not left, left


@slow
class CallTests(RestCase):
    def test_a_watch_stream(self) -> None:
        call = self.member.call("Watch")
        for key in (b"a", b"b"):
            request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, progress_notify=True))
            call.on_message(request.SerializeToString())
        self.put("/kv/a")
        self.assertEqual(len(call.sent), 3)
        with frozen():
            call.leave()
            del call
            self.member.turn()

    def test_a_client_with_a_feed_of_its_own(self) -> None:
        self.patch(hub, "MAX_SHARED_WATCHES", 0)
        call = self.member.call("Watch")
        call.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")).SerializeToString())
        self.member.turn()
        self.assertEqual(
            [feed.client for feed in self.member.hub.subscriptions.feeds if feed.subscribers], [call.client]
        )
        with frozen():
            call.leave()
            del call
            self.member.turn()

    def test_abandoned_calls_leave_no_cycle(self) -> None:
        """Calls that wait for a key leave no reference cycle when their clients give up."""
        for name, request in (("Lock", LockRequest(name=b"m")), ("Campaign", CampaignRequest(name=b"e"))):
            self.member.answer(name, request)
        calls = [
            self.member.call("Lock", LockRequest(name=b"m")),
            self.member.call("Campaign", CampaignRequest(name=b"e")),
            self.member.call("Observe", LeaderRequest(name=b"e")),
        ]
        with frozen():
            while calls:
                calls.pop().leave()
            self.member.turn()

    def test_a_lock_that_is_passed_on(self) -> None:
        held = self.member.answer("Lock", LockRequest(name=b"m"))
        call = self.member.call("Lock", LockRequest(name=b"m"))
        with frozen():
            self.member.answer("DeleteRange", pb.DeleteRangeRequest(key=held.key))
            self.assertEqual(len(call.sent), 1)
            call.forget_callbacks()
            del call

    def test_a_wait_for_another_leader(self) -> None:
        """Each lease request that a follower forwards has one."""
        self.start(started(ME), started(0xB), started(0xC))
        self.member.follow(0xC)
        waits = [self.member.member.until_leader(lambda leader: leader == 0xB) for _ in range(2)]
        with frozen():
            waits[0].cancel()
            self.failureResultOf(waits.pop(0))
            self.member.follow(0xB)
            self.assertEqual(self.successResultOf(waits.pop()), 0xB)

    def test_a_slow_read_of_the_database(self) -> None:
        reads = [Deferred()]
        outcomes = [with_database(self.member.member.state.database, lambda: reads[0])]
        self.pass_time(2 * DATABASE_CHECK_S)
        with frozen():
            reads.pop().callback("rows")
            self.assertEqual(self.successResultOf(outcomes.pop()), "rows")


class HTTPTests(RestCase):
    def test_streams_and_long_polls_leave_no_cycle(self) -> None:
        """Streams and long polls leave no reference cycle, whether they are dropped while waiting or after a change."""
        connections = []
        for directory in ("/kv/quiet/", "/kv/changed/"):
            unchanged = f"If-None-Match: {self.get(directory).etag}"
            connections += [self.connect(), self.connect()]
            self.assertEqual(connections[-2].send("GET", directory, STREAM).status, 200)
            self.assertIsNone(connections[-1].send("GET", f"{directory}?wait=5m", unchanged))
        with frozen():
            self.put("/kv/changed/a")
            self.assertEqual(connections[-1].response().status, 200)
            while connections:
                connections.pop().close()
            self.member.turn()


class V2Tests(KeysCase):
    def test_dropped_watches(self) -> None:
        cancels = [self.watch(f"/a?wait=true&stream={stream}")[1] for stream in ("true", "false")]
        with frozen():
            while cancels:
                cancels.pop()()

    def test_an_answered_long_poll(self) -> None:
        writer = self.watch("/a?wait=true")[0]
        with frozen():
            self.answer("PUT", "/a", "value=1")
            self.assertTrue(writer.ended)
