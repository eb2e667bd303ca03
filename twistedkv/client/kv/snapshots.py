"""Snapshots of a server's data, in the format of etcd's database file."""

import hashlib
from collections.abc import AsyncIterator
from typing import Final

from twistedkv.client.transport.stream import StreamingCall
from twistedkv.errors import Code, RPCError
from twistedkv.pb import rpc_pb2 as pb

_DIGEST_BYTES: Final = 32  # The length of the SHA-256 digest at the end of each snapshot.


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
