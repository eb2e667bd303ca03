"""Connections inside the process."""

from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IProtocol
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import Recorder
from twistedkv.protocols.sockets.loopback import MAX_UNREAD_BYTES, LoopbackEndpoint
from twistedkv.protocols.sockets.transport import ProtocolFactory


class LoopbackTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.client, self.server = Recorder(), Recorder()
        endpoint = LoopbackEndpoint(self.clock, lambda: self.server)
        connected = self.successResultOf(endpoint.connect(ProtocolFactory(lambda: self.client)))
        self.assertIs(connected, self.client)
        assert self.client.transport is not None
        assert self.server.transport is not None
        self.at_client, self.at_server = self.client.transport, self.server.transport

    def tearDown(self) -> None:
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_data(self) -> None:
        """Data arrives in the next reactor iteration, in order, and in both directions."""
        self.at_client.write(b"a")
        self.at_client.writeSequence([b"b", b"c"])
        self.at_server.write(b"d")
        self.assertEqual(self.server.received, b"")
        self.clock.advance(0)
        self.assertEqual((self.server.received, self.client.received), (b"abc", b"d"))

    def test_close_reaches_both_protocols_once(self) -> None:
        """Both protocols learn of the end once, after the other one has received everything."""
        self.at_client.write(b"last words")
        self.at_client.loseConnection()
        self.at_client.write(b"too late")
        self.clock.pump([0, 0])
        self.assertEqual(self.server.received, b"last words")
        self.assertEqual((len(self.client.lost), len(self.server.lost)), (1, 1))
        self.at_server.loseConnection()
        self.at_server.write(b"too late")
        self.assertEqual(self.client.received, b"")

    def test_abort(self) -> None:
        """Data that was not received yet is lost."""
        self.at_client.write(b"lost")
        self.at_client.abortConnection()
        self.clock.advance(0)
        self.assertEqual(self.server.received, b"")
        self.assertEqual((len(self.client.lost), len(self.server.lost)), (1, 1))

    def test_slow_reader(self) -> None:
        """A producer is paused while the other end does not read, so that memory is limited."""
        producer = Recorder()
        self.at_client.registerProducer(producer, True)
        self.at_server.pauseProducing()
        self.at_client.write(bytes(MAX_UNREAD_BYTES))
        self.assertFalse(producer.paused)
        self.at_client.write(b"x")
        self.assertTrue(producer.paused)
        self.clock.advance(1)
        self.assertEqual(self.server.received, b"")
        self.at_server.resumeProducing()
        self.clock.advance(0)
        self.assertFalse(producer.paused)
        self.assertEqual(len(self.server.received), MAX_UNREAD_BYTES + 1)
        self.at_client.unregisterProducer()

    def test_refusal(self) -> None:
        """Without a server, connecting fails as it does over a network."""

        def refuse() -> IProtocol:
            raise ConnectionRefusedError

        connecting = LoopbackEndpoint(self.clock, refuse).connect(ProtocolFactory(Recorder))
        self.failureResultOf(connecting, ConnectionRefusedError)
