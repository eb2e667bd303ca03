"""Processes what other members post: single messages, and snapshots, which arrive in pieces."""

import struct
from typing import Final

from twisted.internet.defer import CancelledError
from twisted.logger import Logger

from twistedkv.protocols.http import JSON, NO_FIELDS, CompleteResponse, error_text
from twistedkv.protocols.peer.context import PeerContext
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.uploads import BodyReader
from twistedkv.raft.messages import Message, MessageType
from twistedkv.raft.wire import DecodeError, UnknownTypeError, decode_message

# The message of a snapshot contains all keys of the v2 API. The database that follows it has no limit. Source: etcd 3.5
# rafthttp/http.go, snapshotLimitByte.
MAX_SNAPSHOT_MESSAGE_BYTES: Final = 1024 * 1024 * 1024

_LENGTH = struct.Struct(">Q")
_DONE: Final = CompleteResponse(204, NO_FIELDS, b"")

_log = Logger()


def process_message(context: PeerContext, body: bytes, peer: CallPeer) -> CompleteResponse:
    """Pass an encoded message to Raft. Returns the response for its sender."""
    try:
        message = decode_message(body)
    except UnknownTypeError as problem:  # etcd ignores unknown types, too (raft/node.go, Step).
        _log.warn("ignored a message from {peer}: {problem}", peer=peer.host, problem=problem)
        return _DONE
    except DecodeError as problem:
        _log.warn("invalid message from {peer}: {problem}", peer=peer.host, problem=problem)
        return error_text(400, "error unmarshalling raft message")
    context.observer.received_bytes(context.label_of(message.sender), len(body))
    refusal = _refusal_of(context, message, peer)
    if refusal is not None:
        return refusal
    if message.type is MessageType.SNAPSHOT:  # Snapshots must be sent to their own path.
        return error_text(500, "error processing raft message")
    if message.type is MessageType.APPEND:
        context.observer.appends_received(context.label_of(message.sender), len(body), 1)
    context.receiver.received(message)
    return _DONE


def _refusal_of(context: PeerContext, message: Message, peer: CallPeer) -> CompleteResponse | None:
    """The error response for a message that we must not process; ``None`` if we may."""
    if context.receiver.is_removed(message.sender):
        reason = b"cannot process message from removed member"
    elif message.to != context.identity.member_id:
        reason = b"cannot process message to mismatch member"
    else:
        return None
    _log.warn(
        "refused {peer}'s message from {sender:x} to {to:x}: {reason}",
        peer=peer.host,
        sender=message.sender,
        to=message.to,
        reason=reason.decode("ascii"),
    )
    context.observer.receive_failed(context.label_of(message.sender))
    return CompleteResponse(403, JSON, b'{"message":"%b"}' % reason)


async def receive_snapshot(
    context: PeerContext, body: BodyReader, peer: CallPeer, crc32c: int | None
) -> CompleteResponse:
    """Receive a snapshot: first its message, then the database, which is passed to the member's sink.

    Args:
        crc32c: the checksum of the database; None if the sender did not give it.

    Returns:
        The response for the sender. If it comes before the end of ``body``, the rest is not needed.
    """
    try:
        message, part = await _read_message(body)
    except DecodeError as problem:
        _log.warn("invalid snapshot from {peer}: {problem}", peer=peer.host, problem=problem)
        return error_text(400, str(problem))
    refusal = _refusal_of(context, message, peer)
    if refusal is not None:
        return refusal
    sender, observer = message.sender, context.observer
    label = context.label_of(sender)
    _log.info("receiving a snapshot from {sender:x}", sender=sender)
    sink = context.receiver.snapshot_begin(message, crc32c)
    observer.snapshot_receiving(label)
    try:
        while part := part or await body.read():
            writing = sink.write(part)
            if writing is not None:
                await writing
            observer.received_bytes(label, len(part))
            part = b""
        await sink.finish()
    except Exception as error:
        sink.abort()
        observer.snapshot_received(label, False)
        if isinstance(error, CancelledError):
            _log.warn("lost the connection while receiving a snapshot from {sender:x}", sender=sender)
            raise
        _log.error("cannot save a snapshot: {reason}", reason=error)
        return error_text(500, f"failed to save KV snapshot ({error})")
    observer.snapshot_received(label, True)
    return _DONE


async def _read_message(body: BodyReader) -> tuple[Message, bytes]:
    """Read the message at the beginning of a snapshot. Returns it, and the data that was read after it.

    Raises:
        DecodeError: the message is malformed. The error has etcd's text.
    """
    received = await body.read_at_least(_LENGTH.size)
    if len(received) < _LENGTH.size:
        raise DecodeError(f"failed to decode raft message ({'unexpected EOF' if received else 'EOF'})")
    (length,) = _LENGTH.unpack_from(received)
    if length > MAX_SNAPSHOT_MESSAGE_BYTES:
        raise DecodeError("failed to decode raft message (rafthttp: error limit exceeded)")
    end = _LENGTH.size + length
    received += await body.read_at_least(end - len(received))
    try:
        message = decode_message(received[_LENGTH.size : end])
    except UnknownTypeError:
        raise DecodeError("wrong raft message type") from None
    except DecodeError:
        raise DecodeError("failed to decode raft message (unexpected EOF)") from None
    if message.type is not MessageType.SNAPSHOT:
        raise DecodeError("wrong raft message type")
    return message, received[end:]
