"""Samples of the members."""

from contextlib import AbstractAsyncContextManager
from copy import copy
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.admin.facts import MemberFacts
from twistedkv.admin.probe import STANDBY_WAITS, MetricsResponse, ScrapedMetrics
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.console import monitor as monitoring
from twistedkv.console.health import health_of
from twistedkv.console.monitor import (
    IDLE_INTERVAL_S,
    INTERVAL_S,
    MAX_SAMPLES,
    ClusterMonitor,
    ClusterSample,
    MemberCounters,
    MemberSample,
    downsample,
)
from twistedkv.console.outages import describe_text
from twistedkv.console.overview import number_members
from twistedkv.errors import AuthFailedError, NoLeaderError, NotServingError, UserEmptyError
from twistedkv.pb import rpc_pb2 as pb

OTHER = Endpoint.parse("127.0.0.1:2")
_HANDLED = (
    'grpc_server_handled_total{{grpc_code="OK",grpc_method="{}",grpc_service="etcdserverpb.{}",grpc_type="unary"}}'
)


class SampleTests(SynchronousTestCase):
    def counters(self, time_s: float, puts: float, syncs: float) -> MemberCounters:
        """The counters of a member whose disk needs 4 ms for each sync."""
        metrics = {
            _HANDLED.format("Put", "KV"): puts,
            _HANDLED.format("Status", "Maintenance"): 1000 * time_s,
            "etcd_disk_wal_fsync_duration_seconds_count": syncs,
            "etcd_disk_wal_fsync_duration_seconds_sum": syncs * 0.004,
        }
        return MemberCounters.of(
            ScrapedMetrics("\n".join(f"{name} {value}" for name, value in metrics.items())), time_s
        )

    def test_rates(self) -> None:
        """Rates are per second, and do not count the requests that take the samples."""
        sample = MemberSample.between(self.counters(10, 100, 50), self.counters(12, 150, 60), latency_ms=3)
        self.assertEqual((sample.requests_per_s, sample.latency_ms, sample.events_per_s), (25, 3, None))
        self.assertAlmostEqual(sample.sync_ms or 0, 4)

    def test_restart(self) -> None:
        """After a restart of the member, counters begin at 0."""
        sample = MemberSample.between(self.counters(10, 100, 50), self.counters(12, 8, 0), latency_ms=None)
        self.assertEqual((sample.requests_per_s, sample.sync_ms), (4, None))


class NumberTests(SynchronousTestCase):
    def test_changes_of_members(self) -> None:
        """Members keep their numbers when others are added or removed. A new one gets the first that is unused."""
        numbers = number_members([MemberFacts("b", 2), MemberFacts("c", 3)], {})
        self.assertEqual(numbers, {2: 0, 3: 1})
        numbers = number_members([MemberFacts("c", 3), MemberFacts("b", 2), MemberFacts("a", 1)], numbers)
        self.assertEqual(numbers, {2: 0, 3: 1, 1: 2})
        numbers = number_members([MemberFacts("c", 3), MemberFacts("a", 1), MemberFacts("", 4)], numbers)
        self.assertEqual(numbers, {3: 1, 1: 2, 4: 0})


class ThinningTests(SynchronousTestCase):
    def test_week(self) -> None:
        """After a week, few rounds cover all of the time without gaps, with the right means and the latest in full."""
        rounds: list[ClusterSample] = []
        week_s = 7 * 86400
        for time_s in range(60, week_s + 1, 60):
            rounds.append(ClusterSample(time_s, 60, {"1": MemberSample(requests_per_s=200 if time_s % 120 else 0)}))
            if len(rounds) > MAX_SAMPLES:
                rounds = downsample(rounds)
                self.assertLess(len(rounds), 0.8 * MAX_SAMPLES)
        self.assertEqual([each.time - each.span for each in rounds], [0, *(each.time for each in rounds[:-1])])
        self.assertLess(max(each.span for each in rounds), week_s / 50)
        self.assertApproximates(rounds[1].members["1"].requests_per_s or 0, 100, 2)
        self.assertEqual((rounds[1].members["1"].sync_ms, rounds[-100].span), (None, 60))


class HealthTests(SynchronousTestCase):
    def test_states(self) -> None:
        """The health depends on how many members respond, on their leader, and on alarms."""
        up, down = pb.StatusResponse(leader=1), None
        full, lost = pb.StatusResponse(leader=1, errors=["memberID:1 alarm:NOSPACE"]), pb.StatusResponse()
        for statuses, state in (
            ((up, up, up), "healthy"),
            ((up, up, down), "degraded"),
            ((up, down, down), "degraded"),  # as through a tunnel
            ((lost, down, down), "no quorum"),
            ((lost, lost, lost), "no quorum"),
            ((full, up, down), "alarm"),
        ):
            members = [MemberFacts(f"m{number}", number, status=each) for number, each in enumerate(statuses, 1)]
            self.assertEqual(health_of(members).state, state)


class UnreachableChannel:
    """A channel to a cluster that refuses all calls."""

    def __init__(self) -> None:
        self.reactor = Clock()
        self.calls = 0
        self.error: Exception = NoLeaderError()

    async def unary(self, *call: Any) -> None:
        self.calls += 1
        raise self.error


class SingleMemberChannel(AbstractAsyncContextManager["SingleMemberChannel"]):
    """A channel to a cluster of one member, which returns no metrics."""

    connect_timeout_s = 1.0
    setting_names = None

    def __init__(self) -> None:
        self.reactor = Clock()
        self.endpoints = (Endpoint.parse("127.0.0.1:1"),)
        self.measured: list[SingleMemberChannel] = []  # the channels with linearizable reads
        self.closed: list[SingleMemberChannel] = []

    def only(self, endpoint: Endpoint, wait_for_ready: bool) -> SingleMemberChannel:
        return copy(self)

    async def unary(self, method: object, request: Any, timeout_s: float | None = None) -> object:
        if method is methods.STATUS:
            return pb.StatusResponse(header=pb.ResponseHeader(member_id=1), leader=1)
        if request.linearizable:
            self.measured.append(self)
        return pb.MemberListResponse(members=[pb.Member(ID=1, name="m1", clientURLs=["127.0.0.1:1"])])

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        self.closed.append(self)


class PairChannel(SingleMemberChannel):
    """The same with a second server, which refuses all calls."""

    def __init__(self, error: Exception) -> None:
        super().__init__()
        self.error = error
        self.refused: list[object] = []

    def only(self, endpoint: Endpoint, wait_for_ready: bool) -> SingleMemberChannel:
        single = copy(self)
        single.endpoints = (endpoint,)
        return single

    async def unary(self, method: object, request: Any, timeout_s: float | None = None) -> object:
        if self.endpoints == (OTHER,):
            self.refused.append(method)
            raise self.error
        response = await super().unary(method, request)
        if isinstance(response, pb.MemberListResponse):
            response.members.add(ID=2, name="m2", clientURLs=[OTHER.text])
        return response


class MonitorTests(SynchronousTestCase):
    def test_only_while_somebody_looks(self) -> None:
        """Samples are taken once for all followers, until the last one leaves. A new one gets those that are kept."""
        channel = UnreachableChannel()
        monitor = ClusterMonitor(cast(Channel, channel))
        first, second = monitor.follow(), monitor.follow()
        for each in (first, second):
            state = cast(Any, self.successResultOf(Deferred.fromCoroutine(anext(each))))
            self.assertEqual((state["health"]["text"], len(state["samples"])), (describe_text(NoLeaderError.text), 1))
        waiting = [Deferred.fromCoroutine(anext(each)) for each in (first, second)]
        channel.reactor.advance(INTERVAL_S)
        for each in waiting:
            self.successResultOf(each)
        self.assertEqual(channel.calls, 2)
        self.successResultOf(Deferred.fromCoroutine(first.aclose()))
        self.assertEqual(len(channel.reactor.getDelayedCalls()), 1)
        self.successResultOf(Deferred.fromCoroutine(second.aclose()))
        self.assertEqual(channel.reactor.getDelayedCalls(), [])
        third = monitor.follow()
        state = cast(Any, self.successResultOf(Deferred.fromCoroutine(anext(third))))
        self.assertGreaterEqual(len(state["samples"]), 2)
        self.successResultOf(Deferred.fromCoroutine(third.aclose()))

    def test_background(self) -> None:
        """While nobody looks, samples are rare. They end with the session, or when the password is refused."""
        for is_refused in (False, True):
            channel = UnreachableChannel()
            monitor = ClusterMonitor(cast(Channel, channel))
            monitor.is_wanted = lambda: True
            for _ in range(2):  # two pages get the same answer
                self.successResultOf(Deferred.fromCoroutine(monitor.health()))
            channel.reactor.pump([1] * int(3 * IDLE_INTERVAL_S))
            self.assertEqual(channel.calls, 4)
            if is_refused:
                channel.error = AuthFailedError()
            else:
                monitor.stop()
            channel.reactor.advance(IDLE_INTERVAL_S)
            self.assertEqual(channel.reactor.getDelayedCalls(), [])

    def test_bounded(self) -> None:
        """A page that is open for long gets the samples again when they were thinned out, and so keeps few."""
        channel = UnreachableChannel()
        states = ClusterMonitor(cast(Channel, channel)).follow()
        kept: list[Any] = []
        for _ in range(2 * MAX_SAMPLES):
            waiting = Deferred.fromCoroutine(anext(states))
            channel.reactor.advance(0 if waiting.called else INTERVAL_S)
            state = cast(Any, self.successResultOf(waiting))
            kept = state["samples"] if state["isComplete"] else kept + state["samples"]
        self.assertLessEqual(len(kept), MAX_SAMPLES)
        self.assertLessEqual(kept[0]["time"] - kept[0]["span"], 0)
        self.successResultOf(Deferred.fromCoroutine(states.aclose()))

    def test_failure(self) -> None:
        """If sampling fails while a follower is busy, it starts again for the follower's next state."""
        channel = UnreachableChannel()
        monitor = ClusterMonitor(cast(Channel, channel))
        states = monitor.follow()
        self.successResultOf(Deferred.fromCoroutine(anext(states)))
        channel.error = ValueError("unexpected response")
        channel.reactor.advance(INTERVAL_S)
        channel.error = NoLeaderError()
        self.successResultOf(Deferred.fromCoroutine(anext(states)))
        self.successResultOf(Deferred.fromCoroutine(states.aclose()))
        self.assertEqual(channel.reactor.getDelayedCalls(), [])

    def test_refused_user_is_not_an_outage(self) -> None:
        for error, state in (
            (UserEmptyError(), "not signed in"),
            (AuthFailedError(), "not signed in"),
            (NoLeaderError(), "unreachable"),
        ):
            channel = UnreachableChannel()
            channel.error = error
            answer = self.successResultOf(Deferred.fromCoroutine(ClusterMonitor(channel).health()))
            self.assertEqual(answer["health"]["state"], state)

    def test_refusing_member(self) -> None:
        """A member that does not know the user is not asked again for the header, which would fill its audit log."""

        async def probe(server: Channel) -> MetricsResponse:
            return MetricsResponse(ScrapedMetrics())

        self.patch(monitoring, "probe", probe)
        channel = PairChannel(UserEmptyError())
        monitor = ClusterMonitor(cast(Channel, channel))
        for _ in range(3):
            answer = cast(Any, self.successResultOf(Deferred.fromCoroutine(monitor.health())))
            self.assertEqual((answer["health"]["state"], len(channel.refused)), ("healthy", 1))
            channel.reactor.advance(IDLE_INTERVAL_S)

    def test_standby(self) -> None:
        """An endpoint that says that it does not serve is a standby."""
        channel = PairChannel(NotServingError())
        channel.endpoints = channel.selected_endpoints = (*channel.endpoints, OTHER)
        states = ClusterMonitor(cast(Channel, channel)).follow()
        state = cast(Any, self.successResultOf(Deferred.fromCoroutine(anext(states))))
        self.assertEqual(state["standbys"], [{"url": OTHER.text, "state": STANDBY_WAITS}])
        self.successResultOf(Deferred.fromCoroutine(states.aclose()))

    def test_latency(self) -> None:
        """The latency is measured with one connection, which is closed when the last follower leaves."""
        channel = SingleMemberChannel()
        monitor = ClusterMonitor(cast(Channel, channel))
        states = monitor.follow()
        for _ in range(2):
            state = cast(Any, self.successResultOf(Deferred.fromCoroutine(anext(states))))
            self.assertEqual(state["samples"][0]["members"]["1"].latency_ms, 0)
            channel.reactor.advance(INTERVAL_S)
        first, *others = channel.measured
        self.assertEqual((set(others), channel.closed.count(first)), ({first}, 0))
        self.successResultOf(Deferred.fromCoroutine(states.aclose()))
        self.assertEqual(channel.closed.count(first), 1)
        self.assertEqual(channel.reactor.getDelayedCalls(), [])
