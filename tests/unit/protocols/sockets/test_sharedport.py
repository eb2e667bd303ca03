"""A port that closes resets no connection."""

import socket

from twisted.internet.epollreactor import EPollReactor
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.sockets.sharedport import MAX_ACCEPTS
from twistedkv.protocols.sockets.writebatch import WriteBatch


class ClosingTests(SynchronousTestCase):
    def test_clients_are_accepted_or_refused(self):
        """That holds before the reactor's next turn, in which Twisted closes the socket."""
        reactor = EPollReactor()
        self.addCleanup(reactor._poller.close)
        self.addCleanup(reactor.waker.connectionLost, None)
        self.addCleanup(reactor.disconnectAll)
        port = HTTPPort(reactor, self.fail, self.fail, WriteBatch(reactor))
        address = ("127.0.0.1", port.listen("127.0.0.1", 0, None).getHost().port)
        for _ in range(2 * MAX_ACCEPTS):
            self.addCleanup(socket.create_connection(address).close)
        stopped = port.stop()
        self.assertEqual(len(port.connections()), 2 * MAX_ACCEPTS)
        self.assertRaises(ConnectionRefusedError, socket.create_connection, address)
        while not stopped.called:
            reactor.iterate()
