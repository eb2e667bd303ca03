"""The Watch service, also with a client that does not read."""

from google.protobuf.message import DecodeError
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.watchworld import WatchWorld
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services.watch import REQUESTS_PER_TURN, WatchService
from twistedkv.errors import Code, RPCError
from twistedkv.pb.rpc_pb2 import (
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from twistedkv.server.watch import hub, outbox
from twistedkv.server.watch.hub import WatchHub
from twistedkv.state.auth.store import AuthStore


class Member:
    def __init__(self, hub: WatchHub) -> None:
        self.hub = hub


class PausableCall(RecordedCall):
    paused = False

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False


class WatchServiceTests(SynchronousTestCase):
    """One call."""

    def setUp(self) -> None:
        self.world = WatchWorld()
        self.member = Member(self.world.hub)
        self.auth = AuthStore(self.world.store.record)
        (self.method,) = WatchService(self.member.hub, self.auth, lambda call: call.caller).methods()

    def call(self) -> PausableCall:
        call = PausableCall(self.method)
        call.run()
        return call

    def ask(self, call: PausableCall, request: WatchRequest) -> None:
        assert call.on_message is not None
        call.on_message(request.SerializeToString())

    def read(self, call: PausableCall) -> list[WatchResponse]:
        sent, call.sent = call.sent, []
        return [WatchResponse.FromString(message) for message in sent]

    def test_too_many_watches(self) -> None:
        """The watches of all streams count with their keys. A cancelled watch or a closed stream makes room."""
        self.patch(hub, "MAX_WATCH_BYTES", 25_000)
        create = WatchRequest(create_request=WatchCreateRequest(key=bytes(10_000)))
        first, second = self.call(), self.call()
        for call in (first, first, second):
            self.ask(call, create)
        self.ask(first, WatchRequest(cancel_request=WatchCancelRequest(watch_id=0)))
        self.ask(second, create)
        self.assertEqual([response.canceled for response in self.read(second)], [True, False])
        first.leave()
        second.leave()
        self.assertEqual(self.member.hub.watch_bytes, 0)

    def test_watches_follow_the_account(self) -> None:
        memory = self.member.hub.delivery.memory
        self.patch(memory, "admits", lambda part, size_bytes: self.member.hub.watch_bytes + size_bytes < 25_000)
        call = self.call()
        for _ in range(3):
            self.ask(call, WatchRequest(create_request=WatchCreateRequest(key=bytes(10_000))))
        self.assertEqual([response.canceled for response in self.read(call)], [False, False, True])

    def test_many_requests_take_several_turns(self) -> None:
        call = self.call()
        for _ in range(REQUESTS_PER_TURN):
            self.assertFalse(call.paused)
            self.ask(call, WatchRequest(cancel_request=WatchCancelRequest(watch_id=7)))
        self.assertTrue(call.paused)
        self.member.hub.reactor.advance(0)
        self.assertFalse(call.paused)

    def test_requests_reach_the_stream(self) -> None:
        """Create, progress and cancel requests work; an empty request is ignored."""
        call = self.call()
        self.ask(call, WatchRequest(create_request=WatchCreateRequest(key=b"k")))
        self.ask(call, WatchRequest())
        self.ask(call, WatchRequest(progress_request=WatchProgressRequest()))
        self.ask(call, WatchRequest(cancel_request=WatchCancelRequest(watch_id=0)))
        created, progress, canceled = self.read(call)
        self.assertEqual((created.created, progress.watch_id, canceled.canceled), (True, -1, True))

    def test_a_half_closed_call_goes_on(self) -> None:
        """After a half-close events are still sent, which the JSON gateway needs."""
        call = self.call()
        self.ask(call, WatchRequest(create_request=WatchCreateRequest(key=b"k")))
        if call.on_half_close is not None:
            call.on_half_close()
        self.world.write((b"k", b"1"))
        self.assertEqual(len(self.read(call)), 2)
        self.assertFalse(call.done)

    def test_a_lost_client_is_forgotten(self) -> None:
        """Cancelling the call removes its watches."""
        call = self.call()
        self.ask(call, WatchRequest(create_request=WatchCreateRequest(key=b"k")))
        self.assertEqual((self.world.hub.streams, self.world.hub.watchers), (1, 1))
        assert call.on_cancel is not None
        call.on_cancel()
        self.assertEqual((self.world.hub.streams, self.world.hub.watchers), (0, 0))

    def test_a_revision_that_no_message_can_hold_ends_the_call(self) -> None:
        """A revision too large for a message ends the call, instead of being left out or stopping the member."""
        self.patch(outbox, "MAX_RESPONSE_BYTES", 100_000)
        call = self.call()
        for _ in range(2):
            self.ask(call, WatchRequest(create_request=WatchCreateRequest(key=b"k")))
        self.world.write((b"k", bytes(100_000)))
        self.world.settle()
        assert isinstance(call.error, RPCError)
        self.assertEqual((call.error.code, len(call.sent), self.world.hub.watchers), (Code.RESOURCE_EXHAUSTED, 2, 0))

    def test_a_request_that_is_no_message_ends_the_call(self) -> None:
        """A malformed request ends the call and removes its watches."""
        call = self.call()
        self.ask(call, WatchRequest(create_request=WatchCreateRequest(key=b"k")))
        assert call.on_message is not None
        self.assertRaises(DecodeError, call.on_message, b"\xff\xff\xff")
        self.assertEqual((self.world.hub.streams, self.world.hub.watchers), (0, 0))

    def test_who_does_not_read_cannot_ask(self) -> None:
        """Requests are not handled while responses are unread."""
        call = self.call()
        call.room = False
        self.ask(call, WatchRequest(create_request=WatchCreateRequest(key=b"k")))
        self.assertTrue(call.paused)
        self.world.write((b"k", b"1"))
        self.assertEqual(len(self.read(call)), 1)
        call.room = True
        assert call.on_writable is not None
        call.on_writable()
        self.world.settle()
        self.assertFalse(call.paused)
        self.assertEqual([len(response.events) for response in self.read(call)], [1])
