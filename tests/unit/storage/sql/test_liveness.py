"""When a call to a database server is given up."""

import gc
import socket
import weakref
from collections.abc import Iterable
from itertools import chain, count, cycle, islice, repeat
from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.sql.remote import liveness
from twistedkv.storage.sql.remote.liveness import (
    ASK_EVERY_S,
    TIMEOUT_S,
    LivenessMonitor,
    SessionStatus,
    StalledCall,
    traffic_of,
)

WAIT_S = 60


def _given_up_after_s(statuses: Iterable[SessionStatus]) -> float | None:
    call = StalledCall()
    for status in islice(statuses, 10_000):
        call.add(ASK_EVERY_S)
        if call.is_ended_by(status):
            return call.total_s
    return None


class WaitTests(SynchronousTestCase):
    def test_limits(self) -> None:
        """Each status ends the call when it has lasted for its time."""
        for status in SessionStatus:
            self.assertEqual(_given_up_after_s(repeat(status)), TIMEOUT_S[status])

    def test_changing_statuses(self) -> None:
        """Statuses that alternate do not prolong the wait, and the more hopeful one counts."""
        for hopeful in (SessionStatus.REFUSED, SessionStatus.WORKING):
            self.assertEqual(_given_up_after_s(cycle([SessionStatus.SILENT, hopeful])), TIMEOUT_S[hopeful])

    def test_freeze_during_a_long_statement(self) -> None:
        """The time counts from the last moment at which the server was seen working."""
        statuses = chain(repeat(SessionStatus.WORKING, 100), repeat(SessionStatus.SILENT))
        self.assertEqual(_given_up_after_s(statuses), 100 * ASK_EVERY_S + TIMEOUT_S[SessionStatus.SILENT])

    def test_suspended(self) -> None:
        """If this process is suspended for a day as it asks, neither the missing answer nor the day ends the call."""
        call = StalledCall()
        call.add(86_400)
        self.assertFalse(call.is_ended_by(SessionStatus.SILENT))
        self.assertFalse(call.is_ended_by(SessionStatus.WORKING))


class IdleSession:
    """A session that the server shows as idle. It has traffic at the first ``busy_looks`` looks."""

    def __init__(self, busy_looks: int = 0) -> None:
        self.aborted = Event()
        self.asked_at: list[int] = []
        self._looks = count()
        self._last_look = 0
        self._busy_looks = busy_looks

    def traffic(self) -> bytes:
        self._last_look = next(self._looks)
        return b"%d" % min(self._last_look, self._busy_looks)

    def ask_server(self, password: str | None) -> SessionStatus:
        self.asked_at.append(self._last_look)
        return SessionStatus.IDLE

    def abort(self) -> None:
        self.aborted.set()


class WatchTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(liveness, "TICK_S", 0.001)
        self.patch(liveness, "ASK_EVERY_S", 0)
        self.patch(liveness, "TIMEOUT_S", dict.fromkeys(SessionStatus, 0))
        self.monitor = LivenessMonitor(ConnectionError)
        self.addCleanup(self.monitor.stop)

    def test_traffic(self) -> None:
        """A call goes on while bytes flow. When they stop, it is given up, and its error has the reason."""
        session = IdleSession(busy_looks=50)
        self.monitor.start(session, "db:1", lambda: None)
        with self.assertRaises(ConnectionError) as raised, self.monitor:
            self.assertTrue(session.aborted.wait(WAIT_S))
            raise EOFError
        self.assertGreater(min(session.asked_at), 50)
        self.assertIn("db:1", str(raised.exception))

    def test_forgotten_session(self) -> None:
        """The thread does not keep a session open that nobody has closed."""
        session = IdleSession()
        self.monitor.start(session, "db:1", lambda: None)
        reference = weakref.ref(session)
        del session
        gc.collect()
        self.assertIsNone(reference())


class TrafficTests(SynchronousTestCase):
    def test_tcp(self) -> None:
        """The value changes with received data, and not by itself."""
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            socket.create_connection(listener.getsockname()) as ours,
        ):
            before = traffic_of(ours)
            self.assertEqual(traffic_of(ours), before)
            with listener.accept()[0] as theirs:
                theirs.sendall(b"x")
                ours.recv(1)
                self.assertNotEqual(traffic_of(ours), before)
        self.assertEqual(traffic_of(ours), b"")
