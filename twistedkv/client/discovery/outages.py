"""Tells a reader of services when a lease may have expired only because of an outage.

The reader cannot see the network of the programs that register, so it assumes that they share its own outages. A watch
alone does not reveal an outage: a connection whose packets were dropped for a while delivers its events late, without
any error.
"""

from dataclasses import dataclass
from math import inf
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import LASTING
from twistedkv.errors import KVError
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.scheduling.deferreds import DeferredGroup

PROBE_INTERVAL_S: Final = 1.0
# After this timeout, the channel drops the silent connection, and the watches resume on another one.
_PROBE_TIMEOUT_S: Final = 2.0

OUTAGE_S: Final = 3.0
"""A longer time between two answers is an outage. Changing to another server takes less."""

GRACE_S: Final = 20.0
"""How long instances get to register again.

A client of an older release may need 16 s to give up its connection, and 2 s more to register.
"""

# The grace period is at most this many times as long as the outage. After a short outage, instances register again
# sooner, because their backoff has not grown much.
_GRACE_PER_OUTAGE: Final = 3


@dataclass(frozen=True, slots=True)
class ProbeReply:
    """A server has answered a request that was sent at ``asked_s``."""

    asked_s: float
    revision: int


class ServerProbe:
    """Probes a server once a second while any caller waits for a reply. Several readers can share one probe.

    It reads a key. Servers refuse such frequent pings, and etcd does not answer all requests for a watch's progress.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._waiting = DeferredGroup[ProbeReply]()
        self._asking: Deferred[None] | None = None

    async def next_reply(self, key: bytes) -> ProbeReply:
        """Wait for the next reply, through any outage. The caller must be allowed to read ``key``.

        Raises:
            KVError: the server refuses the request.
        """
        reply = self._waiting.add()
        if self._asking is None:
            self._asking = Deferred.fromCoroutine(self._ask(key)).addBoth(self._ended)
        try:
            return await reply
        finally:
            if self._asking is not None and not self._waiting:
                self._asking.cancel()

    async def _ask(self, key: bytes) -> ProbeReply:
        clock = self._channel.reactor
        # A serializable read is enough, because the watches end if there is no leader.
        request = RangeRequest(key=key, count_only=True, serializable=True)
        pause_s = PROBE_INTERVAL_S
        while True:
            await deferLater(clock, pause_s)
            asked_s = clock.seconds()
            try:
                response = await self._channel.unary(RANGE, request, _PROBE_TIMEOUT_S)
            except KVError as error:
                if error.code in LASTING:
                    raise
                pause_s = max(0.0, asked_s + PROBE_INTERVAL_S - clock.seconds())
            else:
                return ProbeReply(asked_s, response.header.revision)

    def _ended(self, result: ProbeReply | Failure) -> None:
        self._asking = None
        self._waiting.fire(result)


@dataclass(eq=False, slots=True)
class Outage:
    """An interval in which a reader could not reach the cluster. Its fields are set when it ends.

    Attributes:
        grace_ends_s: the end of the grace period, on the scale of :attr:`OutageDetector.connected_s`.
        last_revision: the cluster's revision at the end of the outage.
    """

    grace_ends_s: float = inf
    last_revision: int | None = None


class OutageDetector:
    """Detects the outages of the cluster that one reader of services experiences.

    Attributes:
        connected_s: the total time in contact. A grace period runs on this scale. So it pauses during another outage,
            and still ends if the network keeps coming and going.
        answered_s: when the latest request that got a reply was sent.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self.connected_s = 0.0
        self.answered_s = -inf
        self._confirmed_s: float | None = None  # This is None before the first reply.
        self._ended = Outage(grace_ends_s=0.0)  # The latest outage that has ended.
        self._next = Outage()

    @property
    def is_lost(self) -> bool:
        """Whether an outage goes on. It reads the clock, so it is right at once after the program was suspended."""
        return self._silence_s() > OUTAGE_S

    @property
    def outage(self) -> Outage | None:
        """The outage that may be the reason if a lease expires now."""
        if self.is_lost:
            return self._next
        return self._ended if self.connected_s < self._ended.grace_ends_s else None

    def confirm(self, reply: ProbeReply) -> None:
        """Record that a server has answered, and that the reader's watches work."""
        if self.is_lost:
            # Time must advance even on a network that only ever passes single requests.
            self.connected_s += PROBE_INTERVAL_S
            grace_s = min(_GRACE_PER_OUTAGE * self._silence_s(), GRACE_S)
            self._next.grace_ends_s = max(self.connected_s + grace_s, self._ended.grace_ends_s)
            self._next.last_revision = reply.revision
            self._ended, self._next = self._next, Outage()
        elif self._confirmed_s is not None:
            self.connected_s += max(0.0, reply.asked_s - self._confirmed_s)
        self._confirmed_s = self.answered_s = reply.asked_s

    def interrupt(self) -> None:
        """Record an outage that gets the full grace period, however short the interruption was."""
        if self._confirmed_s is not None:
            self._confirmed_s = -inf

    def _silence_s(self) -> float:
        return 0.0 if self._confirmed_s is None else float(self._channel.reactor.seconds() - self._confirmed_s)
