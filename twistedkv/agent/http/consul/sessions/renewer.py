"""Renews thousands of leases on a few streams.

Unlike a :class:`~twistedkv.client.concurrency.lease.Lease`, it gives a lease up only if a server says that it has
ended. After an outage, a new leader gives each lease its whole TTL again.

The newest leases are renewed every second, so their remaining TTL tells the next process when this one has stopped.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.pb.methods import LEASE_KEEP_ALIVE
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest
from twistedkv.scheduling.deferreds import all_of

_STREAMS: Final = 32  # A follower of etcd forwards the renewals of one stream one at a time.
_ROUND_S: Final = 1.0
_NEWEST: Final = 4  # One would not be enough, because it may be revoked while no process runs.


class LeaseRenewer:
    """Renews leases every ``interval_s`` or slightly sooner, and calls ``on_ended`` for those that have ended."""

    def __init__(self, channel: Channel, interval_s: float, on_ended: Callable[[int], None]) -> None:
        self._channel = channel
        self._interval_s = interval_s
        self._on_ended = on_ended
        self._due_s: dict[int, float] = {}

    def add(self, lease: int) -> None:
        """Renew a lease from the next round on."""
        self._due_s[lease] = 0.0

    def discard(self, lease: int) -> None:
        self._due_s.pop(lease, None)

    async def run(self, max_pause_s: float) -> None:
        """Renew the leases, and return if the process was paused for too long. Each round repeats failed renewals."""
        clock = self._channel.reactor
        while True:
            next_round_s = clock.seconds() + _ROUND_S
            due = [lease for lease, due_s in self._due_s.items() if due_s <= next_round_s]
            newest = [lease for lease in list(self._due_s)[-_NEWEST:] if lease not in due]
            self._channel.random.shuffle(due)  # A refused renewal ends its stream, so the next ones must vary.
            shares = filter(None, (newest, *(due[first::_STREAMS] for first in range(_STREAMS))))
            await all_of([Deferred.fromCoroutine(self._renew(share)) for share in shares])
            await deferLater(clock, _ROUND_S)
            if clock.seconds() > next_round_s + max_pause_s:
                return

    async def _renew(self, leases: Sequence[int]) -> None:
        clock = self._channel.reactor
        next_s = clock.seconds() + self._interval_s
        with suppress(KVError, StopAsyncIteration):
            stream = await self._channel.stream(LEASE_KEEP_ALIVE, require_leader=True)
            try:
                for lease in leases:
                    stream.send(LeaseKeepAliveRequest(ID=lease))
                for _ in leases:
                    response = await Deferred.fromCoroutine(stream.__anext__()).addTimeout(self._interval_s / 2, clock)
                    if response.TTL <= 0:
                        self._on_ended(response.ID)
                    elif response.ID in self._due_s:
                        self._due_s[response.ID] = next_s
            except defer.TimeoutError:
                stream.abandon()
            finally:
                stream.cancel()
