"""Maintenance.Snapshot: sends the state as a file, no faster than the client reads it.

Source: etcd ``server/etcdserver/api/v3rpc/maintenance.go``, Snapshot.
"""

import hashlib
from math import inf
from pathlib import Path
from typing import Final

from twisted.logger import Logger

from twistedkv.errors import Code, RPCError
from twistedkv.pb.rpc_pb2 import SnapshotResponse
from twistedkv.protocols.rpc import Call
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.etcdfiles.writer import StateCopy, copy_state
from twistedkv.server.persistence.database import MemberState
from twistedkv.server.replies import until_writable
from twistedkv.storage.backend import Backend

BLOB_BYTES: Final = 32 * 1024
READ_BYTES: Final = 32 * BLOB_BYTES  # Each call on the storage thread reads this much.
MAX_DOWNLOADS: Final = 8  # Concurrent downloads are limited, because each has a temporary file as large as the state.
# A download is stalled if its client takes nothing for this long. The buffers between the two hide up to a few MB of
# progress, so a slow client also seems to pause.
STALLED_S: Final = 60.0

_log = Logger()


class SnapshotStreams:
    """Sends snapshots to at most :data:`MAX_DOWNLOADS` clients at a time. A stalled download yields to a new one.

    Args:
        directory: for the temporary copies.
    """

    def __init__(self, state: MemberState, reads: ReadIndexQueue, directory: Path) -> None:
        self._state = state
        self._reads = reads
        self._directory = directory
        self._now_s = state.database.clock.seconds
        self._downloads: dict[Call, float] = {}  # Since when each waits for its client; ``inf`` if it does not.

    async def send(self, call: Call) -> None:
        """Send a copy of the state with all acknowledged writes, and then its SHA-256. Stops if the call is cancelled.

        Raises:
            RPCError: there are too many downloads, or the copy cannot be written to disk.
            KVError, BackendError: see :func:`~twistedkv.server.etcdfiles.writer.copy_state`.
        """

        def stop_waiting() -> None:
            if call.on_writable is not None:
                call.on_writable()

        if len(self._downloads) >= MAX_DOWNLOADS:
            self._end_stalled()
        call.on_cancel = stop_waiting
        self._downloads[call] = inf
        try:
            if not await self._reads.catch_up():
                _log.warn(
                    "sending a snapshot that may lack acknowledged writes, because a linearizable read has failed"
                )
            if (copy := await self._copy(call)) is not None:
                try:
                    await self._send(call, copy)
                finally:
                    copy.discard(self._state.database)
        finally:
            self._downloads.pop(call, None)

    def _end_stalled(self) -> None:
        """End the download that has been stalled the longest, or raise RPCError."""
        call = min(self._downloads, key=self._downloads.__getitem__)
        if self._now_s() - self._downloads[call] < STALLED_S:
            raise RPCError(Code.RESOURCE_EXHAUSTED, f"twistedkv: {MAX_DOWNLOADS} snapshots are being sent; try later")
        del self._downloads[call]
        call.peer.report("unread_responses", "ended a snapshot download", "the client does not read")
        call.abandon()

    async def _copy(self, call: Call) -> StateCopy | None:
        try:
            return await copy_state(self._state, self._directory, lambda: not call.done)
        except OSError as error:
            _log.error("cannot make a snapshot in {directory}: {error}", directory=str(self._directory), error=error)
            raise RPCError(Code.INTERNAL, f"etcdserver: cannot make a snapshot: {error.strerror}") from error

    async def _send(self, call: Call, copy: StateCopy) -> None:
        digest = hashlib.sha256()
        version = self._state.applier.cluster_version

        def read(_: Backend) -> bytes:
            data = copy.read(READ_BYTES)
            digest.update(data)
            return data

        remaining = copy.size_bytes
        while remaining and not call.done:
            data = memoryview(await self._state.database.run(read))
            for start in range(0, len(data), BLOB_BYTES):
                self._downloads[call] = self._now_s()
                await until_writable(call)
                if call.done:
                    return
                self._downloads[call] = inf
                blob = bytes(data[start : start + BLOB_BYTES])
                remaining -= len(blob)
                call.send(SnapshotResponse(remaining_bytes=remaining, blob=blob, version=version).SerializeToString())
        call.send(SnapshotResponse(blob=digest.digest(), version=version).SerializeToString())
