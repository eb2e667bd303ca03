"""The probe for TCP, on which those for HTTP and gRPC build.

Each check makes a new connection, because a server that no longer accepts any may still answer on an old one.
"""

from __future__ import annotations

import errno
import os
import socket
import ssl
from collections.abc import Sequence
from typing import Final

from twistedkv.client.discovery.checks.names import Address
from twistedkv.client.discovery.checks.outcomes import Excerpt, FailedError, NoAnswerError
from twistedkv.client.discovery.checks.steps import Steps, Wait
from twistedkv.client.discovery.checks.targets import Target

MAX_ANSWER_BYTES: Final = 64 * 1024

_READ_BYTES: Final = 16 * 1024  # a whole TLS record; no wait would notice a rest that OpenSSL has already read
_NOT_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")  # by the version of OpenSSL
_NO_SUCH_NETWORK: Final = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL, errno.ENETUNREACH)


class TcpProbe:
    """Passes if one of the host's addresses takes a connection. A subclass also asks a question."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self._excerpt = Excerpt(target.secrets())
        self._first = 0  # the position of the address to try first

    def steps(self, addresses: Sequence[Address]) -> Steps[str]:
        """Check once."""
        with (yield from self._open(self.target, addresses)) as connection:
            return (yield from self._ask(connection))

    def _open(self, target: Target, addresses: Sequence[Address]) -> Steps[socket.socket]:
        connection = yield from self._connect_to_any(addresses, target.port)
        try:
            if target.trust is not None:
                connection = target.trust.context().wrap_socket(
                    connection, server_hostname=target.server_name, do_handshake_on_connect=False
                )
                yield from _shake_hands(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def _ask(self, connection: socket.socket) -> Steps[str]:
        yield from ()
        return "connected"

    def _connect_to_any(self, addresses: Sequence[Address], port: int) -> Steps[socket.socket]:
        """The next check begins with the address that has worked, or after the one that has used up the time."""
        errors = []
        for _ in addresses:
            try:
                return (yield from _connect(addresses[self._first % len(addresses)], port))
            except OSError as error:
                self._first += 1
                if isinstance(error, NoAnswerError):
                    raise
                errors.append(error)
        # That this machine has no IPv6 says less than the error of another address.
        raise min(errors, key=lambda error: error.errno in _NO_SUCH_NETWORK)


def _connect(address: Address, port: int) -> Steps[socket.socket]:
    connection = socket.socket(address.family, socket.SOCK_STREAM)
    try:
        connection.setblocking(False)
        code = connection.connect_ex((address.host, port, *address.rest))
        while code == errno.EINPROGRESS:
            code = _progress(connection)  # on loopback, the connection is already made
            if code == errno.EINPROGRESS:
                yield Wait(connection.fileno(), to_write=True)
        if code:
            raise OSError(code, os.strerror(code))
    except BaseException:
        connection.close()
        raise
    return connection


def _progress(connection: socket.socket) -> int:
    """0 if the connection was made, EINPROGRESS, or the error."""
    try:
        peer = connection.getpeername()
    except OSError:
        code = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code in (errno.ECONNRESET, errno.EPIPE):  # the server has accepted it, and has already closed it
            return 0
        return code or errno.EINPROGRESS
    # If nothing listens on a local port, and the system chooses the same one as the source, it is connected to itself.
    return errno.ECONNREFUSED if peer == connection.getsockname() else 0


def _shake_hands(connection: ssl.SSLSocket) -> Steps[None]:
    # Otherwise the request waits for the delayed acknowledgement of the handshake's last message.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
    while True:
        try:
            return connection.do_handshake()
        except ssl.SSLWantReadError:
            yield Wait(connection.fileno())
        except ssl.SSLWantWriteError:
            yield Wait(connection.fileno(), to_write=True)
        except ssl.SSLError as error:
            if error.reason in _NOT_TLS:
                raise FailedError(
                    "the answer is not TLS; check the port, and whether it needs http:// or grpc://"
                ) from None
            raise


def send(connection: socket.socket, data: bytes) -> Steps[None]:
    """Send all of ``data``, unless the server has closed the connection. It may have answered before that."""
    while data:
        try:
            data = data[connection.send(data) :]
        except (BlockingIOError, ssl.SSLWantWriteError):
            yield Wait(connection.fileno(), to_write=True)
        except ssl.SSLWantReadError:
            yield Wait(connection.fileno())
        except (ConnectionError, ssl.SSLEOFError):
            return


def receive(connection: socket.socket) -> Steps[bytes]:
    """The next data; empty if the connection is closed. It waits first, so that no server can hog the reactor."""
    to_write = False
    while True:
        yield Wait(connection.fileno(), to_write)
        try:
            return connection.recv(_READ_BYTES)
        except (BlockingIOError, ssl.SSLWantReadError):
            to_write = False
        except ssl.SSLWantWriteError:
            to_write = True
        except (ConnectionError, ssl.SSLEOFError):
            return b""
