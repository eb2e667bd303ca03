"""When leadership leaves a slow member, and when it stays."""

from itertools import pairwise, product

from twisted.internet.defer import ensureDeferred

from tests.simulation.distance import TIMEOUT_S, DistantCase, firewall
from tests.simulation.slowness import SLOWNESS, move_away, starve
from tests.support.selection import slow
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.raft.messages import Message, MessageType
from twistedkv.server.etcdfiles.writer import copy_state

AIM_S = 30


def followers(world):
    return [machine for machine in world.machines.values() if not (machine.leads or machine.config.replica)]


async def moves_in(world, seconds):
    before = world.checks.elections
    await world.sleep(seconds)
    return world.checks.elections - before


async def move_leader(world, target):
    await world.connect("leader").ask(methods.MOVE_LEADER, pb.MoveLeaderRequest(targetID=target.member_id), TIMEOUT_S)


async def restart(world, machine):
    machine.stop()
    while machine.process is not None:
        await world.sleep(0.1)
    machine.start()
    while not machine.serves:
        await world.sleep(0.1)


class NearCase(DistantCase):
    """The members are 2 ms apart. A scenario gets the world, its leader, and ``arguments``."""

    def play(self, scenario, *arguments, **changes):
        async def near(world):
            world.network.delay_s = lambda: 0.001
            await world.sleep(10)
            await scenario(world, world.machine("leader"), *arguments)

        super().play(near, **changes)


class SlowLeaderTests(NearCase):
    @slow
    def test_a_slow_leader_is_replaced_once_and_no_write_fails(self):
        async def scenario(world, leader, slow_down):
            connection, took_s, elections = world.connect("follower"), [], world.checks.elections
            slow_down(leader)
            end_s = world.clock.seconds() + AIM_S
            while (began_s := world.clock.seconds()) < end_s:
                await connection.ask(methods.PUT, pb.PutRequest(key=b"k"), TIMEOUT_S)
                took_s.append(world.clock.seconds() - began_s)
                await world.sleep(0.1)
            self.assertLess(max(took_s[-10:]), 0.02)
            self.assertEqual(world.machine("leader").member.state.applier.store.revision, 1 + len(took_s))
            self.assertEqual((world.checks.elections - elections, leader.member.metrics.slow_leader_transfers), (1, 1))

        for size, slow_down in product((3, 5), SLOWNESS.values()):
            self.play(scenario, slow_down, size=size)

    @slow
    def test_leadership_moves_to_the_member_that_reaches_all(self):
        """Neither an operator's choice nor maintenance prevents that, and it returns after the link is repaired."""

        async def scenario(world, leader):
            connection, (separated, third) = world.connect("follower"), followers(world)
            move_away(third)
            await move_leader(world, leader)
            leader.member.state.database.count_defragmentation(1)
            firewall(world, leader, [separated])
            self.assertEqual((await moves_in(world, AIM_S), third.leads), (1, True))
            await connection.ask(methods.PUT, pb.PutRequest(key=b"k"), 0.3)
            world.network.heal()
            self.assertEqual(await moves_in(world, 120), 1)

        self.play(scenario)

    @slow
    def test_a_rolling_restart_passes_over_the_distant_member(self):
        async def scenario(world, leader):
            near, distant = followers(world)
            move_away(distant)
            await world.sleep(10)
            await restart(world, near)
            await world.sleep(0.5)
            await restart(world, leader)
            self.assertTrue(near.leads)

        self.play(scenario)

    @slow
    def test_an_unfit_member_is_passed_over(self):
        def stuck(machine):
            machine.condition.log.hangs = True

        def stopping(machine):
            machine.member.leadership.exchange.stop()

        def slow_disk(machine):
            machine.member.wal.writer.average_sync_s = 0.3

        def corrupt(machine):
            alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=machine.member_id, alarm=pb.CORRUPT)
            ensureDeferred(machine.world.connect("leader").ask(methods.ALARM, alarm, TIMEOUT_S))

        async def scenario(world, leader, spoil):
            best, *others = followers(world)
            for machine in others:
                move_away(machine, 0.004)
            move_away(leader)
            spoil(best)
            await world.connect("leader").ask(methods.ALARM, pb.AlarmRequest(), TIMEOUT_S)  # This appends an entry.
            await world.sleep(AIM_S)
            self.assertIn(world.machine("leader"), others)

        for spoil in (stuck, stopping, slow_disk, corrupt):
            self.play(scenario, spoil, size=5)


class StayingLeaderTests(NearCase):
    @slow
    def test_a_slow_follower_or_a_slow_cluster(self):
        async def scenario(world, leader, slow_down):
            first, second = followers(world)
            slow_down(first)
            self.assertEqual(await moves_in(world, 2 * AIM_S), 0)
            slow_down(second)
            slow_down(leader)
            self.assertEqual(await moves_in(world, 2 * AIM_S), 0)

        for slow_down in SLOWNESS.values():
            self.play(scenario, slow_down)

    @slow
    def test_short_episodes_do_not_add_up(self):
        async def scenario(world, leader):
            for _ in range(4):
                starve(leader)
                world.clock.callLater(10, leader.repair)
                self.assertEqual(await moves_in(world, AIM_S), 0)

        self.play(scenario)

    @slow
    def test_maintenance(self):
        async def scenario(world, leader):
            member = leader.member
            starve(leader)
            for change in (
                (member.state.database, "defragmentations", 1),
                (member.state.sweeper, "is_running", True),
                (member.leadership, "_queued_handshakes", lambda: 1000),
            ):
                patch = self.patch(*change)
                self.assertEqual(await moves_in(world, AIM_S), 0, change)
                patch.restore()
            snapshot = await copy_state(member.state, member.config.data_dir, lambda: True)
            self.assertEqual(await moves_in(world, AIM_S), 0)
            snapshot.discard(member.state.database)
            self.assertEqual(await moves_in(world, AIM_S), 1)

        self.play(scenario)

    @slow
    def test_a_busy_leader_is_judged_by_its_distance(self):
        async def scenario(world, leader):
            leader.condition.cpu_share = 0.9
            starve(leader, pause_s=0.06, period_s=0.07)
            self.assertEqual(await moves_in(world, 2 * AIM_S), 0)
            move_away(leader)
            self.assertEqual(await moves_in(world, AIM_S), 1)

        self.play(scenario)

    @slow
    def test_the_option(self):
        async def scenario(world, leader):
            object.__setattr__(leader.member.config, "auto_leader_transfer", False)
            move_away(leader)
            self.assertEqual(await moves_in(world, 2 * AIM_S), 0)

        self.play(scenario)

    @slow
    def test_a_voter_without_the_extensions(self):
        async def scenario(world, leader):
            world.network.without_extensions.add(followers(world)[0].member_id)
            move_away(leader)
            self.assertEqual(await moves_in(world, 2 * AIM_S), 0)

        self.play(scenario, size=5)

    @slow
    def test_the_operators_choice_stands_until_it_is_much_slower(self):
        async def scenario(world, leader, role):
            chosen = world.machine(role)
            move_away(chosen, 0.05)
            await world.sleep(5 if chosen is leader else 0)
            await move_leader(world, chosen)
            self.assertEqual(await moves_in(world, 2 * AIM_S), 0)
            move_away(chosen, 0.2)
            self.assertEqual(await moves_in(world, AIM_S), 1)

        for role in ("follower", "leader"):
            self.play(scenario, role)

    @slow
    def test_the_operators_choice_stands_if_the_target_learns_of_it_late(self):
        async def scenario(world, leader):
            chosen = world.machine("follower")
            move_away(chosen)
            await world.sleep(5)
            world.network.without_extensions.add(chosen.member_id)
            await move_leader(world, chosen)
            world.network.without_extensions.clear()
            self.assertEqual(await moves_in(world, 2 * AIM_S), 0)

        self.play(scenario)

    @slow
    def test_a_move_before_the_leaders_removal_does_not_stand(self):
        async def scenario(world, leader):
            distant = world.machine("follower")
            move_away(distant)
            await move_leader(world, distant)
            await world.sleep(1)
            removal = pb.MemberRemoveRequest(ID=leader.member_id)
            await world.connect("leader").ask(methods.MEMBER_REMOVE, removal, TIMEOUT_S)
            self.assertEqual(await moves_in(world, AIM_S), 1)

        self.play(scenario, size=5)


class MoveBackoffTests(NearCase):
    @slow
    def test_slowness_that_follows_the_leader_causes_one_move_even_with_restarts(self):
        async def scenario(world, leader):
            for machine in world.machines.values():
                machine.condition.network_delay_s = lambda _, machine=machine: 0.05 * machine.leads
            self.assertEqual(await moves_in(world, 300), 1)
            for machine in list(world.machines.values()):
                await restart(world, machine)
                await world.sleep(2)
            self.assertEqual(await moves_in(world, 300), 0)

        self.play(scenario)

    @slow
    def test_a_move_that_has_helped_allows_another_after_two_minutes(self):
        async def scenario(world, leader):
            move_away(leader)
            self.assertEqual(await moves_in(world, 130), 1)
            leader.repair()
            move_away(world.machine("leader"))
            self.assertEqual(await moves_in(world, AIM_S), 1)

        self.play(scenario)

    @slow
    def test_a_transfer_is_repeated_if_the_slow_leader_wins_its_election(self):
        async def scenario(world, leader):
            attempts_s = []

            def elect_the_leader(message):
                attempts_s.append(world.clock.seconds())
                returned = Message(MessageType.TIMEOUT_NOW, message.sender, message.to, message.term + 1)
                leader.member.cluster.replication.received(returned)

            for machine in followers(world):
                machine.member.cluster.replication.route(MessageType.TIMEOUT_NOW, elect_the_leader)
            move_away(leader)
            self.assertEqual(await moves_in(world, 60), 2)
            self.assertEqual((attempts_s[1] - attempts_s[0]) // 10 * 10, 20)

        self.play(scenario)

    @slow
    def test_a_transfer_is_repeated_if_another_slow_member_wins_the_election(self):
        async def scenario(world, leader):
            other, *healthy = followers(world)
            attempts_s = []

            def elect_the_other(message):
                attempts_s.append(world.clock.seconds())
                other.member.cluster.replication.received(
                    Message(MessageType.TIMEOUT_NOW, other.member_id, message.sender, message.term)
                )

            for machine in healthy:
                machine.member.cluster.replication.route(MessageType.TIMEOUT_NOW, elect_the_other)
            move_away(leader)
            move_away(other)
            await world.sleep(60)
            self.assertTrue(other.leads)
            self.assertEqual([(later - earlier) // 10 * 10 for earlier, later in pairwise(attempts_s)], [20])

        self.play(scenario, size=5)

    @slow
    def test_a_transfer_has_not_failed_if_leadership_returns_at_once(self):
        async def scenario(world, leader):
            move_away(leader)
            while not leader.member.metrics.slow_leader_transfers:
                await world.sleep(0.05)
            world.machine("leader").member.wal.node.transfer_leader(leader.member_id)
            self.assertEqual(await moves_in(world, 60), 1)
            self.assertTrue(leader.leads)

        self.play(scenario)

    @slow
    def test_failed_transfers_become_rare(self):
        async def scenario(world, leader):
            attempts_s = []
            for machine in followers(world):
                replication = machine.member.cluster.replication
                replication.route(MessageType.TIMEOUT_NOW, lambda _: attempts_s.append(world.clock.seconds()))
            move_away(leader)
            await world.sleep(560)
            self.assertEqual([(later - earlier) // 10 * 10 for earlier, later in pairwise(attempts_s)], [20, 480])
            self.assertEqual(leader.member.metrics.slow_leader_transfers, 0)

        self.play(scenario)
