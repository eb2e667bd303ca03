"""Snapshots of a server's data, in the format of etcd's database file."""

import hashlib
from collections.abc import AsyncIterator
from typing import Final

from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.diagnosis_pb2 import InspectRequest

_DIGEST_BYTES: Final = 32  # The length of the SHA-256 digest at the end of each snapshot.
_NEEDS_KEY: Final = (
    "the member encrypts its data, so a snapshot needs the key: run `tkv snapshot save --encryption-key-file=KEYS "
    "FILE`; an empty --encryption-key-file= saves it in plaintext"
)


async def check_unencrypted(server_channel: Channel) -> None:
    """Raise a KVError if the server encrypts its data, because it sends snapshots in plaintext."""
    try:
        member = await server_channel.unary(methods.INSPECT, InspectRequest(skips_links=True))
    except KVError as error:
        if error.code is not Code.UNIMPLEMENTED:  # etcd has neither this method nor encryption.
            raise
    else:
        if member.key:
            raise RPCError(Code.FAILED_PRECONDITION, _NEEDS_KEY)


async def checked_chunks(
    stream: StreamingCall[pb.SnapshotRequest, pb.SnapshotResponse],
) -> AsyncIterator[pb.SnapshotResponse]:
    """Request a snapshot, yield the responses, and verify its digest at the end.

    Raises:
        KVError: the server has stopped sending, or what it has sent is corrupt.
    """
    stream.send(pb.SnapshotRequest())
    stream.half_close()
    digest, end = hashlib.sha256(), b""
    async for response in stream:
        end += response.blob
        digest.update(end[:-_DIGEST_BYTES])
        end = end[-_DIGEST_BYTES:]
        yield response
    if digest.digest() != end:
        raise RPCError(Code.DATA_LOSS, f"the snapshot was damaged in transit: its SHA-256 is not {end.hex()}")
