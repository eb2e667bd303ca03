"""A connection of PyMySQL that verifies TLS, notices a lost server, and can be ended from another thread."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from threading import Lock
from typing import Any

from pymysql import Error as Error
from pymysql import OperationalError as OperationalError
from pymysql.connections import Connection

from twistedkv.storage.mysql.semisync import SemiSync
from twistedkv.storage.mysql.url import MySQLURL

CONNECT_S = 3  # for each server in the URL
# Detect a dead connection after about 10 s.
_KEEPALIVE = {socket.TCP_KEEPIDLE: 4, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 3, socket.TCP_USER_TIMEOUT: 10_000}


class Session(Connection):
    """A connection in autocommit mode to one of the servers in ``url``. It begins with :meth:`start`."""

    _sock: Any
    _secure: bool  # TLS or a local socket

    def __init__(self, url: MySQLURL, host: str, port: int, client_flag: int = 0) -> None:
        self.settings: dict[str, str] = {}  # some of the server's variables; the dialect reads them
        self.sent_bytes = 0  # of statements other than queries
        self.semi_sync: SemiSync | None = None  # checks the commits, in the sessions of the WAL and the CA
        self._closing = Lock()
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
            read_timeout=CONNECT_S,  # a frozen server accepts connections, but does not greet
            program_name="twistedkv",
            ssl=None if mode in ("disabled", "preferred") else _context(url.tls),
            ssl_disabled=mode == "disabled" or (mode == "preferred" and not port),
            defer_connect=True,
        )

    def start(self) -> None:
        """Connect and log in."""
        self.connect()
        self.limit_answers(None)
        if not self.unix_socket:
            for option, value in _KEEPALIVE.items():
                self._sock.setsockopt(socket.IPPROTO_TCP, option, value)

    def _process_auth(self, plugin_name: bytes, *arguments: Any) -> Any:
        # Logins with a cloud's token or with PAM send the password as it is, and PyMySQL does so even without TLS.
        if plugin_name in (b"mysql_clear_password", b"dialog") and not self._secure and self._ssl_mode != "disabled":
            raise OperationalError(2026, "the server asks for the password in clear text, and has no TLS")
        try:
            return super()._process_auth(plugin_name, *arguments)  # type: ignore[misc]
        except RuntimeError as error:  # MariaDB's ed25519 needs PyNaCl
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
        if len(sql) >= int(self.settings.get("max_allowed_packet", 1 << 30)) - 1:  # the server would only disconnect
            raise OperationalError(1153, f"a statement of {len(sql)} bytes is too large for the server")
        self.sent_bytes += 0 if sql[:6] == "SELECT" else len(sql)  # executemany() passes bytes
        return super().query(sql, unbuffered)

    def abort(self) -> None:
        """Make the current and all later calls fail. May be called on any thread."""
        with self._closing, suppress(OSError, TypeError):  # it is closed already
            socket.socket.shutdown(self._sock, socket.SHUT_RDWR)  # below TLS, whose state belongs to the other thread

    def close(self) -> None:
        with suppress(Error):  # PyMySQL refuses a second call
            super().close()

    def _force_close(self) -> None:
        # PyMySQL closes the socket here, also after an error. Without the lock, abort() could shut down another socket
        # that has just got the same descriptor.
        with self._closing:
            super()._force_close()  # type: ignore[misc]


def _context(tls: dict[str, str]) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=tls.get("ssl-ca"))
        if "ssl-cert" in tls:
            context.load_cert_chain(tls["ssl-cert"], tls.get("ssl-key"), password="")  # never ask on the terminal
    except OSError as error:
        raise OperationalError(2026, f"cannot load a certificate or key: {error.strerror}") from error
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates that MySQL generates would fail
    context.check_hostname = tls["ssl-mode"] == "verify_identity"
    if tls["ssl-mode"] == "required":
        context.verify_mode = ssl.CERT_NONE
    return context
