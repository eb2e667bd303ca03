"""Ends calls that a database server will never answer, and lets a call continue while the server is working on it.

The kernel of a frozen server or proxy keeps the TCP connection alive, so keepalives do not notice it. A fixed time
limit would also end a statement that needs minutes. So when a call has been without traffic for a while, the server is
asked on a second connection what the session is doing. The answer decides how much longer the call may wait.

A call that was given up fails like one whose connection was lost. The server may still execute it later; see
:mod:`twistedkv.storage.sql.commits` and :mod:`twistedkv.storage.sql.log.table` for why that does no harm.
"""

import socket
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from threading import Event, Thread
from time import monotonic
from typing import Final, Protocol

from twisted.logger import Logger

from twistedkv.storage.backend import BackendError

TICK_S = 1.0  # How often a session is checked.
ASK_EVERY_S = 5.0  # How often the server is asked while a call waits without traffic.
ANSWER_S = 5  # The timeout for each step on the second connection.
LOST_S: Final = 15.0  # See TIMEOUT_S for this constant and the next three.
HIDDEN_S: Final = 45.0
REFUSED_S: Final = 600.0
WORKING_S: Final = 3600.0  # A process that froze within a statement, or whose disk hangs, seems to work forever.

# If a step of the monitor takes longer, this process was suspended, and the extra time does not count.
_MAX_STEP_S: Final = 15.0
# The position of tcpi_bytes_acked and tcpi_bytes_received in Linux's struct tcp_info.
_TRAFFIC: Final = slice(120, 136)

_log = Logger()


class SessionStatus(Enum):
    """The state of a database session, as a second connection sees it. The values are for messages."""

    WORKING = "the server shows the statement as running; check its disk, its replicas, and the session's process"
    IDLE = "the server is not working on the statement, so the session's process or a proxy hangs"
    GONE = "the server does not have the session any more, so a proxy hangs"
    SILENT = "the server does not answer on a new connection either, so it or a proxy hangs"
    NO_QUORUM = "the server has lost the quorum of its cluster"
    HIDDEN = "a new connection does not get through to the same server; if a pooler is full, raise its limit"
    REFUSED = "the server refuses a second connection, which would show whether it is working; see its log"


# How long a call may wait since the last sign that the server is working on it.
TIMEOUT_S: Final = {
    SessionStatus.WORKING: WORKING_S,
    SessionStatus.IDLE: LOST_S,
    SessionStatus.GONE: LOST_S,
    SessionStatus.SILENT: LOST_S,
    SessionStatus.NO_QUORUM: LOST_S,
    SessionStatus.HIDDEN: HIDDEN_S,
    SessionStatus.REFUSED: REFUSED_S,
}


class MonitoredConnection(Protocol):
    """A driver's connection. Its methods are called on the thread of its :class:`LivenessMonitor`."""

    def traffic(self) -> bytes:
        """See :func:`traffic_of`."""

    def ask_server(self, password: str | None) -> SessionStatus:
        """Probe this session from a new one to the same address, by default with the same password.

        Blocks, but for at most :data:`ANSWER_S` in each step.
        """

    def abort(self) -> None:
        """Make the current call and all later ones fail."""


@dataclass
class StalledCall:
    """A call during which nothing has been sent or received."""

    total_s: float = 0.0
    unasked_s: float = 0.0  # The time since the server was last asked.
    unconfirmed_s: float = 0.0  # The time since the server was last seen working.
    last: SessionStatus | None = None

    def add(self, elapsed_s: float) -> None:
        """Count the time of one step."""
        elapsed_s = min(elapsed_s, _MAX_STEP_S)
        self.total_s += elapsed_s
        self.unasked_s += elapsed_s
        self.unconfirmed_s += elapsed_s

    def is_ended_by(self, status: SessionStatus) -> bool:
        """Take the session's new status, and return whether the call has to be given up."""
        previous, self.last = self.last, status
        self.unasked_s = 0.0
        if status is SessionStatus.WORKING:
            self.unconfirmed_s = 0.0
            return self.total_s >= TIMEOUT_S[status]
        # One probe is not enough: the answer may be on its way, or this process was suspended while it asked.
        return previous is not None and self.unconfirmed_s >= max(TIMEOUT_S[previous], TIMEOUT_S[status])


class LivenessMonitor:
    """Watches one session from a thread. Each call that waits for the server runs in ``with monitor:``, not nested.

    Args:
        error: creates the driver's error for a lost connection, which a call raises if it was given up.

    Attributes:
        reason: why the session was given up; empty if it was not.
    """

    def __init__(self, error: Callable[[str], Exception]) -> None:
        self.reason = ""
        self._error = error
        self._calls = 0
        self._is_waiting = False
        self._password: str | None = None  # A password that is newer than the session's.
        self._stopped = Event()

    def start(self, session: MonitoredConnection, server: str, fresh_password: Callable[[], str | None]) -> None:
        """Watch until :meth:`stop` is called, or the session is garbage-collected.

        Args:
            server: the server's address, for messages.
            fresh_password: runs the password command, if there is one.
        """
        reference = weakref.ref(session, lambda _: self.stop())
        Thread(target=self._run, args=(reference, server, fresh_password), name="liveness", daemon=True).start()

    def __enter__(self) -> None:
        self._calls += 1
        self._is_waiting = True

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._is_waiting = False
        if self.reason and isinstance(error, Exception):
            raise self._error(self.reason) from error

    def stop(self) -> None:
        """End the thread, without waiting for it."""
        self._stopped.set()

    def _run(
        self, reference: Callable[[], MonitoredConnection | None], server: str, fresh_password: Callable[[], str | None]
    ) -> None:
        while not self._stopped.wait(TICK_S):
            session = reference() if self._is_waiting else None
            if session is not None:
                self._follow_call(session, server, fresh_password)
            del session  # A connection that was never closed must not keep its locks.

    def _follow_call(self, session: MonitoredConnection, server: str, fresh_password: Callable[[], str | None]) -> None:
        """Return when the current call has ended, has made progress, or was given up."""
        before = (self._calls, session.traffic())
        call = StalledCall()
        status = None
        counted_s = monotonic()
        while not self._stopped.wait(TICK_S):
            if call.unasked_s >= ASK_EVERY_S and self._is_unchanged(session, before):
                status = self._ask(session)
            now_s = monotonic()
            call.add(now_s - counted_s)
            counted_s = now_s
            if not self._is_unchanged(session, before):
                return
            if status is None:
                continue
            is_new = status is not call.last
            if call.is_ended_by(status):
                self._give_up(session, f"no answer from {server} for {call.total_s:.0f} s: {status.value}")
                return
            if is_new and status is SessionStatus.WORKING:
                _log.info("{server} is still working on a statement of this process", server=server)
            # The password may have expired, and the command's next output may differ.
            if status is SessionStatus.REFUSED:
                with suppress(BackendError):
                    self._password = fresh_password()
            status = None

    def _is_unchanged(self, session: MonitoredConnection, before: tuple[int, bytes]) -> bool:
        return self._is_waiting and (self._calls, session.traffic()) == before

    def _ask(self, session: MonitoredConnection) -> SessionStatus:
        try:
            return session.ask_server(self._password)
        except OSError:  # This process has no descriptor left, which says nothing about the server.
            return SessionStatus.REFUSED
        except Exception:  # Without this thread, the call could wait forever.
            _log.failure("unexpected error while asking the database server about a session")
            return SessionStatus.REFUSED

    def _give_up(self, session: MonitoredConnection, reason: str) -> None:
        self.reason = reason
        _log.warn("closing a connection to the database: {reason}", reason=reason)
        self.stop()
        session.abort()


def traffic_of(connection: socket.socket | None) -> bytes:
    """A value that changes whenever TCP has delivered data in either direction. Empty for other or closed sockets.

    While a large statement or result crosses a slow network, the server shows the session as idle.
    """
    if connection is None or not hasattr(socket, "TCP_INFO"):  # There is no TCP_INFO on macOS.
        return b""
    try:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TRAFFIC.stop)[_TRAFFIC]
    except OSError:
        return b""
