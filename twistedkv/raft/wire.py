"""Encoding and decoding of Raft messages in raftpb's format, which members of etcd use.

Messages are encoded exactly as by etcd 3.5: zero scalars and empty snapshots are included (gogoproto's ``nullable =
false``). The encoder is written by hand because every entry passes through it once per follower. Decoding also accepts
messages without these fields, as sent by etcd 3.6, and with unknown fields; the generated parser is faster for that.
Source of the format: protobuf's encoding guide; of the fields: ``pb/raft.proto``.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from google.protobuf.message import DecodeError as ProtobufDecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedkv.pb import raft_pb2
from twistedkv.pb.encode import varint, varint_of_id
from twistedkv.raft.messages import ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMeta

_TYPES: Final = {int(kind): kind for kind in MessageType}
_ENTRY_TYPES: Final = {int(kind): kind for kind in EntryType}

# snapshot { metadata { conf_state { auto_leave: false } index: 0 term: 0 } }
_NO_SNAPSHOT: Final = bytes.fromhex("4a0a12080a02280010001800")

_parse_message = raft_pb2.Message.FromString
_parse_entry = raft_pb2.Entry.FromString
_number = lru_cache(8192)(varint)  # The results are cached, because IDs, terms and lengths repeat.


class DecodeError(ValueError):
    """The bytes are not a valid Raft message."""


class UnknownTypeError(DecodeError):
    """A valid message, but of a type that members do not send to each other."""


# --- encoding ----------------------------------------------------------------------------------------


class EntryEncoder:
    """Encodes entries and caches the last batch, because a leader sends the same one to every follower."""

    def __init__(self) -> None:
        self._batch: Sequence[Entry] = ()
        self._encoded: list[bytes] = []

    def encode(self, entries: Sequence[Entry]) -> list[bytes]:
        """Encode each entry as a raftpb.Entry. Do not change the returned list, which is cached."""
        batch = self._batch
        # If the first and last entries are the same objects, so are all between them (Raft §5.3, log matching).
        if len(batch) == len(entries) and entries and batch[0] is entries[0] and batch[-1] is entries[-1]:
            return self._encoded
        self._batch, self._encoded = entries, _encode_entries(entries)
        return self._encoded


def _encode_entries(entries: Sequence[Entry]) -> list[bytes]:
    encoded: list[bytes] = []
    for term, index, data, kind in entries:
        head = b"\x08%b\x10%b\x18%b" % (varint(kind), _number(term), varint_of_id(index))
        encoded.append(b"%b\x22%b%b" % (head, _number(len(data)), data) if data else head)
    return encoded


def encode_message(message: Message, encoder: EntryEncoder | None = None) -> bytes:
    """Encode a raftpb.Message. The ``encoder`` caches entries that are sent to several members."""
    number = _number
    parts = [_head(message.type, message.to, message.sender, message.term, message.log_term), number(message.index)]
    if message.entries:
        entries = message.entries
        for entry in _encode_entries(entries) if encoder is None else encoder.encode(entries):
            parts += (b"\x3a", number(len(entry)), entry)
    parts += (b"\x40", number(message.commit))
    if message.snapshot is None:
        parts.append(_NO_SNAPSHOT)
    else:
        snapshot = _encode_snapshot(message.snapshot)
        parts += (b"\x4a", varint(len(snapshot)), snapshot)
    parts += (b"\x50\x01\x58" if message.reject else b"\x50\x00\x58", number(message.reject_hint))
    if message.context:
        parts += (b"\x62", number(len(message.context)), message.context)
    return b"".join(parts)


@lru_cache(256)
def _head(kind: MessageType, to: int, sender: int, term: int, log_term: int) -> bytes:
    """The fields that rarely change, and the tag of the index."""
    return b"\x08%b\x10%b\x18%b\x20%b\x28%b\x30" % tuple(map(varint, (kind, to, sender, term, log_term)))


def _encode_snapshot(snapshot: Snapshot) -> bytes:
    index, term, conf_state = snapshot.meta
    metadata = raft_pb2.SnapshotMetadata(conf_state=conf_state._asdict(), index=index, term=term)
    return raft_pb2.Snapshot(metadata=metadata, data=snapshot.data or None).SerializeToString(deterministic=True)


# --- decoding ----------------------------------------------------------------------------------------


def decode_message(data: bytes) -> Message:
    """Decode a raftpb.Message.

    Raises:
        UnknownTypeError: members do not send messages of this type.
        DecodeError: the message is incomplete or malformed.
    """
    try:
        decoded = _parse_message(data)
    except ProtobufDecodeError as error:
        raise DecodeError(f"invalid Raft message: {error}") from error
    kind = _TYPES.get(decoded.type)  # A missing or unknown type is parsed as 0, which members do not send.
    if kind is None:
        raise UnknownTypeError(f"unexpected message type {decoded.type}, or an unknown one")
    entries = decoded.entries
    return Message(
        kind,
        decoded.to,
        getattr(decoded, "from"),
        decoded.term,
        decoded.logTerm,
        decoded.index,
        [_entry(entry) for entry in entries] if entries else (),
        decoded.commit,
        _snapshot(decoded.snapshot) if kind is MessageType.SNAPSHOT else None,
        decoded.reject,
        decoded.rejectHint,
        decoded.context,
    )


def decode_entry(data: bytes) -> Entry:
    """Decode a raftpb.Entry."""
    try:
        return _entry(_parse_entry(data))
    except ProtobufDecodeError as error:
        raise DecodeError(f"invalid Raft entry: {error}") from error


def _entry(decoded: raft_pb2.Entry) -> Entry:
    kind = decoded.Type
    if kind:
        return Entry(decoded.Term, decoded.Index, decoded.Data, EntryType(kind))
    if not decoded.HasField("Type"):
        # The parser stores an unknown type separately. Applying such an entry as a normal one would do damage.
        unknown = UnknownFieldSet(decoded)
        if any(unknown[at].field_number == raft_pb2.Entry.TYPE_FIELD_NUMBER for at in range(len(unknown))):
            raise DecodeError(f"entry {decoded.Index} has an unknown type")
    return Entry(decoded.Term, decoded.Index, decoded.Data)


def _snapshot(decoded: raft_pb2.Snapshot) -> Snapshot:
    state = decoded.metadata.conf_state
    groups = (state.voters, state.learners, state.voters_outgoing, state.learners_next)
    voters, learners, voters_outgoing, learners_next = map(tuple, groups)
    conf_state = ConfState(voters, learners, voters_outgoing, learners_next, state.auto_leave)
    return Snapshot(SnapshotMeta(decoded.metadata.index, decoded.metadata.term, conf_state), decoded.data)
