"""Blocking calls without Twisted, for commands that make a single call: importing Twisted would take longer than that.

Everything else should use :class:`~twistedkv.client.transport.channel.Channel`, which fails over to other servers.
"""

import socket
import ssl
import time
from types import TracebackType

from google.protobuf.message import Message

from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.refusals import with_denied_keys
from twistedkv.errors import NO_REPLY, Code, RPCError, error_of
from twistedkv.pb.methods import Method
from twistedkv.protocols.grpc.client import DEFAULT_LIMITS, GrpcClientConnection, MessageLimits, Metadata

_READ_BYTES = 65536


def open_socket(endpoint: Endpoint, context: ssl.SSLContext | None, timeout_s: float) -> socket.socket:
    """Connect to a server, with TLS if there is a ``context``.

    Raises:
        OSError: the connection or the TLS handshake failed.
    """
    if endpoint.socket:
        opened = socket.socket(socket.AF_UNIX)
        opened.settimeout(timeout_s)
        opened.connect(endpoint.socket)
    else:
        address = (_encoded(endpoint.host), endpoint.port)
        opened = socket.create_connection(address, timeout_s)  # type: ignore[arg-type]  # getaddrinfo takes bytes
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if context is None:
        return opened
    name = endpoint.host.removesuffix(".")  # Certificates have no trailing dot.
    return context.wrap_socket(opened, server_hostname=_encoded(name))  # wrap_socket() closes the socket if it fails.


def _encoded(host: str) -> bytes:
    """Encode a host name in ASCII.

    Given a ``str``, ``socket`` and ``ssl`` would import the IDNA codec, which is slow.
    """
    return host.encode("ascii" if host.isascii() else "idna")


class BlockingConnection:
    """One connection to a server. Use it in a ``with`` statement.

    Args:
        context: the TLS context; None if ``endpoint`` is not secure.
        timeout_s: the timeout for each step of connecting.

    Raises:
        OSError: the connection or the TLS handshake failed, or the server does not respond.
    """

    def __init__(self, endpoint: Endpoint, context: ssl.SSLContext | None, timeout_s: float) -> None:
        self._socket = open_socket(endpoint, context, timeout_s)
        self._grpc = GrpcClientConnection(endpoint.authority, "https" if endpoint.secure else "http")
        self._grpc.start()
        try:
            while not self._grpc.has_settings:  # The kernel also accepts connections for a process that hangs.
                if self._grpc.closing:
                    raise ConnectionError("the server closed the connection")
                self._exchange(timeout_s)
        except OSError:
            self._socket.close()
            raise

    def __enter__(self) -> BlockingConnection:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._socket.close()

    def unary[Q: Message, R: Message](
        self,
        method: Method[Q, R],
        request: Q,
        timeout_s: float,
        metadata: Metadata = (),
        limits: MessageLimits = DEFAULT_LIMITS,
    ) -> R:
        """Make a call and return the response.

        Raises:
            KVError: the server's refusal, as the class in :mod:`twistedkv.errors` that has its text. With the code
                UNAVAILABLE the connection may have been lost.
        """
        replies: list[tuple[int, str, bytes]] = []
        deadline_s = time.monotonic() + timeout_s
        message = request.SerializeToString()
        self._grpc.call(method.path, message, lambda *reply: replies.append(reply), metadata, timeout_s, limits)
        while not replies:
            try:
                self._exchange(max(deadline_s - time.monotonic(), 1e-3))
            except TimeoutError:
                raise RPCError(Code.DEADLINE_EXCEEDED, f"{NO_REPLY} {timeout_s:g} s") from None
            except OSError:
                self._grpc.lost()  # This ends the call.
        code, text, reply = replies[0]
        if code:
            raise with_denied_keys(error_of(Code(code), text), request)
        return method.decode(reply)

    def _exchange(self, timeout_s: float) -> None:
        """Send what is queued, and wait for more from the server."""
        self._socket.settimeout(timeout_s)
        while output := self._grpc.take_output():
            self._socket.sendall(output)
        data = self._socket.recv(_READ_BYTES)
        if data:
            self._grpc.receive(data)
        else:
            self._grpc.lost()
