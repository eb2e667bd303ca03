"""The two streams between members: recordings from etcd, random splits, and malformed data."""

import struct

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.unit.protocols.peerdata import ETCD, OURS, cut, messages, numbers, recorded
from twistedkv.protocols.http1.bodies import InvalidDataError
from twistedkv.protocols.peer.msgappv2 import AppendDecoder, AppendEncoder, MessageDecoder, MessageEncoder
from twistedkv.raft.messages import Entry, Message, MessageType
from twistedkv.raft.wire import encode_message

sizes = st.lists(st.integers(0, 40), max_size=30)


def number(value: int) -> bytes:
    return struct.pack(">Q", value)


class RecordedTests(SynchronousTestCase):
    """Recorded from etcd 3.5.1."""

    def test_appends_of_etcd(self) -> None:
        """etcd's append stream is decoded, and our encoder writes the same bytes."""
        stream = recorded("msgapp")
        got = list(AppendDecoder(OURS, ETCD).feed(stream))
        self.assertEqual(
            {(message.type, message.to, message.sender) for message in got}, {(MessageType.APPEND, OURS, ETCD)}
        )
        self.assertEqual(got[-1].commit, 12)
        indexes = [entry.index for message in got[1:] for entry in message.entries]
        self.assertEqual(indexes, list(range(1, 13)))
        encoder = AppendEncoder()
        self.assertEqual(b"".join(map(encoder.encode, got)), stream)

    def test_messages_of_etcd(self) -> None:
        """The same for the message stream."""
        stream = recorded("message")
        got = list(MessageDecoder().feed(stream))
        kinds = {message.type for message in got}
        self.assertLessEqual({MessageType.HEARTBEAT, MessageType.TIMEOUT_NOW, MessageType.READ_INDEX_RESPONSE}, kinds)
        encoder = MessageEncoder()
        self.assertEqual(b"".join(map(encoder.encode, got)), stream)

    def test_streams_can_be_split_anywhere(self) -> None:
        """Both streams can be decoded byte by byte."""
        for decoder, name in ((AppendDecoder(OURS, ETCD), "msgapp"), (MessageDecoder(), "message")):
            stream = recorded(name)
            whole = AppendDecoder(OURS, ETCD) if name == "msgapp" else MessageDecoder()
            got = [message for byte in stream for message in decoder.feed(bytes((byte,)))]
            self.assertEqual(got, list(whole.feed(stream)))


@st.composite
def appends(draw: st.DrawFn) -> list[Message]:
    """Appends, most of which directly follow the previous one."""
    batch: list[Message] = []
    index, term = draw(st.integers(0, 300)), draw(st.integers(1, 200))
    for _ in range(draw(st.integers(1, 6))):
        if draw(st.booleans()) and draw(st.booleans()):
            index, term = draw(numbers), draw(numbers)
        contents = draw(st.lists(st.binary(max_size=50), max_size=3))
        found = [Entry(term, (index + each + 1) % (1 << 64), data) for each, data in enumerate(contents)]
        batch.append(Message(MessageType.APPEND, OURS, ETCD, term, term, index, found or (), draw(numbers)))
        index = found[-1].index if found else index
    return batch


class AppendStreamTests(SynchronousTestCase):
    @settings(max_examples=50)
    @given(appends(), sizes)
    def test_what_is_written_is_read(self, batch: list[Message], where: list[int]) -> None:
        """Any appends can be decoded again, however the data is split, and with heartbeats between them."""
        encoder, decoder = AppendEncoder(), AppendDecoder(OURS, ETCD)
        stream = b"".join(encoder.encode(message) + encoder.alive for message in batch)
        self.assertEqual([message for piece in cut(stream, where) for message in decoder.feed(piece)], batch)

    def test_consecutive_appends(self) -> None:
        """Only the first append of a connection or term is sent in full; later ones have only the new entries."""
        encoder = AppendEncoder()
        kinds = []
        for term, log_term, index in ((2, 2, 0), (2, 2, 1), (3, 2, 2), (3, 3, 3), (3, 3, 9)):
            entry = Entry(term, index + 1, b"x")
            kinds.append(encoder.encode(Message(MessageType.APPEND, OURS, ETCD, term, log_term, index, [entry]))[0])
        self.assertEqual(kinds, [2, 1, 2, 1, 2])

    def test_encoding_other_messages(self) -> None:
        """Encoding another message than an append or a proposal raises ValueError."""
        self.assertRaises(ValueError, AppendEncoder().encode, Message(MessageType.HEARTBEAT, 1))

    def test_garbage_is_refused(self) -> None:
        """Unknown frames, other messages and lengths beyond the bounds end the stream before anything is kept."""
        heartbeat = encode_message(Message(MessageType.HEARTBEAT, OURS, ETCD))
        for stream in (
            b"\x03",
            b"GET / HTTP/1.1",
            b"\x02" + number(1 << 62),
            b"\x02" + number(1001),
            b"\x02" + number(len(heartbeat)) + heartbeat,
            b"\x02" + number(2) + b"\xff\xff",
            b"\x02" + number(2) + b"\x08\x63",
            b"\x01" + number(1 << 40),
            b"\x01" + number(1) + number(1001),
            b"\x01" + number(2) + number(600) + bytes.fromhex("22d504") + b"x" * 597 + number(600),
            b"\x01" + number(1) + number(2) + b"\xff\xff",
            b"\x01" + number(1) + number(2) + b"\x08\x07" + number(0),
        ):
            decoder = AppendDecoder(OURS, ETCD, limit_bytes=1000)
            self.assertRaises(InvalidDataError, lambda d=decoder, s=stream: list(d.feed(s)))

    @settings(max_examples=50)
    @given(st.binary(max_size=80), sizes)
    def test_any_bytes_are_a_stream_or_refused(self, data: bytes, where: list[int]) -> None:
        """Random bytes raise nothing but InvalidDataError."""
        decoder = AppendDecoder(OURS, ETCD)
        try:
            for piece in cut(data, where):
                list(decoder.feed(piece))
        except InvalidDataError:
            return


class MessageStreamTests(SynchronousTestCase):
    @settings(max_examples=50)
    @given(st.lists(messages(), max_size=4), sizes)
    def test_what_is_written_is_read(self, batch: list[Message], where: list[int]) -> None:
        """Any messages can be decoded again, however the data is split, and with heartbeats between them."""
        encoder, decoder = MessageEncoder(), MessageDecoder()
        batch = [message for message in batch if message.sender or message.to]
        stream = b"".join(encoder.encode(message) + encoder.alive for message in batch)
        self.assertEqual([message for piece in cut(stream, where) for message in decoder.feed(piece)], batch)

    def test_unknown_types_are_ignored(self) -> None:
        """A message of an unknown type is ignored, and the stream continues."""
        wanted = Message(MessageType.VOTE, 1, 2)
        stream = number(2) + b"\x08\x0b" + number(2) + b"\x08\x63" + MessageEncoder().encode(wanted)
        self.assertEqual([message.type for message in MessageDecoder().feed(stream)], [MessageType.VOTE])

    def test_garbage_is_refused(self) -> None:
        """Lengths beyond the bounds and bytes that are no message end the stream."""
        for stream in (number(1001), b"GET / HTTP/1.1\r\n", number(2) + b"\xff\xff"):
            self.assertRaises(InvalidDataError, lambda s=stream: list(MessageDecoder(1000).feed(s)))

    def test_long_message_in_many_pieces(self) -> None:
        """Receiving a long message in small pieces is not slower."""
        message = Message(MessageType.APPEND, 1, 2, 3, 3, 0, [Entry(3, 1, bytes(4 << 20))])
        stream = MessageEncoder().encode(message)
        decoder = MessageDecoder()
        pieces = [stream[start : start + 4096] for start in range(0, len(stream), 4096)]
        self.assertEqual([found for piece in pieces for found in decoder.feed(piece)], [message])
