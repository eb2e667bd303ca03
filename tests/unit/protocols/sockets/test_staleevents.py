"""A new port stays open if it reuses the descriptor of a socket whose event is still pending."""

import gc
import socket
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.internet.abstract import FileDescriptor
from twisted.internet.base import BasePort
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.protocol import ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.agent.dns.service import DNSService
from twistedkv.agent.nodes import Node
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.sockets.sharedport import listen_tcp
from twistedkv.protocols.sockets.writebatch import WriteBatch


class Writable(FileDescriptor):
    """A socket that has an event in the next poll."""

    def __init__(self, reactor, on_event):
        super().__init__(reactor)
        self.socket, self.peer = socket.socketpair()
        self.fileno = self.socket.fileno
        self.doWrite = lambda: on_event(self)
        self.startWriting()


class StaleEventTests(SynchronousTestCase):
    def setUp(self):
        if gc.isenabled():  # A collection could free a lower descriptor, which the port would get instead.
            gc.disable()
            self.addCleanup(gc.enable)
        self.reactor = EPollReactor()
        self.addCleanup(self.reactor._poller.close)
        self.addCleanup(self.reactor.waker.connectionLost, None)
        self.addCleanup(self.reactor.disconnectAll)
        self.listen_tcp().stopListening()  # With the first port, Twisted reserves a spare descriptor.
        self.reactor.iterate()

    def ports(self):
        self.reactor.iterate()
        return [each for each in self.reactor.getReaders() if isinstance(each, BasePort)]

    def check_stays_open(self, listen, *, count=1, hangs_up=False):
        """Handle one event by closing the sockets of the following ones, and by opening as many ports."""

        def replace_others(first):
            first.stopWriting()
            for each in others:
                each.stopWriting()
                each.socket.close()
            listen()

        first, *others = (Writable(self.reactor, replace_others) for _ in range(count + 1))
        for each in first, *others:
            self.addCleanup(each.socket.close)
            self.addCleanup(each.peer.close)
        if hangs_up:
            others[0].peer.shutdown(socket.SHUT_RDWR)
        reused = {each.fileno() for each in others}
        self.reactor.iterate()
        self.assertEqual({port.fileno() for port in self.ports()}, reused)

    def listen_tcp(self):
        return listen_tcp(self.reactor, 0, ServerFactory(), 1, "127.0.0.1", shared=False)

    def test_tcp(self):
        self.check_stays_open(self.listen_tcp)

    def test_hangup(self):
        """The reactor handles this event without calling doRead or doWrite."""
        self.check_stays_open(self.listen_tcp, hangs_up=True)

    def test_unix(self):
        port = HTTPPort(self.reactor, None, None, WriteBatch(self.reactor))
        with TemporaryDirectory() as directory:
            self.check_stays_open(lambda: port.listen_on_socket(str(Path(directory, "s")), None))
            self.reactor.disconnectAll()

    def test_agent_with_tcp_and_udp(self):
        service = DNSService(self.reactor, ("127.0.0.1", 0), 1, None, "internal", "dc1", Node("n1", "127.0.0.1"))
        self.check_stays_open(service.startService, count=2)

    def test_port_that_is_stopped_at_once(self):
        stopped = self.listen_tcp().stopListening()
        self.assertEqual(self.ports(), [])
        self.successResultOf(stopped)
