"""WebSockets of the gateway, with wsproto as the client."""

from collections.abc import Iterator

from twisted.trial.unittest import SynchronousTestCase
from wsproto.frame_protocol import CloseReason, Frame, FrameProtocol, Opcode

from tests.support.protocols.httpfakes import Wire, parse, request
from twistedkv.pb import rpc_pb2

OFFER = (
    "Connection: keep-alive, Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
)
CREATE = '{"create_request":{"key":"Zm9v"}}'


class WebSocketTests(SynchronousTestCase):
    """One connection for each test."""

    def open(self, path: str = "/v3/watch", *fields: str) -> bytes:
        """Send the handshake; returns the head of the response."""
        self.wire = Wire()
        self.frames = FrameProtocol(client=True, extensions=[])
        head, _, rest = self.wire.send(request(path, b"", "GET", *OFFER, *fields)).partition(b"\r\n\r\n")
        self.assertEqual(rest, b"")
        return head

    def received(self, data: bytes) -> list[Frame]:
        """The frames in the data that the server has sent."""
        self.frames.receive_bytes(data)
        return list(self.frames.received_frames())

    def say(self, *texts: str) -> list[Frame]:
        """Send messages in one read; returns the frames of the response."""
        return self.received(self.wire.send(b"".join(bytes(self.frames.send_data(text)) for text in texts)))

    def test_handshake(self) -> None:
        """The response matches the example of RFC 6455 §1.3."""
        self.assertEqual(
            self.open().split(b"\r\n"),
            [
                b"HTTP/1.1 101 Switching Protocols",
                b"Upgrade: websocket",
                b"Connection: Upgrade",
                b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=",
            ],
        )

    def test_messages(self) -> None:
        """Each message is a JSON object; a request may be split into several messages."""
        self.open()
        self.assertEqual(self.say(CREATE, "{}"), [])
        (call,) = self.wire.member.calls
        self.assertEqual(len(self.wire.member.received), 2)
        self.say('{"create_request":')
        self.assertEqual(len(self.wire.member.received), 2)
        self.say('{"key":"Zm9v"}}')
        self.assertEqual(self.wire.member.received[0], self.wire.member.received[2])
        for number in (1, 2):
            call.send(rpc_pb2.WatchResponse(watch_id=number).SerializeToString())
        frames = self.received(self.wire.taken())
        self.assertEqual(
            [(frame.opcode, frame.payload) for frame in frames],
            [(Opcode.TEXT, '{"result":{"watch_id":"1"}}'), (Opcode.TEXT, '{"result":{"watch_id":"2"}}')],
        )

    def test_message_behind_the_handshake(self) -> None:
        """A message that arrives together with the handshake is received, also if both wait for an earlier response."""
        message = bytes(FrameProtocol(client=True, extensions=[]).send_data(CREATE))
        for earlier in (b"", request("/v3/kv/range", b'{"key":"Zm9v"}')):
            wire = Wire()
            wire.send(earlier + request("/v3/watch", b"", "GET", *OFFER) + message)
            if earlier:
                self.assertEqual(wire.member.received, [])
                wire.member.calls[0].reply(b"")
                wire.taken()
            self.assertEqual(len(wire.member.received), 1)

    def test_end_of_the_call(self) -> None:
        """The connection closes without a close frame when the call ends, as in etcd."""
        self.open()
        self.say(CREATE)
        self.wire.member.calls[0].finish()
        self.assertEqual((self.wire.taken(), self.wire.transport.disconnecting), (b"", True))

    def test_disconnecting_cancels_the_call(self) -> None:
        """A close frame, an invalid frame and a lost connection all cancel the call."""
        for goodbye, code in (
            (bytes(FrameProtocol(client=True, extensions=[]).close(CloseReason.GOING_AWAY)), CloseReason.GOING_AWAY),
            (b"\x81\x02hi", CloseReason.PROTOCOL_ERROR),  # which is not masked
            (b"", None),
        ):
            self.open()
            self.say(CREATE)
            if code is None:
                self.wire.lose()
            else:
                (frame,) = self.received(self.wire.send(goodbye))
                self.assertEqual((frame.opcode, frame.payload[0]), (Opcode.CLOSE, code))
                self.assertTrue(self.wire.transport.disconnecting)
            self.assertEqual(self.wire.member.cancelled, self.wire.member.calls)
            self.assertEqual(self.wire.clock.getDelayedCalls(), [])

    def test_pings_are_answered(self) -> None:
        """Pings are answered before and after the first request."""
        self.open()
        (frame,) = self.received(self.wire.send(bytes(self.frames.ping(b"hi"))))
        self.assertEqual((frame.opcode, frame.payload), (Opcode.PONG, b"hi"))

    def test_pings_of_a_client_that_does_not_read(self) -> None:
        """Only the last one is answered, when the client reads again."""
        self.open()
        self.wire.protocol.pauseProducing()
        self.wire.send(b"".join(bytes(self.frames.ping(b"%d" % number)) for number in range(100)))
        self.wire.protocol.resumeProducing()
        self.assertEqual([frame.payload for frame in self.received(self.wire.taken())], [b"99"])

    def test_incomplete_message_is_counted(self) -> None:
        """The port limits the incomplete requests of all its connections."""
        self.open()
        self.wire.send(bytes(self.frames.send_data(" " * 500, fin=False)))
        self.assertEqual(self.wire.protocol.request_bytes, 500)

    def test_invalid_first_request(self) -> None:
        """An invalid first request gets etcd's error as the last message."""
        self.open()
        (frame,) = self.say("nox")
        self.assertIn('"code":2,"message":"line 1, column 1: ', str(frame.payload))
        self.assertTrue(self.wire.transport.disconnecting)

    def test_other_methods(self) -> None:
        """Methods without a stream of requests send nothing; unknown paths get an error."""
        self.open("/v3/kv/put")
        self.assertEqual((self.say('{"key":"Zm9v"}'), self.wire.member.calls), ([], []))
        self.open("/v3/nope")
        (frame,) = self.say(CREATE)
        self.assertEqual(
            (frame.payload, self.wire.transport.disconnecting),
            ('{"error":"Not Found","code":5,"message":"Not Found"}', True),
        )

    def test_tokens(self) -> None:
        """The token may be in the sub-protocol or in a cookie."""
        for field, answered in (("Sec-WebSocket-Protocol: Bearer, abc", True), ("Cookie: a=b; token=abc", False)):
            head = self.open("/v3/watch", field, "Grpc-Metadata-X: y")
            self.assertEqual(b"\r\nSec-WebSocket-Protocol: Bearer" in head, answered)
            self.say(CREATE)
            self.assertEqual(self.wire.member.calls[0].head.metadata, {"authorization": "Bearer abc"})
            self.assertEqual(self.wire.member.calls[0].head.credentials, "Bearer abc")

    def test_back_pressure(self) -> None:
        """The stream is notified when the client reads again."""
        self.open()
        self.say(CREATE)
        (call,) = self.wire.member.calls
        room: list[bool] = []
        call.on_writable = lambda: room.append(call.writable)
        self.wire.transport.producer.pauseProducing()
        self.assertFalse(call.writable)
        self.wire.transport.producer.resumeProducing()
        self.assertEqual(room, [True])

    def test_too_many_pieces(self) -> None:
        """The number of messages for one request is limited."""
        self.open()
        self.say(CREATE, '"', *["x"] * 100, '"', CREATE)
        self.assertEqual((len(self.wire.member.received), len(self.wire.member.half_closed)), (1, 1))

    def test_request_too_long(self) -> None:
        """The size of an incomplete request is limited."""
        self.open()
        self.say(CREATE)
        frames: Iterator[Frame] = iter(self.say('"' + "x" * self.wire.gateway.max_body_bytes))
        self.assertEqual(next(frames).payload, (CloseReason.MESSAGE_TOO_BIG, ""))
        self.assertEqual(self.wire.member.cancelled, self.wire.member.calls)

    def test_invalid_handshakes(self) -> None:
        """Invalid handshakes are refused. Outside of the gateway, the upgrade is ignored."""
        for method, fields, status in (("POST", OFFER, 405), ("GET", OFFER[:3], 400), ("GET", OFFER[:2], 400)):
            found = parse(Wire().send(request("/v3/watch", b"", method, *fields)))
            self.assertEqual((found[0], found[1]["sec-websocket-version"]), (status, "13"))
        self.assertEqual(parse(Wire().send(request("/version", b"", "GET", *OFFER)))[0], 200)
