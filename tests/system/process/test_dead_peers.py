"""Ports close the connections of clients that have disappeared, with real TCP and shorter times."""

import socket
from collections.abc import Callable
from typing import Any

from twisted.internet.protocol import Factory, Protocol
from twisted.internet.selectreactor import SelectReactor
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.support.servers.faults.network import Machine, can_create_namespaces, run_in_new_network
from twistedkv.agent.listening import ListeningService
from twistedkv.protocols.sockets import deadpeers
from twistedkv.protocols.sockets.sharedport import listen_tcp

_CLIENTS = ("dead and idle", "dead with unacknowledged data", "alive and idle", "alive but not reading")


class DeadPeerTests(SynchronousTestCase):
    def test_only_dead_clients_are_disconnected(self) -> None:
        """The ports of a member and those of the agent close only the connections of dead clients."""
        if not can_create_namespaces():
            raise SkipTest("only root can create network namespaces")
        dead = {(port, client) for port in ("member", "agent") for client in _CLIENTS[:2]}
        self.assertEqual(run_in_new_network(_closed_connections), dead)


class _Accepted(Protocol):
    is_closed = False

    def connectionLost(self, reason: object = None) -> None:
        self.is_closed = True


def _closed_connections() -> set[tuple[str, str]]:
    """Connect each kind of client to each kind of port, and return those that the server closes."""
    deadpeers.IDLE_S, deadpeers.DEAD_S = 1, 4
    reactor: Any = SelectReactor()
    alive, dead = Machine(1), Machine(2)
    accepted: list[_Accepted] = []
    factory = Factory.forProtocol(lambda: accepted.append(_Accepted()) or accepted[-1])
    agent = ListeningService(reactor, ("0.0.0.0", 1), 10, factory)
    agent.startService()
    listen_tcp(reactor, 2, factory, 10, "0.0.0.0", shared=False)

    def run_until(condition: Callable[[], object]) -> None:
        deadline_s = reactor.seconds() + 60
        while not condition() and reactor.seconds() < deadline_s:
            reactor.iterate(0.1)

    sockets, connections = [], {}
    for port, number in {"agent": 1, "member": 2}.items():
        for client in _CLIENTS:
            machine = dead if client.startswith("dead") else alive
            sockets.append(machine.run(socket.create_connection, ("10.98.1.1", number)))
            run_until(lambda: len(accepted) == len(sockets))
            connections[port, client] = accepted[-1]
    for port in ("agent", "member"):
        connections[port, "alive but not reading"].transport.write(bytes(1 << 24))
    # The paused clients must outlast their first check, so they have waited longest when the others disappear.
    paused = reactor.callLater(deadpeers.DEAD_S, lambda: None)
    run_until(lambda: not paused.active())
    dead.unplug()
    for port in ("agent", "member"):
        connections[port, "dead with unacknowledged data"].transport.write(b"an event")
    run_until(lambda: sum(connection.is_closed for connection in accepted) >= 4)
    return {name for name, connection in connections.items() if connection.is_closed}
