"""Calls to a cluster whose servers fail, hang, stop, or want to know who is calling."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from twisted.internet.defer import Deferred, gatherResults

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.transport.channel import TIMEOUT_S, Channel
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    Code,
    InvalidAuthTokenError,
    KVError,
    LeaderChangedError,
    NoLeaderError,
    NoSpaceError,
    NotForLearnerError,
    NotLeaderError,
    NotServingError,
    RequestTimeoutError,
    RPCError,
    StoppedError,
    TooManyRequestsError,
    UnhealthyError,
    UserEmptyError,
)
from twistedkv.pb.methods import AUTHENTICATE, PUT, RANGE, WATCH
from twistedkv.pb.rpc_pb2 import (
    AuthenticateRequest,
    AuthenticateResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    WatchRequest,
    WatchResponse,
)
from twistedkv.protocols.grpc.client import REFUSED
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.protocols.tls.contexts import TLSConfig

GET_K = RangeRequest(key=b"k")
PUT_K = PutRequest(key=b"k", value=b"v")


_SERIALIZABLE = RangeRequest(key=b"k", serializable=True)


class ChannelCase(MemoryClusterCase):
    def get(self, channel: Channel, **options: Any) -> Deferred[RangeResponse]:
        return self.begin(channel.unary(RANGE, GET_K, **options))

    def put(self, channel: Channel) -> Deferred[PutResponse]:
        return self.begin(channel.unary(PUT, PUT_K))

    def serve(self, method: Any, answer: Callable[[Call], None]) -> None:
        """Let ``answer`` handle a method."""
        self.cluster.replace(ServerMethod(method, answer))

    def assertCode(self, call: Deferred[Any], code: Code) -> None:
        self.assertEqual(self.failureResultOf(call, KVError).value.code, code)


class FailoverTests(ChannelCase):
    def test_stays_with_a_server_that_works(self) -> None:
        """All calls use one connection, even those that start before it is open."""
        channel = self.channel(1, 2)
        both = gatherResults([Deferred.fromCoroutine(channel.unary(RANGE, GET_K)) for _ in range(2)])
        self.cluster.pump()
        self.successResultOf(both)
        self.successResultOf(self.put(channel))
        self.assertEqual(self.cluster.accepted, [1])

    def test_uses_the_next_server(self) -> None:
        """If a server cannot be reached, the next one is used immediately, and as long as it works."""
        self.cluster.down |= {1, 2}
        channel = self.channel(1, 2, 3)
        self.successResultOf(self.put(channel))
        self.cluster.down.clear()
        self.successResultOf(self.put(channel))
        self.assertEqual(self.cluster.accepted, [3])

    def test_call_directly_after_a_failed_one(self) -> None:
        """A call that begins while a failed attempt to connect is reported makes an attempt of its own."""
        self.cluster.down.add(1)
        channel = self.channel(1)

        def again(_: object) -> Deferred[object]:
            self.cluster.down.clear()
            return Deferred.fromCoroutine(channel.unary(RANGE, GET_K))

        call = self.get(channel).addErrback(again)
        for _ in range(50):
            self.cluster.advance(0.1)
        self.successResultOf(call)

    def test_waits_for_a_server(self) -> None:
        """If all servers are down, the call waits for a short time until one is back."""
        self.cluster.down |= {1, 2}
        call = self.put(self.channel(1, 2))
        self.cluster.advance(1.0)
        self.assertNoResult(call)
        self.cluster.down.clear()
        self.cluster.advance(1.0)
        self.successResultOf(call)

    def test_new_certificates_are_used(self) -> None:
        """When a server accepts connections, the certificates that it has created meanwhile are used for all calls."""
        looked: list[Sequence[Endpoint]] = []

        def find_certificates(endpoints: Sequence[Endpoint]) -> tuple[Sequence[Endpoint], TLSConfig]:
            looked.append(endpoints)
            return [Endpoint.parse("127.0.0.1:2")], TLSConfig()

        self.cluster.down.add(1)
        channel = self.channel(1, find_certificates=find_certificates)
        calls = [self.put(channel), self.begin(channel.stream(WATCH))]
        self.cluster.advance(1.0)
        self.assertEqual(looked, [])
        self.cluster.down.clear()
        self.cluster.advance(1.0)
        for call in calls:
            self.successResultOf(call)
        self.assertEqual((len(looked), self.cluster.accepted), (1, [1, 2]))

    def test_all_are_down(self) -> None:
        """The error names every server, with its reason."""
        self.cluster.down |= {1, 2}
        call = self.get(self.channel(1, 2))
        self.cluster.advance(2.0)
        error = self.failureResultOf(call, ConnectError).value
        reason = "connection refused: no server is listening there"
        text = f"127.0.0.1:1: {reason}; 127.0.0.1:2: {reason}"
        self.assertEqual((str(error), repr(error)), (text, f"ConnectError({text!r})"))

    def test_reads_are_repeated_and_writes_are_not(self) -> None:
        """When a connection is lost during a call, the server may have carried it out."""
        calls: list[Call] = []
        self.serve(RANGE, calls.append)
        self.serve(PUT, calls.append)
        channel = self.channel(1, 2)
        read, write = self.get(channel), self.put(channel)
        self.cluster.stop(1)
        self.assertCode(write, Code.UNAVAILABLE)
        self.assertNoResult(read)
        calls[-1].reply(b"")
        self.cluster.pump()
        self.successResultOf(read)
        self.assertEqual([call.method.path for call in calls], [RANGE.path, PUT.path, RANGE.path])

    def test_the_next_write_goes_elsewhere(self) -> None:
        """A write that fails with UNAVAILABLE is not repeated, but later calls use another server."""
        self.serve(PUT, lambda call: call.fail(StoppedError()))
        channel = self.channel(1, 2)
        self.failureResultOf(self.put(channel), StoppedError)
        self.successResultOf(self.get(channel))
        self.assertEqual(self.cluster.accepted, [1, 2])

    def test_a_server_that_shuts_down_gets_no_new_calls(self) -> None:
        """If a server shuts down, calls in progress complete there, and new ones use another server."""
        calls: list[Call] = []
        self.serve(RANGE, calls.append)
        channel = self.channel(1, 2)
        read = self.get(channel)
        self.cluster.shut_down(1)
        self.successResultOf(self.put(channel))
        calls[0].reply(b"")
        self.cluster.pump()
        self.successResultOf(read)
        self.assertEqual(self.cluster.accepted, [1, 2])

    def test_calls_that_were_not_processed_are_repeated(self) -> None:
        """A call that arrives during the server's shutdown is repeated, even a write, because it was not processed."""
        calls: list[Call] = []

        def refuse_first(call: Call) -> None:
            calls.append(call)
            if len(calls) == 1:
                call.fail(RPCError(Code.UNAVAILABLE, REFUSED))
            else:
                call.reply(b"")

        self.serve(PUT, refuse_first)
        self.successResultOf(self.put(self.channel(1, 2)))
        self.assertEqual((len(calls), self.cluster.accepted), (2, [1, 2]))

    def refuse_at_first_server(self, error: KVError) -> None:
        """Let the first server refuse puts, and the others carry them out."""
        self.written: list[int] = []

        def answer(call: Call) -> None:
            port = self.cluster.accepted[-1]
            if port == 1:
                call.fail(error)
            else:
                self.written.append(port)
                call.reply(b"")

        self.serve(PUT, answer)

    def test_refusals_that_have_done_nothing(self) -> None:
        """A write that was refused without any effect is repeated on the next server, which later writes use, too."""
        for error in (
            NotForLearnerError(),
            RPCError(Code.UNAVAILABLE, NotForLearnerError.text),  # from etcd 3.5
            NotServingError(),
            NotLeaderError(),
            TooManyRequestsError(),
            RPCError(Code.UNAVAILABLE, "etcdserver: not capable"),
            RPCError(Code.FAILED_PRECONDITION, "etcdserver: not capable"),  # from etcd 3.6 on
        ):
            self.refuse_at_first_server(error)
            channel = self.channel(1, 2, 3)
            self.successResultOf(self.put(channel))
            self.successResultOf(self.put(channel))
            self.assertEqual(self.written, [2, 2], error)

    def test_refusals_that_may_have_done_something(self) -> None:
        """A write is not repeated if it may have been carried out, or if every server would refuse it."""
        for error in (
            StoppedError(),
            RequestTimeoutError(),
            LeaderChangedError(),
            NoLeaderError(),
            NoSpaceError(),
            UnhealthyError(),
        ):
            self.refuse_at_first_server(error)
            self.failureResultOf(self.put(self.channel(1, 2)), type(error))
            self.assertEqual(self.written, [])

    def test_all_refuse(self) -> None:
        """If all servers refuse a call in this way, it fails immediately with their error."""
        for method in (PUT, RANGE):
            self.serve(method, lambda call: call.fail(NotForLearnerError()))
        channel = self.channel(1, 2)
        for call in (self.put(channel), self.get(channel)):
            self.failureResultOf(call, NotForLearnerError)

    def test_a_learner_beside_a_server_that_restarts(self) -> None:
        """The call waits for the server that can answer it. After the timeout, the error has both reasons."""
        self.refuse_at_first_server(NotForLearnerError())
        self.cluster.down.add(2)
        call = self.put(self.channel(1, 2))
        self.cluster.advance(TIMEOUT_S - 1.5)
        self.assertNoResult(call)
        self.cluster.advance(1.5)
        text = str(self.failureResultOf(call, KVError).value)
        self.assertIn(f"127.0.0.1:1: {NotForLearnerError.text}", text)
        self.assertIn("127.0.0.1:2: connection refused", text)

    def test_silent_server(self) -> None:
        """A call ends after its timeout, and the next one goes to another server."""
        channel = self.channel(1, 2)
        self.successResultOf(self.put(channel))
        self.cluster.silent.add(1)
        call = self.get(channel, timeout_s=3.0)
        self.cluster.advance(2.9)
        self.assertNoResult(call)
        self.cluster.advance(0.1)
        self.assertCode(call, Code.DEADLINE_EXCEEDED)
        self.successResultOf(self.get(channel))

    def test_only(self) -> None:
        """A channel to one server does not use another one."""
        channel = self.channel(1, 2)
        single = channel.only(Endpoint.parse("127.0.0.1:2"))
        self.channels.append(single)
        self.successResultOf(self.put(single))
        self.assertEqual(self.cluster.accepted, [2])
        self.cluster.stop(2)
        self.cluster.advance(1.0)
        call = self.get(single)
        self.cluster.advance(2.0)
        self.failureResultOf(call, ConnectError)
        self.successResultOf(self.get(channel))

    def test_only_after_a_failover(self) -> None:
        """A channel to one server works whichever server the original channel uses."""
        self.cluster.down.add(1)
        channel = self.channel(1, 2)
        self.successResultOf(self.put(channel))
        single = channel.only(Endpoint.parse("127.0.0.1:2"))
        self.channels.append(single)
        self.successResultOf(self.put(single))

    def test_closed(self) -> None:
        """Calls in progress and later ones fail when the channel is closed."""
        self.serve(RANGE, lambda call: None)
        channel = self.channel()
        call = self.get(channel)
        self.run_now(channel.close())
        self.assertCode(call, Code.CANCELLED)
        self.assertCode(self.get(channel), Code.CANCELLED)

    def test_no_endpoint(self) -> None:
        """A channel needs a server."""
        self.assertRaises(ValueError, Channel, [], self.cluster.reactor)

    def test_response_that_is_no_message(self) -> None:
        """A response that cannot be decoded is an INTERNAL error."""
        self.serve(RANGE, lambda call: call.reply(b"\xff"))
        self.assertCode(self.get(self.channel()), Code.INTERNAL)


class LoginTests(ChannelCase):
    def setUp(self) -> None:
        super().setUp()
        self.logins: list[tuple[str, str]] = []
        self.answer: KVError | None = None
        self.valid = ""  # the token that is accepted
        self.serve(AUTHENTICATE, self._login)
        self.serve(RANGE, self._range)
        self.user = self.channel(1, 2, user="ada", password="secret")

    def _login(self, call: Call) -> None:
        request = AuthenticateRequest.FromString(call.message)
        self.logins.append((request.name, request.password))
        if self.answer is not None:
            call.fail(self.answer)
        else:
            self.valid = f"token{len(self.logins)}"
            call.reply(AuthenticateResponse(token=self.valid).SerializeToString())

    def _range(self, call: Call) -> None:
        token = call.head.metadata.get("token", "")
        if token == self.valid:
            call.reply(b"")
        else:
            call.fail(InvalidAuthTokenError() if token else UserEmptyError())

    def test_token_of_the_user(self) -> None:
        """With a token, the client does not log in."""
        self.valid = "signed elsewhere"
        self.successResultOf(self.get(self.channel(1, token=self.valid)))
        self.assertEqual(self.logins, [])

    def test_one_login_for_many_calls(self) -> None:
        """A token is used until the server refuses it. Then the client logs in again, and repeats the call."""
        for _ in range(3):
            self.successResultOf(self.get(self.user))
        self.assertEqual(self.logins, [("ada", "secret")])
        self.valid = "another"
        self.successResultOf(self.get(self.user))
        self.assertEqual(len(self.logins), 2)

    def test_new_login_after_a_restore(self) -> None:
        """A restored server holds the calls with an earlier token. A timeout on the token's own connection keeps it."""
        self.serve(RANGE, lambda call: call.reply(b"") if call.head.metadata["token"] == self.valid else None)
        self.successResultOf(self.get(user := self.channel(1, user="ada", password="secret")))
        self.valid = "restored"
        for _ in range(2):
            call = self.get(user, timeout_s=1.0)
            self.cluster.advance(1.5)
            self.assertCode(call, Code.DEADLINE_EXCEEDED)
            self.cluster.disconnect(1)
            self.cluster.advance(1)
        self.assertEqual(len(self.logins), 1)
        self.successResultOf(self.get(user))

    def test_new_login_after_a_restore_for_serializable_reads(self) -> None:
        self.serve(RANGE, lambda call: call.reply(b"") if call.head.metadata["token"] == self.valid else None)
        self.run_now(self.user.unary(RANGE, _SERIALIZABLE))
        self.valid = "restored"
        self.cluster.stop(1)
        call = self.begin(self.user.unary(RANGE, _SERIALIZABLE))
        self.cluster.advance(6)
        self.assertCode(call, Code.DEADLINE_EXCEEDED)
        self.run_now(self.user.unary(RANGE, _SERIALIZABLE))

    def test_user_that_a_restore_has_removed(self) -> None:
        """The refusal of the login is reported instead of further timeouts."""
        self.serve(RANGE, lambda call: call.reply(b"") if call.head.metadata["token"] == self.valid else None)
        self.successResultOf(self.get(self.user))
        self.valid, self.answer = "restored", AuthFailedError()
        self.cluster.stop(1)
        call = self.get(self.user)
        self.cluster.advance(6)
        self.assertCode(call, Code.DEADLINE_EXCEEDED)
        for _ in range(2):
            self.failureResultOf(self.get(self.user), AuthFailedError)

    def time_out_without_quorum(self) -> list[Call]:
        """Fail over to a server that answers only serializable reads. Returns the list of its pending logins."""
        self.successResultOf(self.get(self.user))
        logins: list[Call] = []
        self.serve(AUTHENTICATE, logins.append)
        self.serve(RANGE, lambda call: RangeRequest.FromString(call.message).serializable and self._range(call))
        self.cluster.stop(1)
        call = self.get(self.user)
        self.cluster.advance(6)
        self.assertCode(call, Code.DEADLINE_EXCEEDED)
        return logins

    def test_token_is_kept_until_a_login_succeeds(self) -> None:
        logins = self.time_out_without_quorum()
        for channel in self.user, self.user, self.user.only(self.user.endpoints[1]):
            self.run_now(channel.unary(RANGE, _SERIALIZABLE))
        self.run_now(channel.close())
        self._login(logins[0])
        self.cluster.pump()
        self.run_now(self.user.unary(RANGE, _SERIALIZABLE))
        self.assertEqual(len(logins), 2)  # The second one is that of the other channel.

    def test_a_timeout_causes_one_login_even_if_that_fails(self) -> None:
        logins = self.time_out_without_quorum()
        for _ in range(3):
            self.run_now(self.user.unary(RANGE, _SERIALIZABLE))
            self.cluster.advance(6)
        self.assertEqual(len(logins), 1)

    def test_other_calls_use_the_old_token_if_the_login_is_slow(self) -> None:
        self.serve(PUT, self._range)
        self.time_out_without_quorum()
        calls = [self.begin(self.user.unary(PUT, PutRequest(), timeout_s)) for timeout_s in (0.4, 60)]
        self.cluster.advance(1.1)
        for call in calls:
            self.successResultOf(call)

    def test_wrong_password(self) -> None:
        """If the login is refused, the call fails with its error, and is not repeated."""
        self.answer = AuthFailedError()
        self.failureResultOf(self.get(self.user), AuthFailedError)
        self.assertEqual(len(self.logins), 1)

    def test_login_takes_too_long(self) -> None:
        """If the call's time is up when the token arrives, the call fails with that reason."""
        late: list[Call] = []
        self.serve(AUTHENTICATE, late.append)
        call = self.get(self.user, timeout_s=1.0)
        self.cluster.advance(1.5)
        self._login(late.pop())
        self.cluster.pump()
        self.assertCode(call, Code.DEADLINE_EXCEEDED)

    def test_authentication_that_is_enabled_later(self) -> None:
        """While authentication is disabled, no token is sent. The first refusal makes the client log in."""
        self.answer = AuthNotEnabledError()
        for _ in range(2):
            self.successResultOf(self.get(self.user))
        self.assertEqual(len(self.logins), 1)
        self.answer, self.valid = None, "needed"
        self.successResultOf(self.get(self.user))
        self.assertEqual(len(self.logins), 2)

    def test_a_refusal_that_lasts(self) -> None:
        """If the new token is refused, too, the call fails instead of logging in for ever."""
        self.serve(RANGE, lambda call: call.fail(InvalidAuthTokenError()))
        self.failureResultOf(self.get(self.channel(3, user="ada", password="secret")), InvalidAuthTokenError)
        self.assertEqual(len(self.logins), 2)


class StreamTests(ChannelCase):
    def setUp(self) -> None:
        super().setUp()
        self.calls: list[Call] = []
        self.received: list[bytes] = []
        self.serve(WATCH, self._serve)

    def _serve(self, call: Call) -> None:
        call.on_message = self.received.append
        call.on_half_close = call.finish
        self.calls.append(call)

    def open(self, channel: Channel, **options: Any) -> StreamingCall[WatchRequest, WatchResponse]:
        stream = self.run_now(channel.stream(WATCH, **options))
        self.cluster.pump()
        return stream

    def next(self, stream: StreamingCall[WatchRequest, WatchResponse]) -> Deferred[WatchResponse]:
        async def read() -> WatchResponse:
            return await anext(stream)

        return self.begin(read())

    def test_both_directions(self) -> None:
        """Requests are sent immediately, and responses are returned in order until the stream ends."""
        stream = self.open(self.channel(), require_leader=True)
        stream.send(WatchRequest())
        for number in range(3):
            self.calls[0].send(WatchResponse(watch_id=number).SerializeToString())
        stream.half_close()
        self.cluster.pump()
        self.assertEqual(self.received, [b""])
        self.assertEqual(self.calls[0].head.metadata["hasleader"], "true")
        self.assertEqual([self.successResultOf(self.next(stream)).watch_id for _ in range(3)], [0, 1, 2])
        self.failureResultOf(self.next(stream), StopAsyncIteration)

    def test_errors_come_after_the_responses(self) -> None:
        """Responses that arrived before an error can still be read."""
        stream = self.open(self.channel())
        self.calls[0].send(b"")
        self.calls[0].fail(RPCError(Code.ABORTED, "no"))
        self.cluster.pump()
        self.successResultOf(self.next(stream))
        for _ in range(2):
            self.assertCode(self.next(stream), Code.ABORTED)

    def test_cancel(self) -> None:
        """Cancelling a stream ends the call on the server, and the wait for the next response."""
        stream = self.open(self.channel())
        waiting = self.next(stream)
        stream.cancel()
        self.cluster.pump()
        self.assertCode(waiting, Code.CANCELLED)
        self.assertTrue(self.calls[0].done)

    def test_a_slow_reader_slows_the_server_down(self) -> None:
        """While the program does not read the responses, the server cannot send more."""
        stream = self.open(self.channel())
        big = WatchResponse(cancel_reason="x" * 100_000).SerializeToString()
        sizes = self._send(self.calls[0], big)
        sent = sum(1 for _ in sizes)
        self.assertLess(sent, 200)
        for _ in range(sent):
            self.successResultOf(self.next(stream))
        self.assertTrue(self.calls[0].writable)

    def _send(self, call: Call, message: bytes) -> Iterator[int]:
        while call.writable:
            call.send(message)
            self.cluster.pump()
            yield len(message)

    def test_response_that_is_no_message(self) -> None:
        """A response that cannot be decoded ends the stream."""
        stream = self.open(self.channel())
        self.calls[0].send(b"\xff")
        self.cluster.pump()
        self.assertCode(self.next(stream), Code.CANCELLED)

    def test_silent_server(self) -> None:
        """If the server does not answer pings, the connection is closed, and the stream fails."""
        channel = self.channel(1, 2)
        stream = self.open(channel)
        waiting = self.next(stream)
        self.cluster.advance(60.0)
        self.assertNoResult(waiting)
        self.cluster.silent.add(1)
        self.cluster.advance(17.0)
        self.assertCode(waiting, Code.UNAVAILABLE)
        self.open(channel)

    def test_abandon(self) -> None:
        """After a stream was abandoned, calls go to another server."""
        channel = self.channel(1, 2)
        self.open(channel).abandon()
        self.successResultOf(self.get(channel))
        self.assertEqual(self.cluster.accepted, [1, 2])
