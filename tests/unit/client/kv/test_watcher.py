"""Watches of a client whose connections fail."""

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.compiled import needs_plain_build
from tests.support.selection import slow
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.errors import Code, CompactedError, KVError, NotForLearnerError, PermissionDeniedError, RPCError
from twistedkv.pb.methods import AUTHENTICATE, COMPACT, DELETE_RANGE, PUT, WATCH
from twistedkv.pb.rpc_pb2 import (
    AuthenticateResponse,
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    ResponseHeader,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from twistedkv.protocols.rpc import Call, ServerMethod


class Reader:
    """Reads a watch to its end, and keeps what it yields."""

    def __init__(self, watcher: Watcher) -> None:
        self.watcher = watcher
        self.responses: list[WatchResponse] = []
        self.done: Deferred[None] = Deferred()

    async def read(self) -> None:
        async for response in self.watcher:
            self.responses.append(response)

    @property
    def values(self) -> list[bytes]:
        return [event.kv.value for response in self.responses for event in response.events]


class WatcherTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.writer = self.channel(9)

    def put(self, value: bytes, key: bytes = b"k") -> None:
        self.run_now(self.writer.unary(PUT, PutRequest(key=key, value=value)))

    def watch(self, channel: Channel | None = None, **request: Any) -> Reader:
        reader = Reader(Watcher(channel or self.channel(1, 2), WatchCreateRequest(key=b"k", **request)))
        reader.done = self.background(reader.read())
        return reader

    def test_events_arrive(self) -> None:
        """The first response says that the watch was created; those with events follow."""
        reader = self.watch()
        self.put(b"1")
        self.put(b"other", b"l")
        self.put(b"2")
        self.assertEqual([response.created for response in reader.responses], [True, False, False])
        self.assertEqual(reader.values, [b"1", b"2"])
        self.assertEqual(reader.watcher.next_revision, 5)

    def test_resumes_on_another_server_without_gap_or_double(self) -> None:
        """Changes made while the client is not connected arrive later, once each, and ``created`` is not repeated."""
        reader = self.watch()
        self.put(b"1")
        self.cluster.stop(1)
        self.put(b"2")
        self.put(b"3")
        self.assertEqual(reader.values, [b"1"])
        self.cluster.advance(1.0)
        self.put(b"4")
        self.assertEqual(reader.values, [b"1", b"2", b"3", b"4"])
        self.assertEqual([response.created for response in reader.responses].count(True), 1)
        self.assertEqual(self.cluster.accepted[-1], 2)

    def test_resumes_after_all_servers_were_down(self) -> None:
        """Once it was created, a watch waits as long as it takes until a server is back."""
        reader = self.watch()
        self.cluster.stop(1)
        self.cluster.stop(2)
        self.put(b"1")
        self.cluster.advance(60.0)
        self.assertNoResult(reader.done)
        self.cluster.down.clear()
        self.cluster.advance(5.0)
        self.assertEqual(reader.values, [b"1"])

    def test_learner(self) -> None:
        """A learner serves no watches, so the next server is asked."""
        self.cluster.learners.add(1)
        reader = self.watch()
        self.cluster.advance(0.1)
        self.put(b"1")
        self.assertEqual(reader.values, [b"1"])

    def test_only_learners(self) -> None:
        """If no other server can be reached at the start, the watch fails instead of waiting for ever."""
        self.cluster.learners.add(1)
        self.cluster.down.add(2)
        reader = self.watch()
        self.cluster.advance(1.0)
        self.assertNoResult(reader.done)
        self.cluster.advance(4.0)
        self.failureResultOf(reader.done, NotForLearnerError)

    def test_changes_before_the_first_event_are_not_lost(self) -> None:
        """A watch that has seen no event yet resumes from the revision at which it was created."""
        reader = self.watch()
        self.cluster.disconnect(1)
        self.put(b"1")
        self.cluster.advance(1.0)
        self.assertEqual(reader.values, [b"1"])

    def test_a_progress_notice_moves_the_point_to_resume_from(self) -> None:
        """After a progress notice, the revisions before it may be compacted without harm."""
        reader = self.watch()
        self.put(b"other", b"l")
        self.put(b"other", b"l")
        reader.watcher.request_progress()
        self.cluster.advance(0.2)
        self.assertEqual([len(response.events) for response in reader.responses], [0, 0])
        self.assertEqual(reader.watcher.next_revision, 4)
        self.run_now(self.writer.unary(COMPACT, CompactionRequest(revision=3)))
        self.cluster.disconnect(1)
        self.put(b"1")
        self.cluster.advance(1.0)
        self.assertEqual(reader.values, [b"1"])

    def test_compaction_is_an_error_with_the_revision(self) -> None:
        """A watch that needs compacted events ends with an error that says where to start again."""
        reader = self.watch()
        self.cluster.stop(1)
        self.cluster.stop(2)
        for value in (b"1", b"2", b"3"):
            self.put(value)
        self.run_now(self.writer.unary(COMPACT, CompactionRequest(revision=4)))
        self.cluster.down.clear()
        self.cluster.advance(5.0)
        self.assertEqual(self.failureResultOf(reader.done, CompactedError).value.compact_revision, 4)

    @needs_plain_build
    def test_another_cluster(self) -> None:
        """Revisions of a cluster that was restored from a backup have another meaning, so the watch cannot go on."""
        reader = self.watch()
        self.cluster.stop(1)
        self.cluster.stop(2)
        self.member.header.__init__(0xD, self.member.member_id)  # type: ignore[misc]
        self.cluster.down.clear()
        self.cluster.advance(5.0)
        self.failureResultOf(reader.done, CompactedError)

    def test_cancel_ends_the_iteration(self) -> None:
        """Cancelling ends the iteration without an error, also while the watch waits for a server."""
        reader = self.watch()
        reader.watcher.cancel()
        self.cluster.pump()
        self.successResultOf(reader.done)
        waiting = self.watch()
        self.cluster.stop(1)
        self.cluster.stop(2)
        self.cluster.advance(3.0)
        waiting.watcher.cancel()
        self.successResultOf(waiting.done)

    def test_closing_the_channel_ends_the_watch(self) -> None:
        """A watch does not try to resume on a channel that was closed."""
        channel = self.channel()
        reader = self.watch(channel)
        self.run_now(channel.close())
        self.assertEqual(self.failureResultOf(reader.done, KVError).value.code, Code.CANCELLED)

    def test_no_server_at_the_start_is_an_error(self) -> None:
        """A watch that could never be created fails."""
        self.cluster.down |= {1, 2}
        reader = self.watch()
        self.cluster.advance(5.0)
        self.failureResultOf(reader.done, ConnectError)

    def test_deletions_arrive(self) -> None:
        """A deletion is an event, too, and moves the point to resume from."""
        reader = self.watch()
        self.put(b"1")
        self.run_now(self.writer.unary(DELETE_RANGE, DeleteRangeRequest(key=b"k")))
        self.cluster.disconnect(1)
        self.cluster.advance(1.0)
        self.assertEqual([event.type for response in reader.responses for event in response.events], [0, 1])


class UnluckyWatchTests(MemoryClusterCase):
    @slow
    @given(steps=st.lists(st.sampled_from(("put", "delete", "cut", "down", "up", "silent", "wait")), max_size=60))
    @settings(max_examples=25)
    def test_every_change_arrives_once(self, steps: list[str]) -> None:
        """Whatever happens to the connections, the watch yields the whole history in order."""
        self.tearDown()  # what setUp has made is for one example only
        self.setUp()
        writer, reader = self.channel(9), Reader(Watcher(self.channel(1, 2), WatchCreateRequest(key=b"k")))
        self.background(reader.read())
        history = []
        for number, step in enumerate((*steps, "up", "put")):
            port = 1 + number % 2
            if step == "put":
                put = self.run_now(writer.unary(PUT, PutRequest(key=b"k")))
                history.append(put.header.revision)
            elif step == "delete":
                deleted = self.run_now(writer.unary(DELETE_RANGE, DeleteRangeRequest(key=b"k")))
                history += [deleted.header.revision] * deleted.deleted
            elif step == "cut":
                self.cluster.disconnect(port)
            elif step == "down":
                self.cluster.stop(port)
            elif step == "silent":
                self.cluster.silent.add(port)
            elif step == "up":
                self.cluster.down.clear()
                self.cluster.silent.clear()
            self.cluster.advance(3.0 if step == "wait" else 0.0)
        self.cluster.advance(30.0)
        seen = [event.kv.mod_revision for response in reader.responses for event in response.events]
        self.assertEqual(seen, history)


class ScriptedWatchTests(MemoryClusterCase):
    """Responses that are hard to provoke on a real server."""

    def setUp(self) -> None:
        super().setUp()
        self.calls: list[Call] = []
        self.requests: list[WatchCreateRequest] = []
        self.cluster.replace(ServerMethod(WATCH, self._serve))
        self.reader = Reader(Watcher(self.channel(), WatchCreateRequest(key=b"k", fragment=True)))
        self.reader.done = self.background(self.reader.read())

    def _serve(self, call: Call) -> None:
        call.on_message = lambda message: self.requests.append(WatchRequest.FromString(message).create_request)
        self.calls.append(call)

    def answer(self, revision: int = 0, *revisions: int, **response: Any) -> None:
        message = WatchResponse(header=ResponseHeader(revision=revision), **response)
        for each in revisions:
            message.events.add().kv.mod_revision = each
        self.calls[-1].send(message.SerializeToString())
        self.cluster.pump()

    def test_fragments_are_joined(self) -> None:
        """A response that arrives in fragments is yielded as one."""
        self.answer(1, created=True)
        self.answer(9, 5, fragment=True)
        self.answer(9, 5, 6, fragment=True)
        self.assertEqual(len(self.reader.responses), 1)
        self.answer(9, 6)
        self.assertEqual([event.kv.mod_revision for event in self.reader.responses[1].events], [5, 5, 6, 6])
        self.assertFalse(self.reader.responses[1].fragment)

    def test_fragments_one_by_one(self) -> None:
        """Fragments can be read as they come. A watch that is lost between two fails instead of repeating events."""
        watcher = Watcher(self.channel(), WatchCreateRequest(key=b"k", fragment=True), joins_fragments=False)
        reader = Reader(watcher)
        reading = self.begin(reader.read())
        self.answer(1, created=True)
        self.answer(9, 5, fragment=True)
        self.assertEqual(len(reader.responses), 2)
        self.calls[-1].fail(RPCError(Code.UNAVAILABLE, "etcdserver: server stopped"))
        self.cluster.pump()
        self.failureResultOf(reading, RPCError)

    def test_half_a_response_is_asked_for_again(self) -> None:
        """If the connection is lost between two fragments, all of them are fetched again."""
        self.answer(1, created=True)
        self.answer(9, 5, fragment=True)
        self.cluster.disconnect(1)
        self.cluster.advance(1.0)
        self.assertEqual([request.start_revision for request in self.requests], [0, 2])
        self.answer(9, created=True)
        self.answer(9, 5, 5)
        self.assertEqual([event.kv.mod_revision for event in self.reader.responses[1].events], [5, 5])

    def test_catching_up_resumes_after_the_last_event(self) -> None:
        """The header's revision may be ahead of the events that were sent."""
        self.answer(100, created=True)
        self.answer(100, 20)
        self.calls[-1].fail(RPCError(Code.UNAVAILABLE, "etcdserver: server stopped"))
        self.cluster.advance(1.0)
        self.assertEqual(self.requests[-1].start_revision, 21)

    def test_restored_with_the_same_cluster_id(self) -> None:
        """If the cluster's revision is lower than before, the watch would miss the next changes, so it ends."""
        self.answer(9, created=True)
        self.cluster.disconnect(1)
        self.cluster.advance(1.0)
        self.answer(1, created=True)
        self.assertEqual(self.failureResultOf(self.reader.done, CompactedError).value.compact_revision, 1)

    def test_a_server_that_lags(self) -> None:
        """If only this server has a lower revision, the watch goes on."""
        self.answer(2, created=True)
        self.run_now(self.channel(2).unary(PUT, PutRequest(key=b"l")))
        self.cluster.disconnect(1)
        self.cluster.advance(1.0)
        self.answer(1, created=True)
        self.answer(3, 3)
        self.assertEqual([event.kv.mod_revision for event in self.reader.responses[-1].events], [3])

    def test_a_refusal_is_the_last_response(self) -> None:
        """A watch that the server cancels ends with the response that says why."""
        self.answer(1, created=True, canceled=True, cancel_reason="no such filter")
        self.successResultOf(self.reader.done)
        self.assertEqual(cancel_error(self.reader.responses[-1]).text, "no such filter")

    def test_expired_token(self) -> None:
        """A watch that is refused because of its token logs in again, and goes on."""
        tokens = iter(["old", "new"])

        def login(call: Call) -> None:
            call.reply(AuthenticateResponse(token=next(tokens)).SerializeToString())

        self.cluster.replace(ServerMethod(AUTHENTICATE, login))
        self.reader.watcher.cancel()
        self.reader = Reader(Watcher(self.channel(2, user="ada", password="secret"), WatchCreateRequest(key=b"k")))
        self.background(self.reader.read())
        self.answer(1, canceled=True, cancel_reason="etcdserver: invalid auth token")
        self.cluster.advance(1.0)
        self.answer(1, created=True)
        self.assertEqual([call.head.metadata["token"] for call in self.calls[-2:]], ["old", "new"])
        self.assertEqual([response.created for response in self.reader.responses], [True])

    def test_the_end_of_the_stream_is_not_the_end_of_the_watch(self) -> None:
        """A server that shuts down may end the stream without an error."""
        self.answer(1, created=True)
        self.calls[-1].finish()
        self.cluster.advance(1.0)
        self.assertEqual(len(self.calls), 2)

    def test_a_server_that_is_about_to_stop_does_not_end_a_new_watch(self) -> None:
        """A watch that was not created yet is tried again as well."""
        self.calls[-1].fail(RPCError(Code.UNAVAILABLE, "etcdserver: server stopped"))
        self.cluster.advance(1.0)
        self.answer(1, created=True)
        self.assertEqual(len(self.reader.responses), 1)

    def test_other_errors_end_the_watch(self) -> None:
        """Errors that would occur again end the watch."""
        self.answer(1, created=True)
        self.calls[-1].fail(RPCError(Code.INVALID_ARGUMENT, "etcdserver: key is not provided"))
        self.cluster.pump()
        self.assertEqual(self.failureResultOf(self.reader.done, KVError).value.code, Code.INVALID_ARGUMENT)


class CancelErrorTests(SynchronousTestCase):
    def test_reasons(self) -> None:
        """Some versions of etcd send a whole gRPC status as the reason, and some send none."""
        status = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        self.assertIsInstance(cancel_error(WatchResponse(cancel_reason=status)), PermissionDeniedError)
        self.assertEqual(cancel_error(WatchResponse()).text, "etcdserver: watch canceled")
