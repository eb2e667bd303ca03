"""A cluster without faults, whose members are 100 ms apart. Clients are next to their member."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from twisted.internet.defer import succeed
from twisted.internet.task import deferLater

from tests.simulation.actors.connection import Connection
from tests.simulation.machines.chance import seeded_chance
from tests.simulation.seedscase import SeedsCase
from tests.simulation.world import World, scratch
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import MEMBER_ADD
from twistedkv.protocols.sockets.loopback import LoopbackTransport
from twistedkv.state.auth.store import ROOT

ROUND_TRIP_S = 0.1
TIMEOUT_S = 10.0
ROLES = ("leader", "follower", "replica")
PLAN = {
    "size": 3,
    "replicas": 1,
    "hosts": 4,
    "has_low_limits": False,
    "has_extensions": True,
    "has_plain_member": False,
    "has_firewalls": True,
    "pre_vote": True,
    "snapshot_count": 100_000,
    "catch_up_entries": 5_000,
    "value_cache_bytes": 1 << 30,
    **dict.fromkeys(("certificates", "backups", "sqlite", "encryption", "strict", "compares"), False),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class _SimulatedEndpoint(Endpoint):
    machine: Any

    def dial(self, reactor, timeout_s):
        return self

    def connect(self, factory):
        protocol = factory.buildProtocol(None)
        self.machine.process.accept(LoopbackTransport(self.machine.world.clock, protocol), ROOT)
        return succeed(protocol)


class DistantWorld(World):
    """Three voters and a replica, without random clients."""

    def play(self, scenario):
        """Start the cluster, and run a coroutine function."""
        self.network.delay_s = lambda: ROUND_TRIP_S / 2
        with seeded_chance(self.seed), self._watching_the_log():
            self.cluster.found()
            self.wait_for(self._add_replica())
            self.wait_for(scenario(self))

    async def _add_replica(self):
        await self._until_all_serve()
        request = pb.MemberAddRequest(peerURLs=[self.cluster.new_url()], isLearner=True)
        await self.connect("leader").ask(MEMBER_ADD, request, TIMEOUT_S)
        self.cluster.add_machines()
        await self._until_all_serve()

    async def _until_all_serve(self):
        while not all(machine.serves for machine in self.machines.values()):
            await self.sleep(0.5)

    def sleep(self, seconds):
        return deferLater(self.clock, seconds)

    def machine(self, role):
        def role_of(machine):
            return "leader" if machine.leads else "replica" if machine.config.replica else "follower"

        return next(machine for machine in self.machines.values() if role_of(machine) == role)

    def connect(self, role):
        return Connection.as_root(self.machine(role))

    def channel(self, role):
        """A channel of the Python client."""
        endpoint = _SimulatedEndpoint(role, "localhost", 0, secure=False, socket=role, machine=self.machine(role))
        return Channel([endpoint], self.clock, timeout_s=TIMEOUT_S)


def firewall(world, one, others):
    for other in others:
        world.network.cut(one.member_id, other.member_id)
        world.network.cut(other.member_id, one.member_id)


class DistantCase(SeedsCase):
    def play(self, scenario, **changes):
        with scratch() as directory:
            DistantWorld(0, Path(directory), **PLAN | changes).play(scenario)
