"""Moves a channel from a slow server to one that is clearly faster.

Slow calls only start a comparison, because their cause may be the request, the leader or the client's network. The
comparison asks several servers at the same moments for a linearizable member list. That needs no access to keys, and a
server answers it only if it reaches the leader and has caught up. It stops early if the channel's own server is fast,
or if no other is clearly ahead, so three equally slow servers cost three requests and three connections.

After a move, a lease follows at its next renewal, and a watch when the old server confirms that it has sent all events.
For a few seconds, serializable ranges are made linearizable, so that they do not go back in time.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from math import inf
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from google.protobuf.message import Message
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.errors import KVError
from twistedkv.pb.methods import DELETE_RANGE, LEASE_GRANT, MEMBER_LIST, PUT, RANGE, TXN, Method
from twistedkv.pb.rpc_pb2 import MemberListRequest
from twistedkv.scheduling.backoff import Backoff
from twistedkv.scheduling.deferreds import all_of

if TYPE_CHECKING:
    from twistedkv.client.transport.endpoints import Endpoint
    from twistedkv.client.transport.links import LinkSelector, ServerLink
    from twistedkv.scheduling.reactor import Reactor

TIMED_METHODS: Final = frozenset({RANGE, PUT, DELETE_RANGE, TXN, LEASE_GRANT})  # Others may wait, as for a lock.
CALL_BYTES: Final = 256  # Each call adds this much to the traffic, so that many small ones count as load.
_BUSY_BYTES: Final = 64 << 10  # With more traffic during a call, the client itself may be why it is slow.
_SLOW_S: Final = 0.05  # Users notice this latency, or this difference between two servers.
_BLOCKED_S: Final = 0.02  # If a timer is later than this, the client's event loop was blocked.
_SAMPLE_INTERVAL_S: Final = 0.5
_SAMPLES: Final = 12
_SLOW_SAMPLES: Final = 4  # This is less than half, because lost packets delay only some calls.
_START_DELAY_S: Final = (1.0, 12.0)  # All clients notice an overload at once, and must not all connect at once.
_CANDIDATES: Final = 4
_ROUNDS: Final = 36
_MIN_ROUNDS: Final = 24  # A comparison can end after these, if its result is clear.
_OWN_PROBES: Final = 8  # One of these must be slow, or no other server is asked.
_ROUND_PAUSE_S: Final = 0.4  # Pauses are random up to this, so that they cannot match the period of a CPU limit.
_COMPARISON_S: Final = 14.0  # A very slow server gets fewer rounds.
_PROBE_TIMEOUT_S: Final = 1.0
_CONNECT_TIMEOUT_S: Final = 5.0
_FACTOR: Final = 3
_MIN_WINS: Final = 7
_WINS_PER_LOSS: Final = 4
_SETTLE_S: Final = 5.0
_CALM_S: Final = 3600.0  # After this long without a reason to compare, the pauses are short again.

_log = Logger()


class MonitoredChannel(Protocol):
    """The interface that a :class:`LatencyMonitor` needs of its channel."""

    reactor: Reactor
    random: Random

    def only(self, endpoint: Endpoint, wait_for_ready: bool) -> AbstractAsyncContextManager[MonitoredChannel]:
        """A channel to one server."""

    async def unary[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float, *, on_send: Callable[[], None]
    ) -> R:
        """Make a call."""


def is_clearly_faster(candidate_s: Sequence[float], current_s: Sequence[float]) -> bool:
    """Whether a server is several times faster in total, and in too many rounds for that to be chance."""
    needed = _MIN_WINS + _WINS_PER_LOSS * _wins(current_s, candidate_s)
    return _wins(candidate_s, current_s) >= needed and _FACTOR * sum(candidate_s) < sum(current_s)


def _may_win(candidate_s: Sequence[float], current_s: Sequence[float], slow_s: float) -> bool:
    """Whether further rounds are worthwhile. ``slow_s`` is how long a slow call has taken before the rounds."""
    rounds, third = len(current_s), _ROUNDS // 3
    if rounds % third == 0 and not _wins(candidate_s[-third:], current_s[-third:]):
        return False  # The advantage must show in each third of the rounds.
    slow_rounds = rounds - _wins(candidate_s, [max(each, slow_s) for each in current_s])
    return _wins(candidate_s, current_s) >= _WINS_PER_LOSS * slow_rounds


def _wins(own_s: Sequence[float], other_s: Sequence[float]) -> int:
    return sum(map(_is_ahead, own_s, other_s))


def _is_ahead(own_s: float, other_s: float) -> bool:
    return other_s > max(_FACTOR * own_s, own_s + _SLOW_S)


class _SlowCall(NamedTuple):
    link: ServerLink
    took_s: float


class LatencyMonitor:
    """Times a few of a channel's calls, and looks for a faster server if they are slow.

    Attributes:
        traffic_bytes: the total size of the channel's answered calls. The channel adds to it.
        settled_s: until then, the server in use may lack writes that the previous one has confirmed.
    """

    def __init__(self, channel: MonitoredChannel, selector: LinkSelector) -> None:
        self._channel = channel
        self._selector = selector
        self._clock = channel.reactor
        self.traffic_bytes = 0
        self.settled_s = -inf
        self._samples: deque[_SlowCall | None] = deque(maxlen=_SAMPLES)  # None stands for a fast call.
        self._next_sample_s = self._next_comparison_s = -inf
        self._comparing: Deferred[None] | None = None
        self._after_staying = Backoff(44, 900, channel.random)
        # Load follows the clients, so their next server may soon look just as slow.
        self._after_moving = Backoff(600, 86_400, channel.random)

    def timed[T](self, call: Awaitable[T], now_s: float, allowance_s: float = 0) -> Awaitable[T]:
        """Return what to await instead of ``call``. ``allowance_s`` is how long a server may delay it on purpose."""
        if now_s < self._next_sample_s or len(self._selector.links) == 1:
            return call
        return self._sample(call, now_s, _SLOW_S + allowance_s)

    async def stop(self) -> None:
        """End a comparison in progress, and start no other."""
        comparing, self._comparing, self._next_comparison_s = self._comparing, None, inf
        if comparing is not None:
            comparing.cancel()
            await comparing

    async def _sample[T](self, call: Awaitable[T], began_s: float, limit_s: float) -> T:
        clock, link, before_bytes = self._clock, self._selector.current, self.traffic_bytes
        self._next_sample_s = inf
        late_s: list[float] = []
        due_s = clock.seconds() + limit_s
        timer = clock.callLater(limit_s, lambda: late_s.append(clock.seconds() - due_s))
        try:
            return await call
        finally:
            if timer.active():
                timer.cancel()
            self._next_sample_s = clock.seconds() + _SAMPLE_INTERVAL_S
            is_slow = late_s and late_s[0] < _BLOCKED_S and self.traffic_bytes - before_bytes < _BUSY_BYTES
            self._samples.append(_SlowCall(link, clock.seconds() - began_s) if is_slow else None)
            if len(self._slow_times_s(link)) >= _SLOW_SAMPLES and clock.seconds() >= self._next_comparison_s:
                comparing = Deferred.fromCoroutine(self._try_to_leave(link))
                self._comparing = comparing.addErrback(lambda failure: failure.trap(CancelledError) and None)

    def _slow_times_s(self, link: ServerLink) -> list[float]:
        return [sample.took_s for sample in self._samples if sample and sample.link is link]

    async def _try_to_leave(self, slow: ServerLink) -> None:
        clock, selector, backoff = self._clock, self._selector, self._after_staying
        times_s = sorted(self._slow_times_s(slow))
        began_s, slow_s = clock.seconds(), times_s[len(times_s) // 2]  # One outlier must not count.
        idle_s, self._next_comparison_s = began_s - self._next_comparison_s, inf
        if idle_s > _CALM_S:
            self._after_staying.reset()
            self._after_moving.reset()
        if idle_s > max(_START_DELAY_S):  # Otherwise a pause has just ended, which was random, too.
            await deferLater(clock, self._channel.random.uniform(*_START_DELAY_S))
        has_recovered = slow is selector.current and not self._slow_times_s(slow)
        if not has_recovered and (faster := await self._faster_than(slow, slow_s)):
            # A timeout may have moved the calls meanwhile, but not the streams. Otherwise choose at random, because all
            # clients together might overload the fastest server.
            link = selector.current if selector.current in faster else self._channel.random.choice(faster)
            with suppress(KVError):
                await link.connected()
                if selector.current in (slow, link) and link in selector.links:
                    _log.info("leaving {slow}, because {fast} is much faster", slow=slow.endpoint, fast=link.endpoint)
                    backoff, self.settled_s = self._after_moving, clock.seconds() + _SETTLE_S
                    selector.leave_for(link)
                    slow.drain()
        self._samples.clear()  # So a client that makes few calls also compares rarely.
        self._next_comparison_s = began_s + backoff.failed()

    async def _faster_than(self, slow: ServerLink, slow_s: float) -> list[ServerLink]:
        """Compare servers on separate connections, on which neither errors nor queues are shared with other calls.

        Each step ends the comparison as soon as it can, because the whole cluster may be overloaded.
        """
        async with AsyncExitStack() as stack:

            async def probe(link: ServerLink) -> _LatencyProbe:
                return _LatencyProbe(link, await stack.enter_async_context(self._channel.only(link.endpoint, False)))

            current = await probe(slow)
            while max(current.times_s, default=0) <= _SLOW_S:
                if len(current.times_s) == _OWN_PROBES:
                    return []  # The calls are slow for another reason, such as the disks.
                await self._measure(current)
            if not current.cluster_id:  # The server may have lost its leader.
                await current.measure(linearizable=False)
            others = [link for link in self._selector.links if link is not slow]
            probes = [await probe(link) for link in self._channel.random.sample(others, min(len(others), _CANDIDATES))]
            await self._measure(*probes)
            slow_s = max(slow_s, *current.times_s)
            probes = [each for each in probes if each.cluster_id and each.cluster_id == current.cluster_id]
            ahead = [each for each in probes if _is_ahead(each.times_s[0], slow_s)]
            return await self._compare(current, ahead, slow_s)

    async def _compare(
        self, current: _LatencyProbe, candidates: list[_LatencyProbe], slow_s: float
    ) -> list[ServerLink]:
        """Ask the servers in rounds, and return the candidates that are clearly faster."""
        for each in (current, *candidates):
            each.times_s.clear()
        faster: list[ServerLink] = []
        until_s = self._clock.seconds() + _COMPARISON_S
        while candidates and len(current.times_s) < (_MIN_ROUNDS if faster else _ROUNDS):
            await self._measure(current, *candidates)
            candidates = [each for each in candidates if not each.has_failed]
            candidates = [each for each in candidates if _may_win(each.times_s, current.times_s, slow_s)]
            faster = [each.link for each in candidates if is_clearly_faster(each.times_s, current.times_s)]
            if self._clock.seconds() >= until_s:
                break
        return faster

    async def _measure(self, *probes: _LatencyProbe) -> None:
        await deferLater(self._clock, self._channel.random.uniform(0, _ROUND_PAUSE_S))
        await all_of([Deferred.fromCoroutine(each.measure()) for each in probes])


class _LatencyProbe:
    """One server's part in a comparison."""

    def __init__(self, link: ServerLink, channel: MonitoredChannel) -> None:
        self.link = link
        self._channel = channel
        self.times_s: list[float] = []
        self.cluster_id = 0
        self.has_failed = False

    async def measure(self, linearizable: bool = True) -> None:
        """Time one request, without the time to connect."""
        seconds, request = self._channel.reactor.seconds, MemberListRequest(linearizable=linearizable)
        sent_s, timeout_s = [seconds()], _PROBE_TIMEOUT_S if self.cluster_id else _CONNECT_TIMEOUT_S
        try:
            reply = await self._channel.unary(MEMBER_LIST, request, timeout_s, on_send=lambda: sent_s.append(seconds()))
            self.cluster_id = reply.header.cluster_id
        except KVError:
            self.has_failed = True
        self.times_s.append(seconds() - sent_s[-1])
