"""Connections read by a poller, with real sockets, in plaintext and TLS."""

from typing import Any, cast

from twisted.internet.protocol import ClientFactory
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from tests.support.protocols.fakes import FakeGrpc, Recorder, record_http1
from tests.support.security.pki import ensure_certificates
from tests.unit.protocols.sockets.polled import BIG, MAX_TURNS, Client, Link, PlainCase, RealCase, Scripted, reactor
from tests.unit.protocols.tls.configs import client_config, server_config
from twistedkv.app.pki.files.directory import CertificateFiles
from twistedkv.protocols.http2.frames import PREFACE
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.sockets.poller import Poller
from twistedkv.protocols.sockets.transport import READ_BYTES, DirectTransport
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ClientContext, HandshakeLimiter, ServerContext, TLSTransport


class ReadingTests(PlainCase):
    async def test_echo(self) -> None:
        """What a client says is answered, and it is not the reactor that reads it."""
        one = await self.connect()
        await self.assert_echoes(one, one)
        readers = reactor.getReaders()
        self.assertIn(self.poller, readers)
        self.assertNotIn(one.transport.transport, readers)

    async def test_many_in_one_turn(self) -> None:
        """All readable connections are read in one turn."""
        links = [await self.connect() for _ in range(20)]
        for number, link in enumerate(links):
            link.client.send(b"%d" % number)
        self.read_once(*links)
        self.assertEqual([link.inner.received for link in links], [b"%d" % number for number in range(20)])
        await self.assert_echoes(*links)

    async def test_closed_by_another(self) -> None:
        """A protocol whose connection is closed by another in the same turn does not receive what was read."""
        one, two = await self.connect(), await self.connect()
        one.inner.act, two.inner.act = two.transport.abortConnection, one.transport.abortConnection
        for link in (one, two):
            link.client.send(b"x")
        self.read_once(one, two)
        self.assertEqual(sorted((one.inner.received, two.inner.received)), [b"", b"x"])

    async def test_more_than_one_read_takes(self) -> None:
        """Data larger than one read arrives completely, over several turns."""
        one = await self.connect()
        data = BIG[: 5 * READ_BYTES]
        one.client.send(data)
        await self.until(lambda: one.client.send() and len(one.inner.received) >= len(data))
        self.assert_same(one.inner.received, data)
        self.assertGreater(one.inner.reads, 4)

    async def test_pause_and_resume(self) -> None:
        """A protocol that pauses gets nothing, however long, until it resumes; others are read meanwhile."""
        one, two = await self.connect(), await self.connect()
        one.transport.pauseProducing()
        one.client.send(b"abc")
        await self.assert_echoes(two)
        two.transport.pauseProducing()  # then there is none left
        await self.turns()
        self.assertEqual(one.inner.received, b"")
        self.assert_idle()
        for link in (one, two):
            link.transport.resumeProducing()
            link.transport.resumeProducing()  # a second time changes nothing
        await self.until(lambda: one.inner.received == b"abc")
        await self.assert_echoes(one, two)

    async def test_pause_in_the_middle(self) -> None:
        """A protocol that pauses while it is read gets the rest of that read, and no more until it resumes."""
        one = await self.connect()
        one.inner.act = one.transport.pauseProducing
        data = BIG[: READ_BYTES + 1000]
        one.client.send(data)
        await self.until(lambda: one.client.send() and one.inner.reads)
        await self.turns()
        self.assertLessEqual(len(one.inner.received), READ_BYTES)
        one.inner.act = lambda: None
        one.transport.resumeProducing()
        await self.until(lambda: len(one.inner.received) >= len(data))
        self.assert_same(one.inner.received, data)

    async def test_pause_for_a_moment(self) -> None:
        """A protocol that pauses and resumes during a read misses nothing."""
        one = await self.connect()

        def blink() -> None:
            one.transport.pauseProducing()
            one.transport.resumeProducing()

        one.inner.act = blink
        await self.assert_echoes(one, one, one)

    async def test_big_answer_arrives_whole(self) -> None:
        """An answer larger than the socket takes arrives whole; its producer waits meanwhile and goes on afterwards."""
        one = await self.connect()
        one.transport.registerProducer(cast(Any, one.inner), True)
        one.transport.write(BIG)
        one.transport.write(b"!")
        self.assertTrue(one.inner.paused)
        await self.assert_reads_on(one)
        await self.until(lambda: len(one.client.read()) > len(BIG))
        self.assert_same(one.client.read(), BIG + b"!")
        await self.until(lambda: not one.inner.paused)
        one.transport.unregisterProducer()

    async def assert_reads_on(self, link: Link) -> None:
        """It still receives data although its own output is queued."""
        link.client.send(b"more")
        await self.until(lambda: link.inner.received == b"more")


class TLSTests(RealCase):
    made: CertificateFiles

    def setUp(self) -> None:
        super().setUp()
        self.made = ensure_certificates(self.mktemp())
        self.context = ServerContext(server_config(self.made), reactor)
        self.gate = HandshakeLimiter()
        self.far = Recorder()

    def build_transport(self, inner: Scripted) -> DirectTransport:
        return TLSTransport(inner, reactor, self.context.wrap, self.gate, self.closed.append, poller=self.poller)

    async def connect(self) -> tuple[TLSTransport, Scripted, DirectTransport]:
        """The client's end, read by the reactor, then ours."""
        wrap = ClientContext(client_config(self.made), reactor).wrap_for("localhost")
        near = TLSTransport(self.far, reactor, wrap, HandshakeLimiter())
        factory = ClientFactory()
        factory.buildProtocol = lambda addr: near  # type: ignore[method-assign]
        factory.noisy = False
        reactor.connectTCP("127.0.0.1", self.number, factory)
        self.addCleanup(self.until, lambda: self.far.lost)
        self.addCleanup(near.abortConnection)
        await self.until(lambda: self.far.made and self.inners and self.inners[0].made)
        return near, self.inners[0], self.transports[0]

    async def test_echo(self) -> None:
        """Megabytes go both ways."""
        near, inner, transport = await self.connect()
        inner.reply = bytes.swapcase
        near.write(BIG[: 1 << 20])
        await self.until(lambda: len(self.far.received) == 1 << 20)
        self.assert_same(self.far.received, BIG[: 1 << 20].swapcase())
        self.assertNotIn(transport.transport, reactor.getReaders())

    async def test_pause_and_resume(self) -> None:
        """A protocol that pauses, also while it is read, gets nothing until it resumes."""
        near, inner, transport = await self.connect()
        inner.act = transport.pauseProducing
        near.write(b"abc")
        await self.until(lambda: inner.reads)
        near.write(b"def")
        await self.turns()
        self.assertEqual(inner.received, b"abc")
        transport.resumeProducing()
        await self.until(lambda: inner.received == b"abcdef")

    async def test_peer_says_goodbye(self) -> None:
        """A clean end is told once, after what came before it."""
        near, inner, transport = await self.connect()
        near.write(b"abc")
        near.loseConnection()
        await self.assert_ended(inner, transport)
        self.assertEqual(inner.received, b"abc")

    async def test_peer_vanishes(self) -> None:
        """A close without close_notify is also reported as a close."""
        near, inner, transport = await self.connect()
        near.abortConnection()
        await self.assert_ended(inner, transport)

    async def test_close_sends_what_is_queued(self) -> None:
        """Closing sends everything that was written before."""
        _, inner, transport = await self.connect()
        transport.write(BIG)
        transport.loseConnection()
        await self.assert_ended(inner, transport)
        await self.until(lambda: self.far.lost)
        self.assert_same(self.far.received, BIG)

    async def test_no_tls(self) -> None:
        """Invalid TLS closes the connection, and its protocol is never connected."""
        client = Client(self.number)
        self.clients.append(client)
        client.send(b"GET / HTTP/1.1\r\n\r\n")
        await self.until(client.ended)
        await self.until(lambda: self.closed)
        self.assertEqual((self.inners[0].made, len(self.closed), len(self.gate)), (0, 1, 0))
        self.assert_idle()


class ClientPortTests(TestCase):
    timeout = 20

    async def test_port_reads_by_a_poller(self) -> None:
        """The client port has one poller for all connections, and none after it stops."""
        port = HTTPPort(reactor, FakeGrpc, record_http1, WriteBatch(reactor))
        address: Any = port.listen("127.0.0.1", 0, None).getHost()
        clients = [Client(address.port) for _ in range(3)]
        readers: list[object] = []
        try:
            for client in clients:
                client.send(PREFACE)
            for _ in range(MAX_TURNS):
                if all(client.read().endswith(PREFACE) for client in clients):
                    break
                await deferLater(reactor, 0.001)
            self.assertEqual([client.read() for client in clients], [b"<settings>" + PREFACE] * 3)
            readers += [reader for reader in reactor.getReaders() if isinstance(reader, Poller)]
            self.assertEqual(len(readers), 1)
        finally:
            await port.stop(0.05)
            for client in clients:
                client.close()
        self.assertNotIn(readers[0], reactor.getReaders())
