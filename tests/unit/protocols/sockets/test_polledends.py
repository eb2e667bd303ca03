"""How connections end that a poller reads, with real sockets."""

import contextlib
import os
import socket
from errno import ENOSPC
from typing import Any, cast

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from tests.unit.protocols.sockets.polled import BIG, CallbackConnection, Client, Link, PlainCase, reactor
from twistedkv.protocols.sockets import transport as module
from twistedkv.protocols.sockets.poller import Poller
from twistedkv.protocols.sockets.transport import READ_BYTES
from twistedkv.protocols.sockets.writebatch import WriteBatch


class EndTests(PlainCase):
    async def test_peer_closes(self) -> None:
        """A clean close is reported once, after all earlier data."""
        one = await self.connect()
        data = BIG[: READ_BYTES + 1000]
        one.client.send(data)
        await self.until(lambda: one.client.send() and one.inner.reads)
        one.client.close()
        await self.assert_ended(one.inner, one.transport)
        self.assert_same(one.inner.received, data)
        self.assertIsNotNone(one.inner.lost[0].check(ConnectionDone))

    async def test_peer_closes_while_paused(self) -> None:
        """A paused protocol gets remaining data and the close after it resumes."""
        one = await self.connect()
        one.transport.pauseProducing()
        one.client.send(b"abc")
        one.client.close()
        await self.turns()
        self.assertEqual((one.inner.received, one.inner.lost), (b"", []))
        one.transport.resumeProducing()
        await self.assert_ended(one.inner, one.transport)
        self.assertEqual(one.inner.received, b"abc")

    async def test_peer_resets(self) -> None:
        """A reset is reported once, and other connections continue."""
        one, two = await self.connect(), await self.connect()
        one.client.reset()
        await self.until(lambda: self.closed)
        await self.assert_echoes(two)
        self.assertEqual((len(one.inner.lost), self.closed), (1, [one.transport]))

    async def test_reset_is_no_clean_end(self) -> None:
        """A reset is reported as a lost connection, as with the reactor."""
        one = await self.connect()
        one.client.reset()
        await self.assert_ended(one.inner, one.transport)
        self.assertIsNotNone(one.inner.lost[0].check(ConnectionLost), repr(one.inner.lost[0].value))

    async def test_peer_resets_while_bytes_wait(self) -> None:
        """A reset ends a connection with queued output, even if it was already closing."""
        for closing in (False, True):
            one = await self.connect()
            one.transport.write(BIG)
            if closing:
                one.transport.loseConnection()
            await self.turns()
            self.assertEqual(one.inner.lost, [])
            one.client.reset()
            await self.assert_ended(one.inner, one.transport)
            self.closed.clear()
            self.transports.clear()

    async def test_write_to_who_is_gone(self) -> None:
        """A failed write ends the connection, even if it is not being read."""
        one = await self.connect()
        one.transport.pauseProducing()
        one.client.reset()
        await self.turns()
        self.assertEqual(one.inner.lost, [])
        one.transport.write(b"abc")
        await self.assert_ended(one.inner, one.transport)

    async def test_close_sends_what_is_queued(self) -> None:
        """A closed connection reads nothing, waits for its peer to take what was written, and ends cleanly."""
        one = await self.connect()
        one.transport.write(BIG)
        one.transport.loseConnection()
        one.client.send(b"late")
        await self.turns()
        self.assertEqual((one.inner.received, one.inner.lost), (b"", []))
        self.assert_idle()
        one.transport.resumeProducing()  # not any more
        self.assert_idle()
        await self.until(lambda: len(one.client.read()) == len(BIG))
        self.assert_same(one.client.read(), BIG)
        await self.assert_ended(one.inner, one.transport)
        self.assertNotEqual(one.client.ended(), "")

    async def test_close_is_a_clean_end(self) -> None:
        """The peer receives all data, and then a clean close."""
        one = await self.connect()
        one.transport.write(BIG)
        one.transport.loseConnection()
        await self.until(one.client.ended)
        self.assertEqual(one.client.end, "closed")
        self.assert_same(one.client.read(), BIG)
        await self.assert_ended(one.inner, one.transport)

    async def test_peer_that_still_sends_can_read_the_end(self) -> None:
        """A gentle close delivers what was sent, although there is data that nobody reads."""
        one = await self.connect()
        one.inner.act = lambda: (one.transport.write(b"enough"), one.transport.lose_gently())
        one.client.send(BIG)
        await self.until(lambda: one.inner.reads)
        await self.until(one.client.send)  # the rest is read, and discarded
        await self.until(one.client.ended)
        self.assertEqual((one.client.read(), one.client.end), (b"enough", "closed"))
        self.assertEqual(one.inner.reads, 1)
        one.client.close()
        await self.assert_ended(one.inner, one.transport)

    async def test_peer_that_stays_is_closed(self) -> None:
        """After a gentle close the connection ends by itself, also if the peer never closes its side."""
        self.patch(module, "RESET_DELAY_S", 0.01)
        one = await self.connect()
        one.transport.lose_gently()
        await self.assert_ended(one.inner, one.transport)

    async def test_abort_in_the_middle(self) -> None:
        """A protocol that aborts while it is read receives nothing more, and the peer sees the close."""
        one = await self.connect()

        def give_up() -> None:
            one.transport.abortConnection()
            self.assert_idle()

        one.inner.act = give_up
        one.client.send(BIG[: READ_BYTES + 1000])
        await self.assert_ended(one.inner, one.transport)
        self.assertEqual(one.inner.reads, 1)
        await self.until(one.client.ended)

    async def test_one_ends_another(self) -> None:
        """A connection that another one closes in the same turn is not read."""
        links = [await self.connect() for _ in range(4)]

        def end_others(me: Link) -> None:
            for link in links:
                if link is not me:
                    link.transport.abortConnection()

        for link in links:
            link.inner.act = lambda link=link: end_others(link)  # type: ignore[misc]
            link.client.send(b"x")
        self.read_once(*links)
        self.assertEqual(sum(link.inner.reads for link in links), 1)
        await self.until(lambda: len(self.closed) == 3)
        (left,) = [link for link in links if link.inner.reads]
        left.inner.act = lambda: None
        await self.assert_echoes(left)

    async def test_error_inside_ends_one_connection(self) -> None:
        """If a protocol raises, the error is logged and only its connection is closed."""
        links = [await self.connect() for _ in range(3)]
        links[1].inner.act = lambda: 1 // 0
        for link in links:
            link.client.send(b"x")
        self.read_once(*links)
        self.assertEqual([link.inner.received for link in links], [b"x"] * 3)
        await self.until(lambda: self.closed)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        await self.assert_echoes(links[0], links[2])
        self.assertEqual([len(link.inner.lost) for link in links], [0, 1, 0])

    async def test_numbers_are_used_again(self) -> None:
        """A new connection with a reused descriptor number works."""
        old = [await self.connect() for _ in range(3)]
        numbers = {link.descriptor for link in old}
        epoll = self.poller.fileno()
        old[0].transport.abortConnection()
        old[1].transport.loseConnection()
        old[2].client.close()
        for link in old[:2]:
            await self.until(link.client.ended)
            link.client.close()
        await self.until(lambda: len(self.closed) == 3)
        self.assert_idle()
        self.assertRaises(OSError, os.fstat, epoll)
        new = [await self.connect() for _ in range(4)]
        self.assertTrue(numbers & {link.descriptor for link in new})
        await self.assert_echoes(*new)

    async def test_dead_connection_leaves_its_number_alone(self) -> None:
        """Using a closed connection does not affect a new one with the same descriptor number."""
        one = await self.connect()
        number = one.descriptor
        one.transport.abortConnection()
        await self.until(lambda: self.closed)
        one.client.close()
        new = [await self.connect() for _ in range(3)]
        self.assertIn(number, [link.descriptor for link in new])
        for call in (one.transport.pauseProducing, one.transport.abortConnection, one.transport.resumeProducing):
            call()
            await self.assert_echoes(*new)

    async def test_error_outside_ends_one_connection(self) -> None:
        """An error outside of the protocol also closes only its connection."""
        one = await self.connect()
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        self.addCleanup(theirs.close)
        self.addCleanup(self.poller.remove, ours.fileno())

        def fail() -> None:
            ours.recv(1)
            raise RuntimeError("crash")

        told = CallbackConnection(fail)
        self.poller.add(ours.fileno(), told)
        theirs.send(b"x")
        await self.until(lambda: self.flushLoggedErrors(RuntimeError))
        self.assertEqual([reason.type for reason in told.reasons], [ConnectionLost])
        await self.assert_echoes(one)

    async def test_connection_that_cannot_be_watched(self) -> None:
        """If the poller cannot add a connection, the reactor reads it or it is closed."""

        class Full(MemoryReactorClock):
            def addReader(self, reader: object) -> None:
                raise OSError(ENOSPC, "no more watches")

        watched, self.poller = self.poller, Poller(cast(Any, Full()), WriteBatch(reactor))
        client = Client(self.number)
        self.clients.append(client)
        try:
            await self.until(lambda: self.inners)
            self.inners[0].reply = bytes.upper
            with contextlib.suppress(ConnectionError):
                client.send(b"abc")
            await self.until(lambda: client.read() == b"ABC" or client.ended())
        finally:
            self.flushLoggedErrors(OSError)
            self.poller = watched

    async def test_reactor_stops(self) -> None:
        """When the reactor stops, all connections are closed."""
        one = await self.connect()
        reactor.removeReader(self.poller)  # what ``disconnectAll`` does
        self.poller.connectionLost(Failure(ConnectionLost()))
        await self.until(lambda: one.inner.lost)
