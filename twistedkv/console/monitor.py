"""Samples the status and the metrics of all members: often while a page shows them, and otherwise seldom."""

import math
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, replace
from itertools import groupby
from typing import Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater

from twistedkv.admin.facts import MemberFacts, ask_members
from twistedkv.admin.links import is_running
from twistedkv.admin.probe import ScrapedMetrics, probe, standby_state
from twistedkv.admin.servers import get_status
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.fanout import ask_all
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.console.health import health_after
from twistedkv.console.overview import describe_cluster, number_members
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.scheduling.deferreds import DeferredGroup

INTERVAL_S: Final = 2.0  # The sampling interval while a page shows the plots.
IDLE_INTERVAL_S: Final = 30.0
FRESH_S: Final = 4.0  # For this long, all pages get the same answer about the health.
MAX_SAMPLES: Final = 360  # If there are more samples than this, the old ones are merged.
# The timeout is short, because the page needs the state of the other members while one member hangs.
TIMEOUT_S: Final = 3.0

_RECENT_SAMPLES: Final = 150  # This many of the latest samples are never merged.
_OLD_SAMPLES: Final = 120  # At most this many old samples remain after merging.
_STANDBY_TIMEOUT_S: Final = 1.0
_HANDLED: Final = "grpc_server_handled_total"
# Requests to these services are not counted, because the monitor itself calls them.
_NOT_COUNTED: Final = ("etcdserverpb.Maintenance", "etcdserverpb.Cluster")
_SYNCS: Final = "etcd_disk_wal_fsync_duration_seconds"
_EVENTS: Final = "etcd_debugging_mvcc_events_total"


class MemberCounters(NamedTuple):
    """Counters of a member at one point in time. Those that its metrics lack are None."""

    time_s: float
    requests: float | None
    syncs: float | None
    sync_s: float | None
    events: float | None

    @classmethod
    def of(cls, metrics: ScrapedMetrics, time_s: float) -> MemberCounters:
        """Read the counters from the metrics of a member."""
        handled = [row.value for row in metrics.samples(_HANDLED) if row.labels.get("grpc_service") not in _NOT_COUNTED]
        return cls(
            time_s,
            sum(handled) if handled else None,
            metrics.get(f"{_SYNCS}_count", None),
            metrics.get(f"{_SYNCS}_sum", None),
            metrics.get(_EVENTS, None),
        )


@dataclass(frozen=True, slots=True)
class MemberSample:
    """A member's rates and latencies since the previous sample; None: no data."""

    requests_per_s: float | None = None
    latency_ms: float | None = None  # The latency of a read that a majority confirms.
    sync_ms: float | None = None  # The mean duration of an fsync of the write-ahead log.
    events_per_s: float | None = None

    @classmethod
    def between(cls, before: MemberCounters, now: MemberCounters, latency_ms: float | None) -> MemberSample:
        """Compute the rates."""
        elapsed_s = now.time_s - before.time_s
        requests, events = _growth(before.requests, now.requests), _growth(before.events, now.events)
        syncs, sync_s = _growth(before.syncs, now.syncs), _growth(before.sync_s, now.sync_s)
        return cls.rounded(
            None if requests is None else requests / elapsed_s,
            latency_ms,
            sync_s * 1000 / syncs if syncs and sync_s is not None else None,
            None if events is None else events / elapsed_s,
        )

    @classmethod
    def rounded(cls, *values: float | None) -> MemberSample:
        """A sample with three digits for each value, which keeps its JSON short."""
        return cls(*(None if value is None else float(f"{value:.3g}") for value in values))


class ClusterSample(NamedTuple):
    """The samples of all members, by their IDs, for the ``span`` of seconds that ends at ``time``."""

    time: float
    span: float
    members: Mapping[str, MemberSample]


def downsample(history: Sequence[ClusterSample]) -> list[ClusterSample]:
    """Replace all but the latest samples by their means over periods of equal length."""
    old, recent = history[:-_RECENT_SAMPLES], history[-_RECENT_SAMPLES:]
    # With powers of two, each period consists of whole periods of the previous downsampling.
    period_s = 2 ** math.ceil(math.log2(max(1, (old[-1].time - old[0].time) / (_OLD_SAMPLES - 1))))
    return [*(_merged(list(some)) for _, some in groupby(old, lambda sample: sample.time // period_s)), *recent]


def _merged(history: Sequence[ClusterSample]) -> ClusterSample:
    members = {}
    for member in {member for sample in history for member in sample.members}:
        spans = [sample.span for sample in history if member in sample.members]
        columns = zip(*(astuple(sample.members[member]) for sample in history if member in sample.members), strict=True)
        members[member] = MemberSample.rounded(*(_mean(values, spans) for values in columns))
    return ClusterSample(history[-1].time, history[-1].time - history[0].time + history[0].span, members)


def _mean(values: Iterable[float | None], weights: Iterable[float]) -> float | None:
    known = [(value, weight) for value, weight in zip(values, weights, strict=True) if value is not None]
    return sum(value * weight for value, weight in known) / sum(weight for _, weight in known) if known else None


def _growth(before: float | None, now: float | None) -> float | None:
    """By how much a counter has grown. It starts at 0 again when the member is restarted."""
    if before is None or now is None:
        return None
    return now - before if now >= before else now


class ClusterMonitor:
    """Samples all members, and keeps a bounded number of samples that cover the time since the first one.

    Attributes:
        is_wanted: returns whether to go on sampling while no page asks for anything.
    """

    def __init__(self, channel: Channel) -> None:
        self.is_wanted: Callable[[], bool] = lambda: False
        self._channel = channel
        self._followers = 0
        self._is_running = False
        self._is_stopped = False
        # Whether the cluster refuses the user. Each further attempt would appear in its audit log.
        self._is_signed_out = False
        self._is_refused = False  # Whether some members refuse the user, which their audit logs would record, too.
        self._pause: Deferred[None] = succeed(None)  # The pause between two rounds.
        self._waiting = DeferredGroup[None]()  # The callers that wait for the next round.
        self._connections: dict[Endpoint, Channel] = {}  # The connections for measuring the latency.
        self._counters: dict[int, MemberCounters] = {}
        self._history: list[ClusterSample] = []
        self._numbers: Mapping[int, int] = {}  # The number of each member, by ID; see number_members().
        self._names: Sequence[str] = ()
        self._state: dict[str, object] = {}

    def sample(self) -> None:
        """Start sampling, or adjust its interval. Sampling continues for as long as samples are wanted."""
        if self._is_running:
            self._pause.cancel()  # The loop then computes the length of the pause again.
        else:
            self._is_running = True
            Deferred.fromCoroutine(self._run()).addErrback(self._waiting.fire)

    def stop(self) -> None:
        """End the sampling and the streams of :meth:`follow`, because the session has ended."""
        self._is_stopped = True
        self.is_wanted = lambda: False
        self._pause.cancel()

    async def health(self) -> dict[str, object]:
        """The ``state`` and ``text`` of the health, and the names of the ``members``."""
        if self._age_s() >= FRESH_S:
            await self._next_round()
        return {"health": self._state["health"], "members": self._names}

    async def follow(self) -> AsyncGenerator[object]:
        """Yield the state of the cluster every two seconds, with the new ``samples``, or with all if ``isComplete``."""
        self._followers += 1
        history: list[ClusterSample] | None = None
        sent = 0
        try:
            if self._age_s() >= INTERVAL_S or self._is_refused:
                await self._next_round()
            while not self._is_stopped:
                if history is not self._history:  # The history has been downsampled.
                    history, sent = self._history, 0
                if new := [sample._asdict() for sample in history[sent:]]:
                    is_complete, sent = not sent, len(history)
                    yield self._state | {"samples": new, "isComplete": is_complete}
                else:
                    await self._next_round()
        finally:
            self._followers -= 1
            self._pause.cancel()

    def _age_s(self) -> float:
        return self._channel.reactor.seconds() - self._history[-1].time if self._history else math.inf

    def _next_round(self) -> Deferred[None]:
        waiting = self._waiting.add()
        self.sample()
        return waiting

    async def _run(self) -> None:
        clock = self._channel.reactor
        began_s = -math.inf
        try:
            while (is_watched := self._followers or self._waiting) or (self.is_wanted() and not self._is_signed_out):
                left_s = began_s + (INTERVAL_S if is_watched else IDLE_INTERVAL_S) - clock.seconds()
                if left_s > 0:
                    self._pause = deferLater(clock, left_s)
                    with suppress(CancelledError):
                        await self._pause
                else:
                    began_s = clock.seconds()
                    await self._take_samples()
        finally:
            self._is_running = False
            connections, self._connections = self._connections, {}
            for connection in connections.values():
                await connection.close()

    async def _take_samples(self) -> None:
        samples = await self._ask()
        span_s = min(max(self._age_s(), 0.1), 2 * IDLE_INTERVAL_S)  # A longer time is a gap in the samples.
        self._history.append(ClusterSample(self._channel.reactor.seconds(), round(span_s, 1), samples))
        if len(self._history) > MAX_SAMPLES:
            self._history = downsample(self._history)
        self._waiting.fire(None)

    async def _ask(self) -> Mapping[str, MemberSample]:
        """Ask all members, and update the state. Returns the new samples by member ID."""
        try:
            if self._is_refused and not self._followers:
                members = await _ask_quietly(self._channel)
            else:
                members = await ask_members(self._channel, TIMEOUT_S)
                self._is_refused = any(member.refuses for member in members)
        except KVError as error:
            self._is_signed_out = error.code not in SERVER_FAILED
            self._state = self._state | {"health": health_after(error)._asdict()}
            return {}
        self._is_signed_out = False
        now_s = self._channel.reactor.seconds()
        endpoints = [
            member.endpoints[0]
            for member in members
            # Only these members can confirm reads.
            if member.status is not None and member.status.leader and not member.is_plain_learner
        ]
        found, _ = await ask_all(
            self._channel, endpoints, self._measure_latency, wait_for_ready=False, timeout_s=TIMEOUT_S
        )
        latencies = dict(found)
        samples = {}
        counters = {
            peer.member_id: MemberCounters.of(peer.metrics, now_s) for peer in members if peer.status is not None
        }
        for member in members:
            if member.member_id in counters:
                before = self._counters.get(member.member_id)
                latency_ms = latencies.get(member.endpoints[0])
                samples[f"{member.member_id:x}"] = (
                    MemberSample.rounded(None, latency_ms)
                    if before is None
                    else MemberSample.between(before, counters[member.member_id], latency_ms)
                )
        self._counters = counters
        self._numbers = number_members(members, self._numbers)
        self._names = sorted(member.name for member in members)
        standbys = await _find_standbys(self._channel, members)
        self._state = describe_cluster(members, self._numbers) | {"standbys": standbys}
        return samples

    async def _measure_latency(self, server_channel: Channel) -> float:
        """The milliseconds that a server needs for a read that a majority has to confirm.

        The connection is kept, because TLS handshakes with other members at the same time would increase the latency.
        """
        endpoint = server_channel.endpoints[0]
        if endpoint not in self._connections:
            self._connections[endpoint] = self._channel.only(endpoint, wait_for_ready=False)
        connection = self._connections[endpoint]
        # This call connects if necessary, so that connecting is not measured.
        await connection.unary(methods.MEMBER_LIST, pb.MemberListRequest())
        began_s = connection.reactor.seconds()
        await connection.unary(methods.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
        elapsed_s: float = connection.reactor.seconds() - began_s
        return elapsed_s * 1000


async def _ask_quietly(channel: Channel) -> Sequence[MemberFacts]:
    """Collect the members' facts without calls that they would refuse.

    Only the member that knows the user is asked for its status. The others are up if they return their metrics, or if
    another member is connected to them. A member that refuses our certificate returns no metrics.
    """
    listed = (await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest())).members
    own = None
    with suppress(KVError):
        own = await get_status(channel)
    urls = {member.ID: [Endpoint.parse(url) for url in member.clientURLs] for member in listed}
    if own is not None:
        urls[own.header.member_id] = list(channel.endpoints)
    asked = [url for group in urls.values() for url in group]
    probes = dict((await ask_all(channel, asked, probe, wait_for_ready=False, timeout_s=TIMEOUT_S))[0])
    members = []
    for member in listed:
        status = own if own is not None and own.header.member_id == member.ID else None
        found = next((probes[url] for url in urls[member.ID] if url in probes), None)
        known = (member.name or f"{member.ID:x}", member.ID, member.isLearner, member.peerURLs, urls[member.ID])
        members.append(MemberFacts(*known, status=status, refuses=status is None and found is not None, probe=found))
    return [member if member.is_up else replace(member, refuses=is_running(member, members)) for member in members]


async def _find_standbys(channel: Channel, members: Sequence[MemberFacts]) -> Sequence[object]:
    """The standbys among the user's endpoints, with what each is doing. The cluster itself does not know them."""

    async def ask(server_channel: Channel) -> str:
        try:
            await server_channel.unary(methods.MEMBER_LIST, pb.MemberListRequest())
        except KVError as error:
            return await standby_state(server_channel, error)
        return ""

    known = {member.endpoints[0] for member in members if member.status is not None}
    known |= {url for member in members if member.refuses for url in member.endpoints}
    others = [url for url in channel.selected_endpoints if url not in known] if len(channel.endpoints) > 1 else []
    states, _ = await ask_all(channel, others, ask, wait_for_ready=False, timeout_s=_STANDBY_TIMEOUT_S)
    return [{"url": endpoint.text, "state": state} for endpoint, state in states if state]
