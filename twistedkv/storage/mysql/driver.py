"""A connection of PyMySQL that verifies TLS, notices a lost or frozen server, and can be ended from another thread."""

import socket
import ssl
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from threading import Lock
from typing import Any

from pymysql import Error as Error
from pymysql import OperationalError as OperationalError
from pymysql.connections import Connection

from twistedkv.storage.mysql.advice import is_galera, number_of
from twistedkv.storage.mysql.limits import MAX_PACKET_BYTES, TooLargeError, run_in_pieces
from twistedkv.storage.mysql.prepared import PreparedStatement, PreparingConnection
from twistedkv.storage.mysql.semisync import SemiSync
from twistedkv.storage.mysql.url import MySQLURL, ServerAddress
from twistedkv.storage.sql.drivers import require_names
from twistedkv.storage.sql.remote import liveness
from twistedkv.storage.sql.remote.liveness import LivenessMonitor, SessionStatus, traffic_of

CONNECT_S = 3  # The connection timeout for each server in the URL.
# Detect a dead connection after about 10 s. macOS has TCP_KEEPALIVE in place of TCP_KEEPIDLE, and no TCP_USER_TIMEOUT.
_KEEPALIVE = {"TCP_KEEPIDLE": 4, "TCP_KEEPALIVE": 4, "TCP_KEEPINTVL": 2, "TCP_KEEPCNT": 3, "TCP_USER_TIMEOUT": 10_000}
_SERVER_LOST = 2013
# These are the driver's own errors. With any other error, the server has answered.
_NO_ANSWER = (2003, 2006, _SERVER_LOST)
_NOT_READY = 1047  # A Galera node has no quorum.
_PRIMARY = ("wsrep_cluster_status", "Primary")
_IDENTITY = "SELECT CONNECTION_ID(), CONCAT_WS(' ', @@hostname, @@port, @@server_id)"
_COMMAND = "SELECT command FROM information_schema.processlist WHERE id = %s"  # Users see their own sessions.
# The private names of PyMySQL's Connection that this class and its base class override or use.
_PRIVATE_METHODS = (
    *("_process_auth", "_write_bytes", "_read_query_result", "_read_ok_packet", "_force_close"),
    *("_execute_command", "_read_packet"),
)
_PRIVATE_ATTRIBUTES = ("_sock", "_secure", "_read_timeout", "_write_timeout")


class MySQLSession(PreparingConnection):
    """A connection in autocommit mode to one of the servers in ``url``. Call :meth:`start` to connect.

    Raises:
        BackendError: PyMySQL lacks a private name that this class needs, for example to protect the password.
    """

    _sock: Any
    _secure: bool  # Whether the connection uses TLS or a local socket.
    _write_timeout: float | None

    def __init__(self, url: MySQLURL, host: str, port: int, client_flag: int = 0) -> None:
        self.settings: dict[str, str] = {}  # Some of the server's variables, which the dialect reads.
        self.monitor = LivenessMonitor(partial(OperationalError, _SERVER_LOST))
        self.semi_sync: SemiSync | None = None  # This checks the commits in the sessions of the WAL and the CA.
        self._closing = Lock()
        self._url = url
        self._server = ServerAddress(host, port)
        self._peer: Any = None  # The server's socket address, because a host name may have several.
        self._family = socket.AF_UNIX
        self._session_id = 0
        self._server_name = ""  # The name that the server reports for itself.
        mode = self._ssl_mode = url.tls["ssl-mode"]
        super().__init__(
            **({"host": host, "port": port} if port else {"unix_socket": host}),
            user=url.user or None,
            password=url.password.encode(),
            database=url.database,
            charset="utf8mb4",
            autocommit=True,
            client_flag=client_flag,
            connect_timeout=CONNECT_S,
            read_timeout=CONNECT_S,  # A frozen server accepts connections, but sends no greeting.
            write_timeout=CONNECT_S,  # This also applies to the TLS handshake.
            program_name="twistedkv",
            ssl=None if mode in ("disabled", "preferred") else _context(url.tls),
            ssl_disabled=mode == "disabled" or (mode == "preferred" and not port),
            defer_connect=True,
        )
        require_names(Connection, _PRIVATE_METHODS, "PyMySQL", "mysql")
        require_names(self, _PRIVATE_ATTRIBUTES, "PyMySQL", "mysql")

    def start(self, fresh_password: Callable[[], str | None] = lambda: None) -> None:
        """Connect and log in. From then on, calls may take as long as the server is working on them.

        Args:
            fresh_password: see :meth:`LivenessMonitor.start`.
        """
        self.connect()
        ((self._session_id, self._server_name),) = self.execute(_IDENTITY)
        self.limit_answers(None)
        self._write_timeout = None
        self._family = self._sock.family
        try:
            self._peer = self._sock.getpeername()
        except OSError as error:
            raise OperationalError(_SERVER_LOST, f"the server has closed the connection: {error.strerror}") from error
        self.monitor.start(self, str(self._server) if self._server.port else self._server.host, fresh_password)
        if not self.unix_socket:
            for option, value in _KEEPALIVE.items():
                if hasattr(socket, option):
                    self._sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)

    def _process_auth(self, plugin_name: bytes, *arguments: Any) -> Any:
        # Logins with a cloud's token or with PAM send the password as it is, and PyMySQL does so even without TLS.
        if plugin_name in (b"mysql_clear_password", b"dialog") and not self._secure and self._ssl_mode != "disabled":
            raise OperationalError(2026, "the server asks for the password in clear text, and has no TLS")
        try:
            return super()._process_auth(plugin_name, *arguments)  # type: ignore[misc]
        except RuntimeError as error:  # MariaDB's ed25519 login needs PyNaCl.
            raise OperationalError(2059, str(error)) from error

    def limit_answers(self, wait_s: float | None) -> None:
        """Set how long to wait for each answer, before the connection counts as lost."""
        self._read_timeout = wait_s

    def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        """Run a statement and return its rows."""
        with self.cursor() as cursor:
            cursor.execute(statement, parameters or None)
            return list(cursor.fetchall())

    def query(self, sql: str, unbuffered: bool = False) -> Any:
        packet_bytes = int(self.settings.get("max_allowed_packet", MAX_PACKET_BYTES))
        if len(sql) >= packet_bytes - 1:  # The server would just disconnect.
            text = sql if isinstance(sql, str) else sql.decode()
            try:
                return run_in_pieces(text, packet_bytes, self.query)
            except TooLargeError as error:
                raise OperationalError(1153, f"a value is too large: {error}") from None
        self.sent_bytes += 0 if sql[:6] == "SELECT" else len(sql)  # The text is in bytes if executemany() passes it.
        return super().query(sql, unbuffered)

    def _write_bytes(self, data: bytes) -> None:
        with self.monitor:
            super()._write_bytes(data)  # type: ignore[misc]

    def _read_query_result(self, unbuffered: bool = False) -> Any:
        with self.monitor:  # Monitoring each packet instead would slow down large results.
            return super()._read_query_result(unbuffered)

    def _read_ok_packet(self) -> Any:
        with self.monitor:  # This reads the answer to commit() and rollback().
            return super()._read_ok_packet()  # type: ignore[misc]

    def _read_statement(self) -> PreparedStatement:
        with self.monitor:
            return super()._read_statement()

    def traffic(self) -> bytes:
        """See :class:`~twistedkv.storage.sql.remote.liveness.MonitoredConnection`, also for the next method."""
        return traffic_of(self._sock)

    def ask_server(self, password: str | None) -> SessionStatus:
        with socket.socket(self._family) as link:
            link.settimeout(liveness.ANSWER_S)
            try:
                link.connect(self._peer)
            except OSError:
                return SessionStatus.SILENT
            return self._ask_through(link, replace(self._url, password=password or self._url.password))

    def _ask_through(self, link: socket.socket, url: MySQLURL) -> SessionStatus:
        unanswered = SessionStatus.SILENT
        try:
            with closing(MySQLSession(url, *self._server)) as other:
                other._read_timeout = other._write_timeout = liveness.ANSWER_S
                other._secure = bool(self.unix_socket)  # PyMySQL sets this only for a socket that it has opened itself.
                other.connect(link)
                unanswered = SessionStatus.HIDDEN  # A proxy may accept logins itself.
                return self._seen_from(other)
        except Error as error:
            if number_of(error) == _NOT_READY:
                return SessionStatus.NO_QUORUM
            return unanswered if number_of(error) in _NO_ANSWER else SessionStatus.REFUSED

    def _seen_from(self, other: MySQLSession) -> SessionStatus:
        is_node = is_galera(self.settings)
        if is_node:
            other.execute("SET SESSION wsrep_sync_wait = 0")  # Otherwise flow control would hold up these queries, too.
        ((_, server_name),) = other.execute(_IDENTITY)
        if server_name != self._server_name:  # A load balancer has chosen another server.
            return SessionStatus.HIDDEN
        if is_node and other.execute("SHOW STATUS LIKE 'wsrep_cluster_status'") != [_PRIMARY]:
            return SessionStatus.NO_QUORUM  # A commit that had begun waits until the node is back in the cluster.
        commands = other.execute(_COMMAND, self._session_id)
        if not commands:
            return SessionStatus.GONE
        return SessionStatus.IDLE if commands == [("Sleep",)] else SessionStatus.WORKING

    @property
    def closed(self) -> bool:
        """Whether the connection has ended."""
        return not self.open

    def abort(self) -> None:
        """Make the current and all later calls fail. May be called on any thread."""
        with self._closing, suppress(OSError, TypeError):  # The socket may be closed already.
            # This bypasses TLS, whose state belongs to the other thread.
            socket.socket.shutdown(self._sock, socket.SHUT_RDWR)

    def close(self) -> None:
        with suppress(Error):  # PyMySQL refuses a second call.
            super().close()

    def _force_close(self) -> None:
        # PyMySQL closes the socket here, also after an error. Without the lock, abort() could shut down another socket
        # that has just got the same descriptor.
        self.monitor.stop()
        with self._closing:
            super()._force_close()  # type: ignore[misc]


def _context(tls: dict[str, str]) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=tls.get("ssl-ca"))
        if "ssl-cert" in tls:
            # An empty password prevents a prompt on the terminal.
            context.load_cert_chain(tls["ssl-cert"], tls.get("ssl-key"), password="")
    except OSError as error:
        raise OperationalError(2026, f"cannot load a certificate or key: {error.strerror}") from error
    # The certificates that MySQL generates would fail the strict check.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = tls["ssl-mode"] == "verify_identity"
    if tls["ssl-mode"] == "required":
        context.verify_mode = ssl.CERT_NONE
    return context
