"""A client that writes continuously through any member, and records the acknowledged writes."""

import threading
import time
from collections.abc import Callable, Sequence

import grpc

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

ATTEMPT_TIMEOUT_S = 3.0  # This is shorter than a server's own timeout, because another member may answer sooner.
_FAILED_MEMBER = (  # The codes with which a member may end calls while it stops or loses its leader.
    grpc.StatusCode.CANCELLED.value[0],
    grpc.StatusCode.UNKNOWN.value[0],
    grpc.StatusCode.DEADLINE_EXCEEDED.value[0],
    grpc.StatusCode.UNAVAILABLE.value[0],
)


class Writer(threading.Thread):
    """Puts ``prefix/0``, ``prefix/1`` and so on, and repeats each put until it is acknowledged.

    Args:
        members: gives those that may be asked at the moment.
        prefix: of its keys, its own.
        pause_s: between two writes; without one it keeps the whole machine busy.
        timeout_s: of each attempt.
    """

    def __init__(
        self,
        members: Callable[[], Sequence[ServerProcess]],
        prefix: bytes,
        pause_s: float = 0.01,
        timeout_s: float = ATTEMPT_TIMEOUT_S,
    ) -> None:
        super().__init__(daemon=True)
        self.acknowledged: dict[bytes, int] = {}  # the revision of each key
        self.longest_pause_s = 0.0  # between two acknowledgements
        self.failed: list[str] = []  # the errors of puts that were repeated
        self.failure: BaseException | None = None
        self._members = members
        self._prefix = prefix
        self._pause_s = pause_s
        self._timeout_s = timeout_s
        self._over = threading.Event()
        self._clients: dict[ServerProcess, GrpcioClient] = {}
        self._turn = 0

    def run(self) -> None:
        try:
            number, acknowledged_s = 0, time.monotonic()
            while not self._over.is_set():
                key = b"%b/%06d" % (self._prefix, number)
                revision = self._put(key)
                if revision is None:
                    continue
                now_s = time.monotonic()
                self.longest_pause_s = max(self.longest_pause_s, now_s - acknowledged_s)
                acknowledged_s = now_s
                self.acknowledged[key] = revision
                number += 1
                self._over.wait(self._pause_s)
        except BaseException as error:
            self.failure = error
        finally:
            for client in self._clients.values():
                client.close()

    def finish(self, timeout_s: float = 30.0) -> None:
        """Stop writing.

        Raises:
            RuntimeError: it hangs, or failed.
        """
        self._over.set()
        self.join(timeout_s)
        if self.is_alive() or self.failure is not None:
            raise RuntimeError(f"the writer did not end well: {self.failure}")

    def _put(self, key: bytes) -> int | None:
        """Return the revision of an acknowledged put, or None if the member has failed."""
        members = self._members()
        member = members[self._turn % len(members)]
        client = self._clients.get(member)
        if client is None:
            client = self._clients[member] = GrpcioClient(member)
        reply = client.call(pb.PutRequest(key=key, value=b"v:" + key), timeout_s=self._timeout_s)
        if reply.code == 0 and isinstance(reply.message, pb.PutResponse):
            return int(reply.message.header.revision)
        if reply.code not in _FAILED_MEMBER:
            raise RuntimeError(f"{member.name}: {reply.code} {reply.text}")
        self.failed.append(f"{member.name}: {reply.text}")
        self._turn += 1
        self._clients.pop(member).close()
        self._over.wait(0.02)
        return None


def missing(writers: Sequence[Writer], member: ServerProcess, prefix: bytes) -> list[bytes]:
    """Return the acknowledged keys that are missing or wrong in a linearizable read of ``member``."""
    client = GrpcioClient(member)
    try:
        end = prefix[:-1] + bytes([prefix[-1] + 1])
        reply = client.call(pb.RangeRequest(key=prefix, range_end=end))
        if not isinstance(reply.message, pb.RangeResponse):
            raise RuntimeError(f"{member.name}: {reply.code} {reply.text}")
        found: dict[bytes, KeyValue] = {pair.key: pair for pair in reply.message.kvs}
    finally:
        client.close()
    return [
        key
        for writer in writers
        for key, revision in writer.acknowledged.items()
        if key not in found or found[key].value != b"v:" + key or found[key].mod_revision < revision
    ]
