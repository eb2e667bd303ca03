"""Connections to PostgreSQL: the order in which servers are tried, their warnings, and aborting a call that hangs.

This module imports psycopg, which is optional. So import it only when a connection is needed.
"""

import os
import re
import socket
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from itertools import zip_longest
from secrets import randbits
from selectors import EVENT_READ, DefaultSelector
from threading import Lock
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.abc import AdaptContext, ConnMapping
from psycopg.conninfo import conninfo_attempts, make_conninfo
from psycopg.errors import Diagnostic, error_from_result

from twistedkv.config.addresses import is_loopback
from twistedkv.storage.sql.drivers import require_names
from twistedkv.storage.sql.remote import liveness
from twistedkv.storage.sql.remote.liveness import LivenessMonitor, SessionStatus, traffic_of

CANCEL_WAIT_S: Final = 2.0
POOLER_WAIT_S: Final = 3.0  # How long to wait for a session from a connection pooler.
POOLER_PROBES: Final = 20

# Detect a dead connection after about 10 s. TCP alone takes 15 minutes to two hours.
TIME_LIMITS: Final = {
    "connect_timeout": "10",
    "keepalives_idle": "4",
    "keepalives_interval": "2",
    "keepalives_count": "3",
    "tcp_user_timeout": "10000",
}
# For sslrootcert=system. The OpenSSL in psycopg's wheel looks in a directory that does not exist, and Python's may have
# its own CAs.
SYSTEM_CAS: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Alpine, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",  # macOS
)
_ADDRESS: Final = ("host", "hostaddr", "port")

# A failed login has no SQLSTATE. libpq puts two spaces after the severity of a server's message, in all languages.
_REFUSAL: Final = re.compile(r"\w:  |could not fork")
# This tells the servers behind a load balancer apart.
_SERVER: Final = "extract(epoch FROM pg_postmaster_start_time())"
_AS_LOGIN: Final = "SET LOCAL ROLE NONE"  # The role that a login acts as can neither see nor end the login's sessions.
# This selects the server, and whether any of the matching sessions is working, or NULL if there is none.
_ACTIVITY: Final = (
    f"{_AS_LOGIN}; SELECT {_SERVER}, bool_or((state LIKE 'idle%' OR wait_event_type = 'Client') IS NOT TRUE)"
    " FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND "
)
_OF_THIS_LOGIN: Final = "usename = session_user AND datname = current_database()"
_STATUSES: Final = {b"t": SessionStatus.WORKING, b"f": SessionStatus.IDLE, None: SessionStatus.GONE}

# The addresses at which the last attempt of this process has failed. They are tried last, because a start needs several
# connections, and each would wait for a lost machine again.
_failed: Final[set[tuple[object, ...]]] = set()


class DriverConnection(psycopg.Connection[Any]):
    """A connection that remembers the server's warnings, and that another thread can end.

    Attributes:
        warning: the last warning that the server has sent.
        is_unreplicated: a commit has returned although a synchronous standby has not confirmed it.
        monitor: the liveness monitor, which must surround each call that uses ``pgconn`` directly.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.warning = ""
        self.is_unreplicated = False
        self.monitor = LivenessMonitor(psycopg.OperationalError)
        self._attempt: ConnMapping = {}  # The parameters of this connection.
        self._server: bytes | None = None  # See _SERVER.
        # The process ID on the server. A pooler reports a made-up one, which _identify() corrects.
        self._process = self.info.backend_pid
        self._keeps_process = True  # A pooler in transaction mode may choose another server process at any time.
        self._mark = (randbits(31), randbits(31))
        self._closing = Lock()
        # libpq closes its descriptor as soon as the connection is lost, and another file may then get the same number.
        self._duplicate = socket.socket(fileno=os.dup(self.fileno()))
        self.add_notice_handler(self._note)

    def start_monitor(self, attempt: ConnMapping, fresh_password: Callable[[], str | None]) -> None:
        """Start the liveness monitor. From now on, calls may only take as long as the server is working on them."""
        self._attempt = attempt
        self.monitor.start(self, f"{self.info.host}:{self.info.port}", fresh_password)

    def wait(self, *arguments: Any, **options: Any) -> Any:
        """Wait for the server under the liveness monitor. psycopg waits only in this method."""
        with self.monitor:
            return super().wait(*arguments, **options)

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
        """The name of the server, if it is known not to be PostgreSQL but only to speak its protocol.

        This is the first call in a session. It begins no transaction.
        """
        version = self._value_of("version()") or b""
        if b"CockroachDB" in version:
            return "CockroachDB"
        if b"-YB-" in version:
            return "YugabyteDB"
        self._identify()
        return None

    def _identify(self) -> None:
        """Find out how :meth:`ask_server` can recognize this session. Begins no transaction."""
        self._server = self._value_of(_SERVER)
        self._process = int(self._value_of("pg_backend_pid()") or 0)
        self._keeps_process = self._process == self.info.backend_pid

    def _value_of(self, expression: str) -> bytes | None:
        """The value of an SQL expression; None if the server cannot evaluate it."""
        with self.monitor:
            result = self.pgconn.exec_(f"SELECT {expression}".encode())
            if self.broken:
                raise psycopg.OperationalError(self.pgconn.error_message.decode(errors="replace"))
        return result.get_value(0, 0) if result.status == pq.ExecStatus.TUPLES_OK else None

    def is_shared(self, lock: int) -> bool:
        """Whether a pooler gives the server's session, which holds this advisory lock, to other connections as well."""
        if self.execute("SELECT pg_backend_pid()").fetchone() == (self.info.backend_pid,):
            return False  # There is no pooler.
        other = psycopg.connect(self.info.dsn, password=self.info.password, autocommit=True)
        with closing(other), suppress(TimeoutError):  # A pooler without a free session does not share this one.
            # Each attempt may get another session.
            if any(_can_lock(other.pgconn, lock) for _ in range(POOLER_PROBES)):
                return True
        self._keeps_process = True
        return False

    def mark(self) -> None:
        """Take a lock by which :meth:`end_abandoned` finds this session. A pooler gives its process ID to others."""
        self.execute("SELECT pg_try_advisory_lock(%s::int, %s::int)", self._mark)

    def end_abandoned(self, former: DriverConnection | None) -> None:
        """End a marked session that was given up. Behind a proxy that hangs, it would keep its locks forever."""
        if former is None or not former.monitor.reason:
            return
        upper, lower = former._mark
        with suppress(psycopg.errors.InsufficientPrivilege):
            self.execute(
                f"{_AS_LOGIN}; SELECT pg_terminate_backend(pid) FROM pg_locks"
                f" WHERE locktype = 'advisory' AND (classid, objid, objsubid) = ({upper}, {lower}, 2)"
            )

    def traffic(self) -> bytes:
        """See :class:`~twistedkv.storage.sql.remote.liveness.MonitoredConnection`, also for the next method."""
        return traffic_of(self._duplicate)

    def ask_server(self, password: str | None) -> SessionStatus:
        parameters = {**self._attempt, "target_session_attrs": "any"}
        if password:
            parameters["password"] = password
        # A timeout that the user has set is kept.
        if parameters.get("connect_timeout") == TIME_LIMITS["connect_timeout"]:
            parameters["connect_timeout"] = liveness.ANSWER_S
        try:
            other = psycopg.connect(make_conninfo("", **parameters))
        except psycopg.Error as error:
            return SessionStatus.REFUSED if _REFUSAL.search(str(error)) else SessionStatus.SILENT
        sessions = f"pid = {self._process}" if self._keeps_process else _OF_THIS_LOGIN
        try:
            with closing(other):
                result = _answer(other.pgconn, (_ACTIVITY + sessions).encode(), liveness.ANSWER_S)
        except TimeoutError, psycopg.OperationalError:  # A pooler accepts logins itself, even if it is full.
            return SessionStatus.HIDDEN
        except psycopg.Error:
            return SessionStatus.REFUSED
        if self._server not in (None, result.get_value(0, 0)):
            return SessionStatus.HIDDEN
        return _STATUSES[result.get_value(0, 1)]

    def abort(self) -> None:
        """Make the current call and all later ones fail. Blocks. May be called on any thread."""
        if self.monitor.reason:
            _failed.add(_address(self._attempt))
        with self._closing:  # This keeps the PGconn from being freed.
            # Before libpq 17, a cancellation has no time limit, and blocks all threads.
            if self.pgconn.transaction_status == pq.TransactionStatus.ACTIVE and psycopg.capabilities.has_cancel_safe():
                # While the server waits for a standby, it does not notice that its client is gone, and keeps the locks.
                with suppress(psycopg.Error):
                    self.cancel_safe(timeout=CANCEL_WAIT_S)
            with suppress(OSError):  # The socket may be closed already.
                self._duplicate.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Disconnect, but not while :meth:`abort` uses the connection."""
        self.monitor.stop()
        with self._closing, self._duplicate:
            super().close()

    def _note(self, notice: Diagnostic) -> None:
        if notice.severity_nonlocalized == "WARNING":
            self.warning = notice.message_primary or ""
            # This warning has no SQLSTATE, and its text may be translated.
            if notice.source_function == "SyncRepWaitForLSN":
                self.is_unreplicated = True


def complete(parameters: Mapping[str, str]) -> dict[str, str]:
    """Add the servers, the user and the time limits: from a service file or PG* variables, or else the defaults.

    psycopg tries the servers one by one, but does not read service files.

    libpq's default ``sslmode``, ``prefer``, gives the password and the data to whoever answers. For a server on another
    machine, the default is ``verify-full`` instead. ``prefer`` in a service file looks like the default.

    Raises:
        ProgrammingError: libpq does not know a parameter.
    """
    # libpq looks everything up, and then stops at the invalid value before it connects.
    lookup = pq.PGconn.connect_start(make_conninfo("", **{**parameters, "target_session_attrs": "invalid"}).encode())
    found = {option.keyword.decode(): option.val.decode(errors="replace") for option in lookup.info if option.val}
    lookup.finish()
    wanted = (*_ADDRESS, "user", "load_balance_hosts", *TIME_LIMITS)
    completed = {**TIME_LIMITS, **{name: found[name] for name in wanted if name in found}, **parameters}
    hosts = zip_longest(found.get("hostaddr", "").split(","), found.get("host", "").split(","), fillvalue="")
    is_local = all(_is_local(address or host) for address, host in hosts)
    if not is_local and found.get("sslmode") == "prefer" and "PGSSLMODE" not in os.environ:
        completed.setdefault("sslmode", "verify-full")
    # libpq itself refuses a weaker mode, and lets OpenSSL read the variables.
    uses_system = (found.get("sslrootcert"), found.get("sslmode")) == ("system", "verify-full")
    if uses_system and pq.__impl__ == "binary" and not any(map(os.environ.get, ("SSL_CERT_FILE", "SSL_CERT_DIR"))):
        completed.update(sslrootcert=next(filter(os.path.isfile, SYSTEM_CAS), "system"), sslmode="verify-full")
    return completed


def _is_local(host: str) -> bool:
    """Whether a host of libpq is a loopback address, or a socket: the default one, a path, or an abstract name."""
    return host[:1] in ("", "/", "@") or is_loopback(host)


def connect(
    parameters: ConnMapping, context: AdaptContext | None, fresh_password: Callable[[], str | None] = lambda: None
) -> DriverConnection:
    """Connect to the first server that accepts the connection.

    Args:
        fresh_password: see :meth:`LivenessMonitor.start`.

    Raises:
        OperationalError: no server accepts the connection. The message is one line, with the reason for each server.
        BackendError: psycopg lacks the method by which :class:`DriverConnection` notices a frozen server.
    """
    require_names(psycopg.Connection, ["wait"], "psycopg", "postgres")
    try:
        attempts = conninfo_attempts(parameters)
    except UnicodeError as error:
        raise psycopg.OperationalError("a host is not a valid name; check it in --storage") from error
    reasons = []
    for attempt in sorted(attempts, key=lambda attempt: _address(attempt) in _failed):
        try:
            session = DriverConnection.connect(make_conninfo("", **attempt), context=context)
        except psycopg.errors.ConnectionTimeout:
            host, address, port = _address(attempt)
            reasons.append(f'connection to server at "{host or address}", port {port} failed: timeout expired')
        except psycopg.OperationalError as error:
            reasons.append(str(error).partition("\n")[0])
        else:
            _failed.discard(_address(attempt))
            session.start_monitor(attempt, fresh_password)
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
    return _answer(server, b"SELECT pg_try_advisory_lock(%d)" % lock, POOLER_WAIT_S).get_value(0, 0) == b"t"


def _answer(server: pq.abc.PGconn, statements: bytes, wait_s: float) -> pq.abc.PGresult:
    """Run short statements, and return the result of the last one.

    Raises:
        TimeoutError: there is no answer.
    """
    server.send_query(statements)
    results: list[pq.abc.PGresult] = []
    with DefaultSelector() as selector:  # A plain select() fails in a process with more than 1,024 connections.
        selector.register(server.socket, EVENT_READ)
        while True:
            while server.is_busy():
                if not selector.select(wait_s):
                    raise TimeoutError
                server.consume_input()
            result = server.get_result()
            if result is None:
                return results[-1]
            if result.status not in (pq.ExecStatus.TUPLES_OK, pq.ExecStatus.COMMAND_OK):
                raise error_from_result(result)
            results.append(result)
