"""Connections to PostgreSQL: the order in which servers are tried, their warnings, and aborting a call that hangs.

This module imports psycopg, which is optional. So import it only when a connection is needed.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from selectors import EVENT_READ, DefaultSelector
from threading import Lock
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.abc import AdaptContext, ConnMapping
from psycopg.conninfo import conninfo_attempts, make_conninfo
from psycopg.errors import Diagnostic, error_from_result

CANCEL_WAIT_S: Final = 2.0
POOLER_WAIT_S: Final = 3.0  # for a session from a connection pooler
POOLER_PROBES: Final = 20

# Detect a dead connection after about 10 s. TCP alone takes 15 minutes to two hours.
TIME_LIMITS: Final = {
    "connect_timeout": "10",
    "keepalives_idle": "4",
    "keepalives_interval": "2",
    "keepalives_count": "3",
    "tcp_user_timeout": "10000",
}
_ADDRESS: Final = ("host", "hostaddr", "port")

# The addresses at which the last attempt of this process has failed. They are tried last, because a start needs several
# connections, and each would wait for a lost machine again.
_failed: Final[set[tuple[object, ...]]] = set()


class DriverConnection(psycopg.Connection[Any]):
    """A connection that remembers the server's warnings, and that another thread can end.

    Attributes:
        warning: the last warning that the server has sent.
        is_unreplicated: a commit has returned although a synchronous standby has not confirmed it.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.warning = ""
        self.is_unreplicated = False
        self._closing = Lock()
        # libpq closes its descriptor as soon as the connection is lost, and another file may then get the same number.
        self._duplicate = socket.socket(fileno=os.dup(self.fileno()))
        self.add_notice_handler(self._note)

    def check_replicated(self) -> None:
        """Raise OperationalError if :attr:`is_unreplicated`.

        If the wait for the standby is cancelled, the commit cannot be undone. So the server reports success, with a
        warning. Other sessions see the changes, but a failover would lose them.
        """
        if self.is_unreplicated:
            raise psycopg.OperationalError(
                "the wait for a synchronous standby was cancelled; start it, or change synchronous_standby_names"
            )

    def imitation(self) -> str | None:
        """The name of the server, if it is known to only speak PostgreSQL's protocol. Begins no transaction."""
        result = self.pgconn.exec_(b"SELECT version()")
        version = (result.get_value(0, 0) if result.status == pq.ExecStatus.TUPLES_OK else None) or b""
        if b"CockroachDB" in version:
            return "CockroachDB"
        return "YugabyteDB" if b"-YB-" in version else None

    def is_shared(self, lock: int) -> bool:
        """Whether a pooler gives the server's session, which holds this advisory lock, to other connections as well."""
        if self.execute("SELECT pg_backend_pid()").fetchone() == (self.info.backend_pid,):
            return False  # no pooler
        other = psycopg.connect(self.info.dsn, password=self.info.password, autocommit=True)
        try:
            return any(_can_lock(other.pgconn, lock) for _ in range(POOLER_PROBES))  # each may get another session
        except TimeoutError:
            return False  # a pooler without a free session does not share this one
        finally:
            other.close()

    def abort(self) -> None:
        """Make the current call and all later ones fail. Blocks. May be called on any thread."""
        with self._closing:  # keeps the PGconn from being freed
            # Before libpq 17, a cancellation has no time limit, and blocks all threads.
            if self.pgconn.transaction_status == pq.TransactionStatus.ACTIVE and psycopg.capabilities.has_cancel_safe():
                # While the server waits for a standby, it does not notice that its client is gone, and keeps the locks.
                with suppress(psycopg.Error):
                    self.cancel_safe(timeout=CANCEL_WAIT_S)
            with suppress(OSError):  # it is closed already
                self._duplicate.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Disconnect, but not while :meth:`abort` uses the connection."""
        with self._closing, self._duplicate:
            super().close()

    def _note(self, notice: Diagnostic) -> None:
        if notice.severity_nonlocalized == "WARNING":
            self.warning = notice.message_primary or ""
            if notice.source_function == "SyncRepWaitForLSN":  # it has no SQLSTATE, and its text may be translated
                self.is_unreplicated = True


def complete(parameters: Mapping[str, str]) -> dict[str, str]:
    """Add the servers, the user and the time limits: from a service file or PG* variables, or else the defaults.

    psycopg tries the servers one by one, but does not read service files.

    Raises:
        ProgrammingError: libpq does not know a parameter.
    """
    # libpq looks everything up, and then stops at the invalid value before it connects.
    lookup = pq.PGconn.connect_start(make_conninfo("", **{**parameters, "sslmode": "invalid"}).encode())
    found = {option.keyword.decode(): option.val.decode(errors="replace") for option in lookup.info if option.val}
    lookup.finish()
    wanted = (*_ADDRESS, "user", "load_balance_hosts", *TIME_LIMITS)
    return {**TIME_LIMITS, **{name: found[name] for name in wanted if name in found}, **parameters}


def connect(parameters: ConnMapping, context: AdaptContext | None) -> DriverConnection:
    """Connect to the first server that accepts the connection.

    Raises:
        OperationalError: no server accepts the connection. The message is one line, with the reason for each server.
    """
    try:
        attempts = conninfo_attempts(parameters)
    except UnicodeError as error:
        raise psycopg.OperationalError("a host is not a valid name; check it in --storage") from error
    reasons = []
    for attempt in sorted(attempts, key=lambda each: _address(each) in _failed):
        try:
            session = DriverConnection.connect(make_conninfo("", **attempt), context=context)
        except psycopg.errors.ConnectionTimeout:
            host, address, port = _address(attempt)
            reasons.append(f'connection to server at "{host or address}", port {port} failed: timeout expired')
        except psycopg.OperationalError as error:
            reasons.append(str(error).partition("\n")[0])
        else:
            _failed.discard(_address(attempt))
            return session
        _failed.add(_address(attempt))
    raise psycopg.OperationalError("; ".join(dict.fromkeys(reasons)))


def _address(attempt: ConnMapping) -> tuple[object, ...]:
    return tuple(map(attempt.get, _ADDRESS))


def _can_lock(server: pq.abc.PGconn, lock: int) -> bool:
    """Whether this connection gets the lock that another connection holds.

    Raises:
        TimeoutError: there is no answer.
    """
    server.send_query(b"SELECT pg_try_advisory_lock(%d)" % lock)
    locked = False
    with DefaultSelector() as selector:  # select() fails in a process with more than 1,024 connections
        selector.register(server.socket, EVENT_READ)
        while True:
            while server.is_busy():
                if not selector.select(POOLER_WAIT_S):
                    raise TimeoutError
                server.consume_input()
            result = server.get_result()
            if result is None:
                return locked
            if result.status != pq.ExecStatus.TUPLES_OK:
                raise error_from_result(result)
            locked = result.get_value(0, 0) == b"t"
