"""Observes members from a process of its own, so that the work of the benchmark's client does not delay it.

The *stall* of a member is the most CPU time that it spends while one light read waits. The read is serializable, so it
does not have to wait for an earlier write. It is sent whenever the member has spent 5 ms, so an idle member gets none,
and a stall can be about 10 ms longer than measured.
"""

import multiprocessing
import os
import signal
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from select import select
from threading import Event
from typing import NamedTuple

import grpc

from bench.large.client import TIMEOUT_S, Client
from bench.large.usage import cpu_s, memory_bytes
from tests.support.clients.v3 import KEEP_ALIVE
from tests.support.load.loop import LoadError
from tests.support.servers.launchers.processes import TLSFiles
from twistedkv.pb import rpc_pb2 as pb

LEASE_TTL_S = 2  # The shortest TTL that etcd grants with its default election timeout.
_RENEW_EVERY_S = 0.5
_READ_EVERY_CPU_S = 0.005
_MEMORY_EVERY_S = 0.01
_LIGHT_READ = pb.RangeRequest(key=b"probe", serializable=True)


class Target(NamedTuple):
    """A member to observe."""

    pid: int
    address: str  # empty for a member that is starting, of which only the memory is observed
    has_lease: bool  # keep a short lease alive through it


@dataclass(slots=True)
class Observed:
    """The worst figures of any member."""

    stall_s: float = 0.0
    added_bytes: int = 0  # at the peak
    expired_leases: int = 0  # of all members
    error: str = ""


class Probe:
    """The observing process."""

    def __init__(self, tls: TLSFiles) -> None:
        context = multiprocessing.get_context("spawn")  # grpcio does not survive a fork
        self._pipe, other_end = context.Pipe()
        self._process = context.Process(target=_serve, args=(other_end, tls), daemon=True)
        self._process.start()
        other_end.close()

    @contextmanager
    def observing(self, targets: Sequence[Target]) -> Iterator[Observed]:
        """Observe members during the ``with`` block. The result is complete after the block."""
        result = Observed()
        self._pipe.send(targets)
        if error := self._pipe.recv():
            raise LoadError(f"the probe cannot begin: {error}")
        try:
            yield result
        finally:
            self._pipe.send(None)
            result.stall_s, result.added_bytes, result.expired_leases, result.error = self._pipe.recv()
        if result.error:
            raise LoadError(f"the probe failed: {result.error}")

    def close(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.join()


def _serve(pipe: Connection, tls: TLSFiles) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # or Ctrl-C would look like a failed row, and the run would go on
    with suppress(PermissionError):
        os.nice(-10)  # time in which the probe waits for a core would count as a stall
    with suppress(EOFError):
        while True:
            _observe(pipe, pipe.recv(), tls)


def _observe(pipe: Connection, targets: Sequence[Target], tls: TLSFiles) -> None:
    """Report that everything is ready, observe until the next message, and send the figures."""
    ended = Event()
    with ExitStack() as stack:
        threads = stack.enter_context(ThreadPoolExecutor(2 * len(targets)))
        stack.callback(ended.set)
        stalls, leases = [], []
        try:
            for target in (each for each in targets if each.address):
                client = stack.enter_context(closing(Client(target.address, tls)))
                client.call(_LIGHT_READ)
                stalls.append(threads.submit(_longest_stall_s, client, target.pid, ended))
                if target.has_lease:
                    lease = client.call(pb.LeaseGrantRequest(TTL=LEASE_TTL_S)).ID
                    leases.append(threads.submit(_expires, client, lease, ended))
            before = {each.pid: memory_bytes(each.pid) if each.address else 0 for each in targets}
        except (grpc.RpcError, OSError) as error:
            pipe.send(str(error))
            return
        pipe.send("")
        added_bytes = 0
        while not select([pipe], [], [], _MEMORY_EVERY_S)[0]:
            with suppress(OSError):  # a member has ended, which its clients notice
                added_bytes = max(added_bytes, *(memory_bytes(pid) - size for pid, size in before.items()))
        pipe.recv()
        ended.set()
        try:
            stall_s = max((each.result() for each in stalls), default=0.0)
            pipe.send((stall_s, added_bytes, sum(each.result() for each in leases), ""))
        except (grpc.RpcError, OSError) as error:
            pipe.send((0.0, added_bytes, 0, str(error)))


def _longest_stall_s(client: Client, pid: int, ended: Event) -> float:
    read = client.channel.unary_unary("/etcdserverpb.KV/Range")
    request = _LIGHT_READ.SerializeToString()
    longest_s, answered_s = 0.0, cpu_s(pid)
    while not ended.is_set():
        if (asked_s := cpu_s(pid)) - answered_s >= _READ_EVERY_CPU_S:
            read(request, timeout=TIMEOUT_S)
            answered_s = cpu_s(pid)
            longest_s = max(longest_s, answered_s - asked_s)
        ended.wait(_READ_EVERY_CPU_S)
    return longest_s


def _expires(client: Client, lease: int, ended: Event) -> bool:
    """Keep a lease alive until the end, and return whether it has expired nevertheless."""
    renew = client.channel.stream_stream(KEEP_ALIVE.path, response_deserializer=pb.LeaseKeepAliveResponse.FromString)
    request = pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()
    while True:
        is_last = ended.wait(_RENEW_EVERY_S)
        try:
            if next(renew(iter([request]), timeout=TIMEOUT_S)).TTL <= 0:
                return True
        except grpc.RpcError as error:
            if is_last or error.code() != grpc.StatusCode.UNAVAILABLE:  # during an election, clients try again
                raise
        if is_last:
            return False
