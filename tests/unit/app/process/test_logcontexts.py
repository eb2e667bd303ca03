"""The reactor serves its sockets as before, but without a logging context."""

import socket
from collections.abc import Callable

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.main import CONNECTION_LOST
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.process.logcontexts import skip_log_contexts


class Reader:
    """A socket that is always readable. It has no ``logPrefix``, so Twisted's own loop would log an error."""

    def __init__(self, read: Callable[[], object]) -> None:
        self.socket, other = socket.socketpair()
        other.close()
        self.fileno = self.socket.fileno
        self.doRead = read

    def connectionLost(self, reason: object) -> None:
        raise ZeroDivisionError


class SkipLogContextsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = EPollReactor()
        self.addCleanup(self.reactor._poller.close)
        self.addCleanup(self.reactor.waker.connectionLost, None)
        skip_log_contexts(self.reactor)
        self.reads = 0

    def add_two(self, result: Callable[[], object]) -> None:
        def read() -> object:
            self.reads += 1
            return result()

        for reader in (Reader(read), Reader(read)):
            self.addCleanup(reader.socket.close)
            self.reactor.addReader(reader)

    def test_serves_all_readable_sockets(self) -> None:
        self.add_two(lambda: None)
        self.reactor.doIteration(None)
        self.assertEqual(self.reads, 2)

    def test_skips_a_socket_that_was_removed_in_the_same_turn(self) -> None:
        self.add_two(lambda: self.reactor.removeAll().clear())
        self.reactor.doIteration(0)
        self.assertEqual(self.reads, 1)

    def test_logs_an_error_and_serves_the_next_socket(self) -> None:
        self.add_two(lambda: CONNECTION_LOST)
        self.reactor.doIteration(0)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    def test_leaves_other_reactors_alone(self) -> None:
        reactor = MemoryReactorClock()
        skip_log_contexts(reactor)
        self.assertNotIn("doIteration", vars(reactor))
