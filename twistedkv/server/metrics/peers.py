"""Prometheus metrics of the connections to other members, with etcd's names, and of the differences between clocks.

As in etcd, a series appears with its first event. It remains after its peer was removed, because counters must not
restart. Counters are dictionary entries, because they are updated with every read and write.

Names, types and buckets: etcd 3.5 ``etcdserver/api/rafthttp/metrics.go``. etcd records the average round-trip time of
two connections every 30 s; we record each probe, one every 4 s.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from twistedkv.protocols.peer.msgappv2 import StreamKind
from twistedkv.protocols.peer.receiver import PeerObserver
from twistedkv.server.metrics.peerstats import PeerStats
from twistedkv.server.metrics.primitives import Histogram, single

ROUND_TRIP_SECONDS: Final = tuple(0.0001 * 2**n for n in range(16))
SNAPSHOT_SECONDS: Final = tuple(0.1 * 2**n for n in range(10))
RECENT_S: Final = 60.0
MIN_TICKS: Final = 20  # With fewer, the work of a member's start would count as lag.


class PeerMetrics(PeerObserver, Collector):
    """The peer metrics of one member, for Prometheus and ``/v2/stats``.

    Args:
        clock_s: a monotonic clock; it measures how long snapshots and appends take.
    """

    def __init__(self, me: int, clock_s: Callable[[], float]) -> None:
        self.clock_s = clock_s
        self.stats = PeerStats(clock_s)
        self._me = me
        self._sent_bytes: dict[int, int] = defaultdict(int)  # A defaultdict is three times as fast as a Counter.
        self._received_bytes: dict[int, int] = defaultdict(int)
        self._send_failures: Counter[int] = Counter()
        self._receive_failures: Counter[int] = Counter()
        self._disconnected: Counter[int] = Counter()
        self._streams: dict[int, set[StreamKind]] = {}  # The open streams from each peer.
        self._round_trips: defaultdict[int, Histogram] = defaultdict(lambda: Histogram(ROUND_TRIP_SECONDS))
        self._clock_offsets_s: dict[int, float] = {}  # The clock offset of each peer at its last probe.
        self._packets: deque[tuple[float, int, int, int]] = deque()  # The time, the peer, and packets sent and lost.
        self._lags: deque[tuple[float, float]] = deque()  # The time and the lag of each recent tick.
        self._sending = _Snapshots(clock_s)
        self._receiving = _Snapshots(clock_s)

    # --- PeerObserver --------------------------------------------------------------------------------

    def sent_bytes(self, member_id: int, count: int) -> None:
        self._sent_bytes[member_id] += count

    def received_bytes(self, member_id: int, count: int) -> None:
        self._received_bytes[member_id] += count

    def appends_written(self, member_id: int, size: int, count: int, seconds: float) -> None:
        self._sent_bytes[member_id] += size
        self.stats.sent.note(count, size)
        self.stats.followers[member_id].success(count, seconds)

    def appends_sent(self, member_id: int, size: int, count: int) -> None:
        self.stats.sent.note(count, size)

    def append_posted(self, member_id: int, seconds: float) -> None:
        self.stats.followers[member_id].success(1, seconds)

    def append_lost(self, member_id: int) -> None:
        self.stats.followers[member_id].failed += 1

    def appends_received(self, member_id: int, size: int, count: int) -> None:
        self.stats.received.note(count, size)

    def send_failed(self, member_id: int) -> None:
        self._send_failures[member_id] += 1

    def receive_failed(self, member_id: int) -> None:
        self._receive_failures[member_id] += 1

    def stream_active(self, member_id: int, kind: StreamKind, active: bool) -> None:
        # A peer without streams counts as disconnected.
        streams = self._streams.setdefault(member_id, set())
        if active:
            streams.add(kind)
        elif kind in streams:
            streams.remove(kind)
            if not streams:
                self._disconnected[member_id] += 1

    def round_trip(self, member_id: int, rtt_s: float, drift_s: float) -> None:
        self._round_trips[member_id].observe(rtt_s)
        self._clock_offsets_s[member_id] = drift_s

    def sent_packets(self, member_id: int, count: int, lost: int) -> None:
        self._packets.append((self.clock_s(), member_id, count, lost))

    def ticked(self, lag_s: float) -> None:
        now_s = self.clock_s()
        self._lags.append((now_s, lag_s))
        for samples in (self._lags, self._packets):
            while samples and samples[0][0] < now_s - RECENT_S:
                samples.popleft()

    def snapshot_sending(self, member_id: int) -> None:
        self._sending.begin(member_id)

    def snapshot_sent(self, member_id: int, ok: bool) -> None:
        self._sending.end(member_id, ok)

    def snapshot_receiving(self, member_id: int) -> None:
        self._receiving.begin(member_id)

    def snapshot_received(self, member_id: int, ok: bool) -> None:
        self._receiving.end(member_id, ok)

    # --- Collector -------------------------------------------------------------------------------------

    def collect(self) -> Iterator[Metric]:
        """All metrics, with etcd's exact names."""
        network = "etcd_network_"
        for name, label, text, counts in (
            ("peer_sent_bytes_total", "To", "Bytes sent to peers.", self._sent_bytes),
            ("peer_received_bytes_total", "From", "Bytes received from peers.", self._received_bytes),
            ("peer_sent_failures_total", "To", "Messages to peers that could not be sent.", self._send_failures),
            ("peer_received_failures_total", "From", "Invalid messages received from peers.", self._receive_failures),
        ):
            yield _labelled(network + name, "counter", text, label, counts)
        yield from self._collect_connections()
        yield from self._collect_recent()
        trips = Metric(f"{network}peer_round_trip_time_seconds", "Round-trip time to peers.", "histogram")
        for member_id, distribution in self._round_trips.items():
            distribution.add_to(trips, {"To": f"{member_id:x}"})
        yield trips
        # Only connected peers are reported, because the offset of a stopped peer is out of date.
        offsets_s = {peer: offset_s for peer, offset_s in self._clock_offsets_s.items() if self._streams.get(peer)}
        yield _labelled(
            "twistedkv_peer_clock_offset_seconds", "gauge", "How far a peer's clock is ahead.", "To", offsets_s
        )
        yield from self._sending.collect(f"{network}snapshot_send_", "To", "sent to a peer")
        yield from self._receiving.collect(f"{network}snapshot_receive_", "From", "received from a peer")

    def _collect_recent(self) -> Iterator[Metric]:
        sent, lost = Counter[int](), Counter[int]()
        for _, peer, sent_count, lost_count in self._packets:
            if self._streams.get(peer):  # A machine that is down loses all packets, but not because of its network.
                sent[peer] += sent_count
                lost[peer] += lost_count
        for kind, counts in (("sent", sent), ("lost", lost)):
            text = f"TCP packets to a peer that were {kind} in the last minute. Needs Linux."
            known = {peer: max(count, 0) for peer, count in counts.items() if sent[peer]}
            yield _labelled(f"twistedkv_peer_recent_{kind}_packets", "gauge", text, "To", known)
        if self._streams and len(self._lags) >= MIN_TICKS:
            lags_s = sorted(lag_s for _, lag_s in self._lags)
            text = "How late this member's timers fired in the last minute (75th percentile)."
            yield single("twistedkv_reactor_lag_recent_seconds", "gauge", text, lags_s[len(lags_s) * 3 // 4])

    def _collect_connections(self) -> Iterator[Metric]:
        active = Metric("etcd_network_active_peers", "1 if this peer is connected.", "gauge")
        lost = Metric("etcd_network_disconnected_peers_total", "Lost connections to peers.", "counter")
        local = f"{self._me:x}"
        for member_id, streams in self._streams.items():
            active.add_sample(active.name, {"Local": local, "Remote": f"{member_id:x}"}, int(bool(streams)))
        for member_id, count in self._disconnected.items():
            lost.add_sample(lost.name, {"Local": local, "Remote": f"{member_id:x}"}, count)
        yield from (active, lost)


class _Snapshots:
    """Metrics of snapshots in one direction."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._began_s: dict[int, list[float]] = {}  # The start times of the snapshots in progress.
        self._done: Counter[int] = Counter()
        self._failed: Counter[int] = Counter()
        self._seconds: defaultdict[int, Histogram] = defaultdict(lambda: Histogram(SNAPSHOT_SECONDS))

    def begin(self, member_id: int) -> None:
        """A transfer has started."""
        self._began_s.setdefault(member_id, []).append(self._clock_s())

    def end(self, member_id: int, ok: bool) -> None:
        """The oldest transfer has succeeded or failed."""
        began_s = self._began_s.get(member_id)
        seconds = self._clock_s() - began_s.pop(0) if began_s else 0.0
        if not ok:  # A transfer may have failed before it started.
            self._failed[member_id] += 1
            return
        self._done[member_id] += 1
        self._seconds[member_id].observe(seconds)

    def collect(self, beginning: str, label: str, what: str) -> Iterator[Metric]:
        """Yield the four metrics.

        Args:
            beginning: prefix of their names.
            label: name of the label with the peer's id.
            what: for the help texts, such as "sent to a peer".
        """
        inflight = {member_id: len(began_s) for member_id, began_s in self._began_s.items()}
        yield _labelled(f"{beginning}inflights_total", "gauge", f"Snapshots being {what}.", label, inflight)
        yield _labelled(f"{beginning}success", "counter", f"Snapshots {what}.", label, self._done)
        yield _labelled(f"{beginning}failures", "counter", f"Snapshots that failed to be {what}.", label, self._failed)
        seconds = Metric(f"{beginning}total_duration_seconds", f"Time for a snapshot to be {what}.", "histogram")
        for member_id, distribution in self._seconds.items():
            distribution.add_to(seconds, {label: f"{member_id:x}"})
        yield seconds


def _labelled(name: str, kind: str, text: str, label: str, values: Mapping[int, float]) -> Metric:
    metric = Metric(name, text, kind)
    for member_id, value in values.items():
        metric.add_sample(name, {label: f"{member_id:x}"}, value)
    return metric
