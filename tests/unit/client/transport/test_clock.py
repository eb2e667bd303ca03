"""The client's timers on a real reactor whose system clock is set."""

import time
from threading import Timer

from twisted.internet.selectreactor import SelectReactor
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint

_HANG_S = 120


class _Reactor(SelectReactor):
    _registerAsIOThread = False
    ahead_s = 0.0

    def seconds(self) -> float:
        return time.monotonic() + self.ahead_s


class TimerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = _Reactor()
        self.addCleanup(self.reactor.waker.connectionLost, None)
        self.addCleanup(setattr, self.reactor, "waker", None)  # the client's thread may still wake it
        self.clock = Channel([Endpoint.parse("127.0.0.1:1")], self.reactor).reactor

    def run_reactor(self) -> None:
        watchdog = Timer(_HANG_S, self.reactor.callFromThread, [self.reactor.crash])
        watchdog.start()
        self.reactor.run(installSignalHandlers=False)
        watchdog.cancel()

    def test_set_back(self) -> None:
        """A timer is not late if the system clock is set back."""
        timer = self.clock.callLater(0.1, self.reactor.crash)
        self.reactor.ahead_s = -3600
        self.run_reactor()
        self.assertTrue(timer.called)

    def test_set_forward(self) -> None:
        """A timer is not early if the system clock is set forward."""
        timer = self.clock.callLater(1800, int)
        self.reactor.ahead_s = 3600
        self.reactor.callLater(0, self.reactor.crash)
        self.run_reactor()
        self.assertTrue(timer.active())
        timer.cancel()

    def test_changed_timers(self) -> None:
        """Timers can be cancelled and moved, and one that fails does not affect the others."""
        seen: list[str] = []
        self.clock.callLater(0, int, "no number")
        self.clock.callLater(60, seen.append, "sooner").delay(-60)
        self.clock.callLater(0.01, seen.append, "postponed").delay(0.04)
        self.clock.callLater(0.02, seen.append, "cancelled").cancel()
        self.clock.callLater(0.1, self.reactor.crash)
        self.run_reactor()
        self.assertEqual((seen, len(self.flushLoggedErrors(ValueError))), (["sooner", "postponed"], 1))

    def test_nothing_is_left(self) -> None:
        """When all timers have run or were cancelled, the reactor has none, as trial demands of a program's tests."""
        self.clock.callLater(0, self.reactor.crash)
        self.clock.callLater(60, print).cancel()
        self.run_reactor()
        self.assertEqual(self.reactor.getDelayedCalls(), [])
        self.clock.callLater(60, print).cancel()
        self.assertEqual(self.reactor.getDelayedCalls(), [])
