"""All who act in one run, as its plan says."""

from collections.abc import Callable
from random import Random
from typing import Any

from twisted.internet.defer import Deferred

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.administrator import Administrator
from tests.simulation.actors.certificates import AuthorityChanger, KeyLoser, redeem
from tests.simulation.actors.clients import END_KEY, FIRST_KEY, SimulatedClient
from tests.simulation.actors.crosschecking import KeyCrosschecker, LeaseCrosschecker
from tests.simulation.actors.doctor import Doctor
from tests.simulation.actors.guests import Browser, Doorkeeper, Guest
from tests.simulation.actors.http.clients import HTTPClient
from tests.simulation.actors.http.following import Poller, Streamer
from tests.simulation.actors.http.guests import HTTPGuest
from tests.simulation.actors.http.locking import Locker
from tests.simulation.actors.leasing import Owner
from tests.simulation.actors.moving import move_first_member
from tests.simulation.actors.oldprogram import Finisher, OldProgram
from tests.simulation.actors.residents import Resident
from tests.simulation.actors.tenants import TENANTS, Auditor, Landlord, Tenant
from tests.simulation.actors.v2clients import V2Client
from tests.simulation.actors.watching import SimulatedWatcher
from tests.simulation.checks.buffers import check_buffers
from tests.simulation.checks.restores import check_restore, check_retention
from tests.simulation.checks.secrecy import check_secrecy
from tests.simulation.checks.trust import KeptRecords
from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest, RedeemResponse


class Cast:
    """Starts the actors, and tells when they are done."""

    def __init__(self, world: Any) -> None:
        self._world = world
        self._actors: list[Actor] = []
        self._watchers: list[SimulatedWatcher] = []
        self._followers: list[Poller | Streamer] = []
        self.residents: list[Resident] = []

    def start_clients(self) -> None:
        """Start those who read and write."""
        world, plan, random = self._world, self._world.plan, self._world.random
        for number in range(plan.clients):
            kind = HTTPClient if plan.http and number % 2 else SimulatedClient
            self._start(kind(world, f"c{number}"))
        self._start(*(Owner(world, b"l%d" % number) for number in range(plan.owners)))
        self._start(*(V2Client(world) for _ in range(plan.v2_clients)))
        for number in range(plan.watchers):
            key, end = (b"k0", b"") if number == 1 else (FIRST_KEY, END_KEY)
            watcher = SimulatedWatcher(world, f"w{number}", key, end, random.choice([1, 1, 20]), random.random() < 0.5)
            self._watchers.append(watcher)
            world.clock.callLater(random.random() * plan.chaos_s / 2, watcher.start)
        if plan.http:
            self._start(Locker(world, "h0"), Locker(world, "h1"))
            self._followers = [Poller(world), Streamer(world)]
            for follower in self._followers:
                follower.start()
        if plan.users or plan.certificates:
            self._start(Doorkeeper(world, [Guest, HTTPGuest] if plan.http else [Guest]))
        if plan.certificates:
            self.residents = [Resident(world, "busy", pause_s=1.0), Resident(world, "idle", pause_s=8.0)]
            self._start(Browser(world), *self.residents, Repeater(world, 0.25, KeptRecords().check))
            self._start(KeyLoser(world))
        if plan.quotas:
            tenants = (Tenant(world, user, number) for number, user in enumerate(2 * TENANTS, 1))
            self._start(Landlord(world), Auditor(world), *tenants)
        if plan.encryption:
            self._start(Repeater(world, 10.0, _change_the_key), Repeater(world, 1.0, check_secrecy))
        if plan.backups:
            self._start(Repeater(world, 6.0, check_restore), Doctor(world))
            self._start(Repeater(world, 1.0, check_retention))
        self._start(Repeater(world, 0.25, _measure_buffers))

    def start_crosscheckers(self, random: Random) -> None:
        """Start those who ask another member after each answer."""
        self._start(KeyCrosschecker(self._world, "x", random), LeaseCrosschecker(self._world, b"lx", random))

    def start_administrators(self) -> None:
        """Start those who change the cluster."""
        self._start(Administrator(self._world))
        if self._world.seed % 8 == 7:  # without a throw of the dice, which would change all other runs
            move_first_member(self._world)
        if self._world.plan.certificates and self._world.random.random() < 0.5:
            self._start(AuthorityChanger(self._world), Finisher(self._world), OldProgram(self._world))

    def redeem(self, invitation: Invitation, request: RedeemRequest) -> Deferred[RedeemResponse]:
        """Be the client of a machine that joins."""
        return Deferred.fromCoroutine(redeem(self._world, invitation, request))

    def unfinished(self) -> str | None:
        """Who still waits for the cluster; None if nobody does."""
        for actor in self._actors:
            if actor.busy:
                return f"{type(actor).__name__} waits"
        for watcher in self._watchers:
            if watcher.expected() is not None:
                return f"a watch has not seen {watcher.expected()}"
        for follower in self._followers:
            if follower.missing() is not None:
                return f"the {type(follower).__name__} has not seen {follower.missing()}"
        for request in self._world.unanswered.values():
            return f"there is no response to {request}"
        return None

    def _start(self, *actors: Actor) -> None:
        for actor in actors:
            self._actors.append(actor)
            actor.start()


class Repeater(Actor):
    """Calls a function with the world, at random moments."""

    def __init__(self, world: Any, pause_s: float, function: Callable[[Any], None]) -> None:
        super().__init__(world, pause_s)
        self._function = function

    async def act(self) -> None:
        self._function(self.world)


def _change_the_key(world: Any) -> None:
    """The cluster may not have finished with the last one."""
    world.cluster.add_key()
    world.note("new key", 0)


def _measure_buffers(world: Any) -> None:
    for machine in world.machines.values():
        if machine.member is not None:
            check_buffers(machine.process)
