"""Maintenance.Snapshot: sends the state as a file, no faster than the client reads it.

Source: etcd ``server/etcdserver/api/v3rpc/maintenance.go``, Snapshot.
"""

import hashlib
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

_log = Logger()


class SnapshotStreams:
    """Sends snapshots to at most :data:`MAX_DOWNLOADS` clients at a time."""

    def __init__(self, state: MemberState, reads: ReadIndexQueue, directory: Path) -> None:
        self._state = state
        self._reads = reads
        self._directory = directory
        self._running = 0

    async def send(self, call: Call) -> None:
        """Like :func:`send_snapshot`, but first wait for the writes that other members have acknowledged."""
        if self._running >= MAX_DOWNLOADS:
            raise RPCError(Code.RESOURCE_EXHAUSTED, f"twistedkv: {MAX_DOWNLOADS} snapshots are being sent; try later")
        self._running += 1
        try:
            if not await self._reads.catch_up():
                _log.warn(
                    "sending a snapshot that may lack acknowledged writes, because a linearizable read has failed"
                )
            await send_snapshot(self._state, self._directory, call)
        finally:
            self._running -= 1


async def send_snapshot(state: MemberState, directory: Path, call: Call) -> None:
    """Send a copy of the state, followed by its SHA-256. Stops if the client cancels the call.

    Args:
        directory: for the temporary copy.

    Raises:
        RPCError: the copy cannot be written to disk.
        KVError, BackendError: see :func:`~twistedkv.server.etcdfiles.writer.copy_state`.
    """

    def stop_waiting() -> None:
        if call.on_writable is not None:
            call.on_writable()

    call.on_cancel = stop_waiting
    try:
        copy = await copy_state(state, directory, lambda: not call.done)
    except OSError as error:
        _log.error("cannot make a snapshot in {directory}: {error}", directory=str(directory), error=error)
        raise RPCError(Code.INTERNAL, f"etcdserver: cannot make a snapshot: {error.strerror}") from error
    if copy is None:
        return
    try:
        await _send(state, call, copy)
    finally:
        copy.discard(state.database)


async def _send(state: MemberState, call: Call, copy: StateCopy) -> None:
    digest = hashlib.sha256()
    version = state.applier.cluster_version

    def read(_: Backend) -> bytes:
        data = copy.read(READ_BYTES)
        digest.update(data)
        return data

    remaining = copy.size_bytes
    while remaining and not call.done:
        data = memoryview(await state.database.run(read))
        for start in range(0, len(data), BLOB_BYTES):
            await until_writable(call)
            if call.done:
                return
            blob = bytes(data[start : start + BLOB_BYTES])
            remaining -= len(blob)
            call.send(SnapshotResponse(remaining_bytes=remaining, blob=blob, version=version).SerializeToString())
    call.send(SnapshotResponse(blob=digest.digest(), version=version).SerializeToString())
