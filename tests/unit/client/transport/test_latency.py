"""A channel leaves a slow server for one that is clearly faster, and otherwise stays where it is."""

from random import Random

from twisted.internet.task import LoopingCall, deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside import memorycluster
from tests.support.selection import slow
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.kv.watcher import Watcher
from twistedkv.client.transport.latency import is_clearly_faster
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import COMPACT, DEFRAGMENT, LEASE_KEEP_ALIVE, MEMBER_LIST, PUT, RANGE, SNAPSHOT, STATUS, WATCH
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.server.lease.forward import BATCH_INTERVAL_S


class ComparisonTests(SynchronousTestCase):
    def test_needs_a_large_and_repeated_advantage(self):
        for candidate_s, current_s, expected in (
            ([0.005] * 36, [0.09] * 36, True),
            ([0.005] * 36, [0.005, 0.005, 0.005, 0.2] * 9, True),
            ([0.001] * 36, [0.04] * 36, False),
            ([0.09] * 36, [0.18] * 36, False),
            ([0.005] * 36, [3] * 3 + [0.005] * 33, False),
        ):
            self.assertEqual(is_clearly_faster(candidate_s, current_s), expected, current_s)

    def test_equal_loss_is_rarely_mistaken_for_an_advantage(self):
        choose = Random(0).choices
        for share in (0.1, 0.15, 0.3):
            times_s = [choose((0.2, 0.005), (share, 1 - share), k=36) for _ in range(1000)]
            self.assertLess(sum(map(is_clearly_faster, times_s, times_s[1:])), 10)


class SlowServerTests(memorycluster.MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.patch(memorycluster, "_STEP_S", 0.015)
        self.cluster.replace(self.member.table.by_path[MEMBER_LIST.path])
        self.clock, self.starved = self.cluster.reactor, {1}
        self.scheduler = LoopingCall(self.run_starved)
        self.scheduler.clock = self.clock
        self.scheduler.start(0.2)

    def tearDown(self):
        self.scheduler.stop()
        super().tearDown()

    def run_starved(self):
        self.cluster.silent.clear()
        self.cluster.pump()
        self.cluster.silent |= self.starved

    def writer(self, *ports, value=b"", **options):
        """A channel that keeps writing, and adds the revisions to its attribute ``written``."""
        channel = self.channel(*ports, **options)
        channel.written = []

        async def write():
            while True:
                channel.written.append((await channel.unary(PUT, pb.PutRequest(key=b"k", value=value))).header.revision)
                await deferLater(self.clock, 0.65)

        self.background(write())
        return channel

    def watch(self, channel, key):
        responses = []

        async def collect():
            async for response in Watcher(channel, pb.WatchCreateRequest(key=key)):
                responses.append(response)

        self.background(collect())
        return responses

    def port(self, channel):
        return channel._selector.current.endpoint.port

    def open_ports(self):
        return [port for port, wire in self.cluster._wires if wire.client.connected]

    def test_no_write_or_event_is_lost_or_repeated(self):
        channel = self.writer(1, 2)
        responses = self.watch(channel, b"k")
        self.cluster.advance(30)
        self.assertEqual(self.open_ports(), [2])
        self.assertEqual(channel.written, list(range(2, len(channel.written) + 2)))
        seen = [event.kv.mod_revision for response in responses for event in response.events]
        self.assertEqual(seen, [revision for revision in channel.written if revision > responses[0].header.revision])

    def test_lease_and_quiet_watch_move_despite_a_compaction(self):
        channel = self.channel(1, 2)
        lease, responses = Lease(channel, 4), self.watch(channel, b"quiet")
        self.begin(lease.grant())
        self.cluster.advance(1)
        for _ in range(3):
            self.member.answer("Put", pb.PutRequest(key=b"k"))
        self.member.answer("Compact", pb.CompactionRequest(revision=4))
        self.cluster.advance(35)
        self.run_now(channel.unary(PUT, pb.PutRequest(key=b"quiet")))
        self.assertEqual([len(response.events) for response in responses], [0, 1])
        self.assertEqual((self.open_ports(), lease.is_alive), ([2], True))
        self.run_now(lease.revoke())

    def test_a_watch_resumes_from_its_last_event_because_etcd_may_report_progress_early(self):
        watcher = Watcher(self.writer(1, 2), pb.WatchCreateRequest(key=b"quiet", start_revision=2))

        async def follow():
            return [response async for response in watcher]

        self.background(follow())
        self.cluster.advance(30)
        self.assertEqual((self.open_ports(), watcher.next_revision), ([2], 2))

    def test_watch_follows_calls_that_a_timeout_has_moved(self):
        channel = self.writer(1, 2)
        self.watch(channel, b"k")
        self.cluster.advance(5.05)
        self.background(channel.unary(RANGE, pb.RangeRequest(key=b"k"), 0.01))
        self.cluster.advance(1)
        self.assertEqual(self.port(channel), 2)
        self.cluster.advance(25)
        self.assertEqual(self.open_ports(), [2])

    def test_other_streams_stay_until_a_reconnect(self):
        channel = self.writer(1, 2)
        self.begin(channel.stream(WATCH))
        self.cluster.advance(30)
        self.assertEqual(self.open_ports(), [1, 2])
        channel.reconnect()
        self.cluster.advance(1)
        self.assertEqual(self.open_ports(), [2])

    def test_reads_are_linearizable_just_after_a_move(self):
        calls, request = [], pb.RangeRequest(key=b"k", serializable=True)
        self.cluster.replace(ServerMethod(RANGE, lambda call: (calls.append(call.message), call.reply(b""))))
        channel = self.writer(1, 2)
        for _ in range(8):
            self.cluster.advance(4)
            if self.port(channel) == 2:
                self.run_now(channel.unary(RANGE, request))
        self.assertEqual([pb.RangeRequest.FromString(calls[at]).serializable for at in (0, -1)], [False, True])

    @slow
    def test_clients_spread_over_time_and_servers(self):
        channels, moved = [self.writer(1, 2, 3) for _ in range(8)], set()
        for _ in range(30):
            self.cluster.advance(1)
            moved.add(sum(self.port(channel) != 1 for channel in channels))
        self.assertGreater(len(moved), 4)
        self.assertEqual(set(map(self.port, channels)), {2, 3})

    @slow
    def test_does_not_return_soon_if_the_slowness_follows(self):
        channel = self.writer(1, 2)
        self.cluster.advance(30)
        self.starved = {2}
        self.cluster.advance(280)
        self.assertEqual(self.port(channel), 2)

    @slow
    def test_compares_ever_less_often_if_all_are_slow(self):
        self.starved = {1, 2}
        channel = self.writer(1, 2)
        self.cluster.advance(300)
        self.assertEqual(self.port(channel), 1)
        self.assertIn(self.cluster.accepted.count(2), (3, 4, 5))

    def test_calls_about_one_member_go_to_the_first_that_responds(self):
        self.cluster.replace(ServerMethod(STATUS, lambda call: call.reply(b"")))
        self.cluster.replace(ServerMethod(DEFRAGMENT, lambda call: call.reply(b"")))
        self.cluster.replace(ServerMethod(SNAPSHOT, lambda call: call.finish()))
        channel = self.writer(1, 2)
        self.cluster.advance(30)
        self.starved = set()
        self.cluster.advance(1)
        for call in (
            channel.unary(STATUS, pb.StatusRequest()),
            channel.unary(DEFRAGMENT, pb.DefragmentRequest()),
            channel.stream(SNAPSHOT),
        ):
            self.assertEqual(self.open_ports(), [2])
            self.run_now(call)
            self.assertEqual((self.open_ports(), self.port(channel)), ([2, 1], 2))
            self.cluster.disconnect(1)
        self.cluster.stop(1)
        self.run_now(channel.unary(STATUS, pb.StatusRequest()))

    def test_calls_about_one_member_wait_for_a_connection_to_the_slow_server(self):
        self.cluster.replace(ServerMethod(STATUS, lambda call: call.reply(b"")))
        channel = self.writer(1, 2, timeout_s=5)
        self.cluster.advance(30)
        self.scheduler.stop()
        self.scheduler.start(1, now=False)
        status = self.begin(channel.unary(STATUS, pb.StatusRequest()))
        self.cluster.advance(4)
        self.successResultOf(status)
        self.assertEqual((channel._selector.for_member_calls.current.endpoint.port, self.port(channel)), (1, 2))

    def test_auto_sync_keeps_the_member_that_was_left(self):
        selector = self.channel(1, 2, 3)._selector
        first, second, third = selector.links
        selector.leave_for(second)
        self.run_now(selector.update([third.endpoint]))
        self.assertEqual(selector.for_member_calls.links, [third, second, first])
        self.assertIs(selector.for_member_calls.current, first)

    def test_avoids_servers_that_refuse_calls(self):
        self.cluster.learners.add(2)
        self.cluster.down.add(3)
        self.writer(1, 2, 3)
        self.cluster.advance(17)
        self.assertEqual((self.cluster.accepted, self.open_ports()), ([1, 1, 2], [1]))

    def test_avoids_another_cluster(self):
        def answer(call):
            header = pb.ResponseHeader(cluster_id=id(call.peer))
            call.reply(pb.MemberListResponse(header=header).SerializeToString())

        self.cluster.replace(ServerMethod(MEMBER_LIST, answer))
        channel = self.writer(1, 2)
        self.cluster.advance(30)
        self.assertEqual(self.port(channel), 1)

    def test_no_comparison_if_healthy_or_pinned_or_for_large_or_long_calls(self):
        self.writer(2, 3)
        self.writer(1)
        self.writer(1, 3, value=bytes(70_000))
        self.cluster.replace(ServerMethod(COMPACT, lambda call: call.reply(b"")))
        channel = self.channel(1, 3)
        for _ in range(20):
            self.background(channel.unary(COMPACT, pb.CompactionRequest()))
            self.cluster.advance(0.85)
        self.assertEqual(self.cluster.accepted, [2, 1, 1, 1])

    def test_no_comparison_if_the_event_loop_is_blocked(self):
        self.patch(memorycluster, "_STEP_S", 0.1)
        self.writer(1, 2)
        self.cluster.advance(30)
        self.assertEqual(self.cluster.accepted, [1])

    def test_closing_ends_a_comparison(self):
        channel = self.writer(1, 2)
        self.cluster.advance(14)
        self.assertEqual(self.open_ports(), [1, 1, 2])
        self.cluster.silent.clear()
        self.run_now(channel.close())
        self.assertEqual(self.open_ports(), [])


class OverloadTests(memorycluster.MemoryClusterCase):
    """All servers are equally slow for clients that only renew a lease."""

    def setUp(self):
        super().setUp()
        self.patch(memorycluster, "_STEP_S", 0.01)
        self.clock, self.renewals, self.probes_s = self.cluster.reactor, 0, []

    def run_clients(self, count, renewal_s, probe_s, ttl_s=10, seconds=60):
        """``renewal_s`` and ``probe_s`` return the time for which a server delays its answer."""

        def keep_alive(call):
            def renew(_):
                self.renewals += 1
                self.clock.callLater(renewal_s(), call.send, pb.LeaseKeepAliveResponse(TTL=ttl_s).SerializeToString())

            call.on_message = renew

        def list_members(call):
            self.probes_s.append(self.clock.seconds())
            response = pb.MemberListResponse(header=pb.ResponseHeader(cluster_id=1))
            self.clock.callLater(probe_s(), call.reply, response.SerializeToString())

        self.cluster.replace(ServerMethod(LEASE_KEEP_ALIVE, keep_alive))
        self.cluster.replace(ServerMethod(MEMBER_LIST, list_members))
        leases = [Lease(self.channel(1, 2, 3), ttl_s) for _ in range(count)]
        for lease in leases:
            self.run_now(lease.grant())
        self.cluster.advance(seconds)
        for lease in leases:
            self.run_now(lease.revoke())
            self.run_now(lease._channel.close())
        self.cluster.advance(1)

    def test_batched_renewals_start_no_comparison(self):
        self.run_clients(1, lambda: BATCH_INTERVAL_S + 0.03, lambda: 0.03)
        self.assertEqual((self.probes_s, self.cluster.accepted), ([], [1]))

    def test_a_comparison_asks_each_server_once_and_the_starts_are_spread(self):
        self.run_clients(30, lambda: 0.15, lambda: 0.15, seconds=30)
        self.assertEqual(len(self.probes_s), 30 * 3)
        self.assertGreater(self.probes_s[-1] - self.probes_s[0], 8)

    def test_one_very_slow_call_does_not_prolong_a_comparison(self):
        first = iter([0.9])
        self.run_clients(1, lambda: next(first, 0.15), lambda: 0.15, seconds=30)
        self.assertEqual(len(self.probes_s), 3)

    def test_no_other_server_is_asked_if_the_own_one_lists_the_members_quickly(self):
        self.run_clients(1, lambda: 0.15, lambda: 0.01)
        self.assertEqual(set(self.cluster.accepted), {1})
        self.assertIn(len(self.probes_s), range(1, self.renewals))

    def test_fewer_requests_than_renewals_if_the_delays_vary(self):
        random = Random(0)
        self.run_clients(10, lambda: random.uniform(0, 0.3), lambda: random.uniform(0, 0.3))
        self.assertIn(len(self.probes_s), range(1, self.renewals))

    def test_fewer_requests_than_renewals_of_a_long_lease(self):
        self.run_clients(1, lambda: 0.15, lambda: 0.15, ttl_s=60, seconds=250)
        self.assertIn(len(self.probes_s), range(1, self.renewals))
