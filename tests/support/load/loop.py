"""Many client connections with little CPU time: non-blocking TLS sockets in one epoll loop."""

import select
import socket
import ssl
from contextlib import suppress
from typing import Protocol

_READ_BYTES = 1 << 16  # A much larger size makes Python allocate and map new memory for each read.
_RECORD_BYTES = 1 << 14  # The most that one TLS record holds (RFC 8446 §5.1).
_CONNECT_TIMEOUT_S = 10.0
_POLL_S = 0.05


class LoadError(Exception):
    """The server's response was not as expected."""


class ConnectionLoad(Protocol):
    """The load on one connection."""

    @property
    def in_flight(self) -> int:
        """The number of requests in flight."""

    def start(self) -> bytes:
        """Return the first bytes to send."""

    def receive(self, data: bytes) -> bytes:
        """Process received bytes, and return the bytes to send."""


class _Link:
    """A socket with its load. TLS runs in memory, so one system call reads all records that have arrived.

    Args:
        raw: connected and blocking; it stays so for the handshake.
        load: what to do over it.
        context: for TLS; ``None`` for plaintext.
        host: the name that the server's certificate must hold.
    """

    def __init__(self, raw: socket.socket, load: ConnectionLoad, context: ssl.SSLContext | None, host: str) -> None:
        self.load = load
        self.unsent = b""  # on the wire's side of TLS
        self._socket = raw
        self._tls: ssl.SSLObject | None = None
        if context is not None:
            self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
            self._shake_hands(self._tls)
        raw.setblocking(False)

    def send(self, data: bytes) -> None:
        """Send ``data`` after what is already waiting, as far as the socket accepts it."""
        if self._tls is not None and data:
            self._tls.write(data)
            data = self._outgoing.read()
        data = self.unsent + data if self.unsent else data
        if data:
            with suppress(BlockingIOError):  # the loop tries again when there is room
                data = data[self._socket.send(data) :]
        self.unsent = data

    def read(self) -> bytes:
        """Return the data that has arrived.

        Raises:
            LoadError: the server closed the connection.
        """
        try:
            data = self._socket.recv(_READ_BYTES)
        except BlockingIOError:
            return b""
        if not data:
            raise LoadError("the server closed the connection")
        if self._tls is None:
            return data
        self._incoming.write(data)
        records = []
        with suppress(ssl.SSLWantReadError):  # of the last record the rest may still be to come
            while self._incoming.pending:
                records.append(self._tls.read(_RECORD_BYTES))
        return b"".join(records)

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def _shake_hands(self, tls: ssl.SSLObject) -> None:
        while True:
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._socket.sendall(self._outgoing.read())
                self._incoming.write(self._socket.recv(_READ_BYTES))
        self._socket.sendall(self._outgoing.read())


class Loop:
    """All connections of one load.

    Args:
        address: of the server.
        context: for TLS; ``None`` for plaintext.
    """

    def __init__(self, address: tuple[str, int], context: ssl.SSLContext | None) -> None:
        self._address = address
        self._context = context
        self._links: dict[int, _Link] = {}
        self._poll = select.epoll()

    def add(self, load: ConnectionLoad) -> None:
        """Connect, which blocks, and send the first requests."""
        raw = socket.create_connection(self._address, timeout=_CONNECT_TIMEOUT_S)
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link = self._links[raw.fileno()] = _Link(raw, load, self._context, self._address[0])
        self._poll.register(raw.fileno(), select.EPOLLIN)
        link.send(load.start())

    def send(self, load: ConnectionLoad, data: bytes) -> None:
        """Send more data over the connection of ``load``, outside :meth:`turn`."""
        for number, link in self._links.items():
            if link.load is load:
                link.send(data)
                self._poll.modify(number, select.EPOLLIN | (select.EPOLLOUT if link.unsent else 0))

    def stop_reading(self, load: ConnectionLoad) -> None:
        """Stop reading from the connection of ``load`` until :meth:`read_again`."""
        for number, link in self._links.items():
            if link.load is load:
                self._poll.unregister(number)

    def read_again(self, load: ConnectionLoad) -> None:
        """Undo :meth:`stop_reading`."""
        for number, link in self._links.items():
            if link.load is load:
                self._poll.register(number, select.EPOLLIN)

    def turn(self) -> None:
        """Wait briefly for ready sockets, and process them."""
        for number, _ in self._poll.poll(_POLL_S):
            link = self._links[number]
            waited = bool(link.unsent)
            data = link.read()
            answer = link.load.receive(data) if data else b""
            if answer or waited:
                link.send(answer)
                if waited or link.unsent:
                    self._poll.modify(number, select.EPOLLIN | (select.EPOLLOUT if link.unsent else 0))

    @property
    def in_flight(self) -> int:
        """The number of requests in flight."""
        return sum(link.load.in_flight for link in self._links.values())

    def close(self) -> None:
        """Close every connection."""
        for link in self._links.values():
            link.close()
        self._poll.close()
