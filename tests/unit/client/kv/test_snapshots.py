"""Snapshots end with their digest, which the client checks."""

import hashlib
from collections.abc import AsyncIterator
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.kv.snapshots import checked_chunks
from twistedkv.errors import Code, RPCError
from twistedkv.pb.rpc_pb2 import SnapshotRequest, SnapshotResponse


class _Download:
    """A call whose server sends these pieces."""

    def __init__(self, *pieces: bytes) -> None:
        self._pieces = pieces

    def send(self, request: SnapshotRequest) -> None: ...
    def half_close(self) -> None: ...

    async def __aiter__(self) -> AsyncIterator[SnapshotResponse]:
        for piece in self._pieces:
            yield SnapshotResponse(blob=piece)


async def read(*pieces: bytes) -> bytes:
    """Read a snapshot that arrives in these pieces."""
    return b"".join([each.blob async for each in checked_chunks(cast(Any, _Download(*pieces)))])


class DigestTests(SynchronousTestCase):
    def test_pieces(self) -> None:
        """The digest may be split between two pieces. One wrong byte anywhere is an error."""
        data = bytes(range(256))
        file = data + hashlib.sha256(data).digest()
        for size in (1, 31, 32, 33, len(file)):
            pieces = [file[start : start + size] for start in range(0, len(file), size)]
            self.assertEqual(self.successResultOf(Deferred.fromCoroutine(read(*pieces))), file)
            for damaged in (b"\xff" + file[1:], file[:-1], file[:-1] + bytes([file[-1] ^ 1])):
                pieces = [damaged[start : start + size] for start in range(0, len(damaged), size)]
                error = self.failureResultOf(Deferred.fromCoroutine(read(*pieces)), RPCError).value
                self.assertEqual(error.code, Code.DATA_LOSS)
