"""When the reactor polls instead of sleeping."""

import socket
from math import inf

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from twistedkv.app.process.busypoll import MAX_LIMIT_S, MAX_PAUSE_S, MAX_POINTS, MIN_POINTS, BusyPoller

LIMIT_S = 0.00025
POLL_S = 0.00001  # The duration of a call of epoll.
EVENTS = [(7, 1)]


class ScriptedEpoll:
    """An epoll instance and a clock. It adds up how long the caller has polled and how often it has slept."""

    def __init__(self) -> None:
        self.now_s = self.polled_s = 0.0
        self.event_s = inf
        self.sleeps = 0
        self.poll_s = POLL_S  # longer if another process takes the core

    def poll(self, timeout_s, max_events):
        if timeout_s:
            self.sleeps += 1
            self.now_s = min(self.event_s, self.now_s + timeout_s)
        else:
            self.now_s += self.poll_s
            self.polled_s += self.poll_s
        return EVENTS if self.now_s >= self.event_s else []


class BusyPollerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = EPollReactor()
        self.addCleanup(self.reactor._poller.close)
        self.addCleanup(self.reactor.waker.connectionLost, None)

    def script(self, limit_s: float = LIMIT_S) -> None:
        self.epoll = ScriptedEpoll()
        self.poller = BusyPoller(self.reactor, limit_s, lambda: self.epoll.now_s)
        self.poller._inner = self.epoll

    def wait(self, count: int, gap_s: float) -> None:
        """Have events arrive this long after each wait has begun. Only these waits are added up."""
        self.epoll.sleeps, self.epoll.polled_s = 0, 0.0
        for _ in range(count):
            self.epoll.event_s = self.epoll.now_s + gap_s
            self.assertEqual(self.poller.poll(1.0, 1), EVENTS)

    def test_close_events_need_no_sleep(self) -> None:
        self.script()
        self.wait(100, LIMIT_S / 2)
        self.assertEqual(self.epoll.sleeps, MIN_POINTS)

    def test_polling_ends_with_the_load(self) -> None:
        self.script()
        self.wait(1000, LIMIT_S / 2)
        self.wait(MAX_POINTS, 0.01)
        self.wait(100, 0.01)
        self.assertEqual((self.epoll.sleeps, self.epoll.polled_s), (100, 0))

    def test_events_just_beyond_the_limit(self) -> None:
        """Polling in vain takes at most about a third of the time."""
        self.script()
        self.wait(300, 1.1 * LIMIT_S)
        self.assertLess(self.epoll.polled_s, 0.35 * self.epoll.now_s)

    def test_core_is_shared_with_a_busy_process(self) -> None:
        """Each attempt to poll loses a time slice. That takes only a small part of the time."""
        self.script()
        self.epoll.poll_s = 0.004
        self.wait(10_000, LIMIT_S / 2)
        self.assertLess(self.epoll.polled_s, 0.05 * self.epoll.now_s)

    def test_polling_resumes_after_a_stall(self) -> None:
        """The reactor first gets to run its timers."""
        self.script()
        self.wait(100, LIMIT_S / 2)
        self.epoll.event_s, self.epoll.poll_s, self.epoll.sleeps = inf, 60.0, 0
        self.assertEqual(self.poller.poll(1.0, 1), [])
        self.assertEqual(self.epoll.sleeps, 0)
        self.epoll.poll_s = POLL_S
        self.wait(1, MAX_PAUSE_S / 2)
        self.wait(1, MAX_PAUSE_S / 2)
        self.wait(100, LIMIT_S / 2)
        self.assertEqual(self.epoll.sleeps, 0)

    def test_timers_are_no_load(self) -> None:
        self.script()
        for _ in range(100):
            self.assertEqual(self.poller.poll(LIMIT_S / 2, 1), [])
        self.assertEqual(self.epoll.polled_s, 0)

    def test_no_wait_without_a_timeout(self) -> None:
        """The reactor has other work then."""
        self.script()
        self.wait(100, LIMIT_S / 2)
        self.epoll.event_s, began_s = inf, self.epoll.now_s
        self.assertEqual(self.poller.poll(0, 1), [])
        self.assertEqual(self.epoll.now_s, began_s + POLL_S)

    def test_long_limit(self) -> None:
        self.script(limit_s=60.0)
        self.wait(100, LIMIT_S)
        self.wait(1, 0.5)
        self.assertApproximates(self.epoll.polled_s, MAX_LIMIT_S, 2 * POLL_S)

    def test_only_a_lowered_limit_is_reported(self) -> None:
        warnings = logged_warnings(self)
        BusyPoller(MemoryReactorClock(), MAX_LIMIT_S).start()
        self.assertEqual(warnings, [])
        BusyPoller(MemoryReactorClock(), 1.0).start()
        self.assertEqual(len(warnings), 1)

    def test_real_reactor(self) -> None:
        """The reactor registers and reads its descriptors through the poller, and gets its own one back."""
        own, poller = self.reactor._poller, BusyPoller(self.reactor, LIMIT_S)
        poller.start()
        self.assertIs(self.reactor._poller, poller)
        ours, theirs = map(self.enterContext, socket.socketpair())
        poller.register(ours.fileno(), 1)
        theirs.send(b"x")
        for _ in range(2 * MIN_POINTS):
            self.assertEqual(poller.poll(-1, 8), [(ours.fileno(), 1)])
        poller.stop()
        self.assertIs(self.reactor._poller, own)

    def test_turned_off_or_another_reactor(self) -> None:
        own, other = self.reactor._poller, MemoryReactorClock()
        BusyPoller(self.reactor, 0).start()
        BusyPoller(other, LIMIT_S).start()
        self.assertIs(self.reactor._poller, own)
        self.assertFalse(hasattr(other, "_poller"))
