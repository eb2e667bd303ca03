"""Members that start again without their data cost no acknowledged write."""

from dataclasses import replace
from pathlib import Path

from twisted.internet.task import deferLater

from tests.simulation.actors.connection import Connection
from tests.simulation.checks.truth import Violation
from tests.simulation.distance import PLAN, TIMEOUT_S
from tests.simulation.machines.chance import seeded_chance
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import World, scratch
from twistedkv.pb.methods import PUT, RANGE
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedkv.server.core.histories import MemberHistories

LONG_S = 15.0  # This is enough for many elections.


class LostDiskCase(SeedsCase):
    def play(self, scene):
        """Run a coroutine function with the three machines of a cluster that has acknowledged ``owner = shop``."""
        self.world = world = World(0, Path(self.enterContext(scratch())), **PLAN | {"replicas": 0})

        async def whole():
            machines = list(world.machines.values())
            await self.put(machines[0], b"owner", b"shop")
            await self.sleep(2)
            await scene(*machines)

        with seeded_chance(world.seed), world._watching_the_log():
            world.cluster.found()
            world.wait_for(whole())

    def sleep(self, seconds):
        return deferLater(self.world.clock, seconds)

    async def ask(self, machine, method, request):
        end_s = self.world.clock.seconds() + LONG_S
        while not machine.serves:
            self.assertLess(self.world.clock.seconds(), end_s)
            await self.sleep(0.1)
        return await Connection.as_root(machine).ask(method, request, TIMEOUT_S)

    async def put(self, machine, key, value):
        await self.ask(machine, PUT, PutRequest(key=key, value=value))

    async def values(self, machine, key):
        found = await self.ask(machine, RANGE, RangeRequest(key=key))
        return [pair.value for pair in found.kvs]


class LostVoteTests(LostDiskCase):
    """While c is down, a and b acknowledge a write. Then a goes down, and b loses its disk."""

    def lose_second_copy(self, *, is_stale_member_first):
        async def scene(a, b, c):
            c.kill(power_cut=True)
            await self.sleep(3)
            await self.put(a, b"order", b"paid")
            a.kill(power_cut=True)
            b.lose_disk()
            for machine in (c, b) if is_stale_member_first else (b, c):
                machine.start()
                await self.sleep(2)
            await self.sleep(LONG_S)
            self.assertEqual((b.serves, c.serves), (False, False))
            self.assertGreater(b.lives, 2)
            a.start()
            self.assertEqual(await self.values(c, b"order"), [b"paid"])

        self.play(scene)

    def test_member_that_can_ask(self):
        self.lose_second_copy(is_stale_member_first=True)
        self.assertEqual(self.world.counts["history refused"], 0)

    def test_member_that_starts_alone(self):
        self.lose_second_copy(is_stale_member_first=False)

    def test_the_write_is_lost_without_the_comparison(self):
        self.patch(MemberHistories, "admit", lambda *_, **__: None)
        self.assertRaises(Violation, self.lose_second_copy, is_stale_member_first=False)


class _NoChecks:
    """Takes the place of the checks, which know only one history."""

    def __init__(self):
        self.commit_at_renewal = {}

    def __getattr__(self, name):
        return lambda *_: None


class LastCopyTests(LostDiskCase):
    """While a is down, b and c lose their disks and begin a longer history. Then a returns."""

    def owner_in_last_copy(self):
        """The value that a serves after ``--force-new-cluster``."""
        values = []

        async def scene(a, b, c):
            a.kill(power_cut=True)
            self.world.checks = _NoChecks()
            for machine in (b, c):
                machine.lose_disk()
            for machine in (b, c):
                machine.start()
            for _ in range(20):
                await self.put(b, b"owner", b"nobody")
            a.start()
            await self.sleep(LONG_S)
            await self.put(b, b"owner", b"nobody")  # A forgotten member does not stop a restored cluster.
            a.kill(power_cut=False)
            a.config = replace(a.config, force_new_cluster=True)
            a.start()
            values.extend(await self.values(a, b"owner"))

        self.play(scene)
        return values

    def test_the_survivor_keeps_its_data(self):
        self.assertEqual(self.owner_in_last_copy(), [b"shop"])

    def test_it_is_overwritten_without_the_comparison(self):
        self.patch(MemberHistories, "admit", lambda *_, **__: None)
        self.assertEqual(self.owner_in_last_copy(), [b"nobody"])
