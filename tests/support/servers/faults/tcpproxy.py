"""Simulates faults of the network between the members of a cluster.

A TCP proxy listens for each member, which advertises the proxy's URL as its peer URL. All members are on 127.0.0.1, so
the proxy identifies the sender in the kernel's tables, by the process that owns the other end of the connection.
Connections from other processes, such as a test that acts as a member, are always forwarded. Only works on Linux.

A proxy cannot drop single packets, or block only one direction of a connection.
"""

import selectors
import socket
import struct
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path

from tests.support.servers.launchers.processes import HANG_S, ServerProcess

_BUFFER_BYTES = 256 * 1024  # The buffer between two members, in each direction. A member that sends more has to wait.
_COMMAND_TIMEOUT_S = HANG_S
_RESET = struct.pack("ii", 1, 0)  # SO_LINGER by which close() sends a RST
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST = 4, 20, 1
_NETLINK_HEADER = struct.Struct("=IHH8x")  # The length, type and flags in struct nlmsghdr.
_INODE = struct.Struct("=68xI")  # The last field of struct inet_diag_msg.


class Fate(Enum):
    """What happens to connections."""

    CUT = "cut"  # The connections end, and new ones are reset.
    SILENT = "silent"  # The connections stay and new ones are accepted, but nothing gets through until the fault ends.


class Network:
    """The proxies of one cluster, which run in a separate thread.

    Faults apply to pairs of members: the one that connects and the one that accepts. A fault for ``(a, b)`` does not
    affect connections from ``b`` to ``a``, which carry data in both directions as well.
    """

    def __init__(self) -> None:
        self.passed_bytes = 0  # through all proxies, ever
        self._selector = selectors.DefaultSelector()
        self._members: dict[socket.socket, ServerProcess] = {}  # by the listener in front of it
        self._fates: dict[tuple[ServerProcess, ServerProcess], Fate] = {}
        self._links: set[_ProxiedConnection] = set()
        self._commands: list[tuple[Callable[[], None], threading.Event]] = []
        self._lock = threading.Lock()
        self._waker, self._woken = socket.socketpair()
        self._woken.setblocking(False)
        self._closed = False
        self._selector.register(self._woken, selectors.EVENT_READ, self._on_command)
        self._thread = threading.Thread(target=self._run, name="network", daemon=True)
        self._thread.start()

    def front(self, member: ServerProcess) -> str:
        """Listen for ``member``, and return the URL that it has to advertise."""
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", 0))
        listener.listen(128)
        listener.setblocking(False)

        def begin() -> None:
            self._members[listener] = member
            self._selector.register(listener, selectors.EVENT_READ, lambda _: self._accept(listener))

        self._do(begin)
        scheme = "https" if member.peer_tls else "http"
        return f"{scheme}://127.0.0.1:{listener.getsockname()[1]}"

    def break_directions(self, fate: Fate, directions: Iterable[tuple[ServerProcess, ServerProcess]]) -> None:
        """Apply ``fate`` to connections between these pairs. It is in effect when this returns."""
        broken = dict.fromkeys(directions, fate)

        def begin() -> None:
            self._fates.update(broken)
            for link in list(self._links):
                link.obey(self.fate_of(link))

        self._do(begin)

    def isolate(self, fate: Fate, member: ServerProcess, others: Sequence[ServerProcess]) -> None:
        """Disconnect one member from others, in both directions."""
        self.break_directions(fate, [(member, other) for other in others] + [(other, member) for other in others])

    def heal(self) -> None:
        """Remove all faults."""

        def begin() -> None:
            self._fates.clear()
            for link in list(self._links):
                link.obey(None)

        self._do(begin)

    def close(self) -> None:
        """Close all connections and ports. Can be called twice."""
        if self._closed:
            return

        def end() -> None:
            self._closed = True
            for link in list(self._links):
                link.end()
            for listener in self._members:
                self._selector.unregister(listener)
                listener.close()

        self._do(end)
        self._thread.join(_COMMAND_TIMEOUT_S)
        self._selector.close()
        self._waker.close()
        self._woken.close()

    # --- on the network's own thread -----------------------------------------------------------------

    def fate_of(self, link: _ProxiedConnection) -> Fate | None:
        """The current fate of connections between two members."""
        return None if link.source is None else self._fates.get((link.source, link.target))

    def watch(self, link: _ProxiedConnection, connection: socket.socket, events: int) -> None:
        """Notify ``link`` of ``events`` on one of its sockets; 0 stops that."""
        known = connection in self._selector.get_map()
        if events and known:
            self._selector.modify(connection, events, link.on_event(connection))
        elif events:
            self._selector.register(connection, events, link.on_event(connection))
        elif known:
            self._selector.unregister(connection)

    def forget(self, link: _ProxiedConnection) -> None:
        """Forget a connection that has ended."""
        self._links.discard(link)

    def _do(self, command: Callable[[], None]) -> None:
        done = threading.Event()
        with self._lock:
            self._commands.append((command, done))
        self._waker.send(b"!")
        if not done.wait(_COMMAND_TIMEOUT_S):
            raise RuntimeError("the network's thread does not answer")

    def _run(self) -> None:
        while not self._closed:
            for key, events in self._selector.select():
                key.data(events)

    def _on_command(self, _: int) -> None:
        with suppress(BlockingIOError):
            self._woken.recv(4096)
        with self._lock:
            commands, self._commands = self._commands, []
        for command, done in commands:
            command()
            done.set()

    def _accept(self, listener: socket.socket) -> None:
        try:
            connection, address = listener.accept()
        except OSError:  # whoever dialled has hung up already
            return
        connection.setblocking(False)
        source = _member_at(address[1], listener.getsockname()[1], self._members.values())
        link = _ProxiedConnection(self, connection, source, self._members[listener])
        self._links.add(link)
        link.obey(self.fate_of(link))


class _ProxiedConnection:
    """A connection to a proxy, and the corresponding one from the proxy to the member."""

    def __init__(
        self, network: Network, accepted: socket.socket, source: ServerProcess | None, target: ServerProcess
    ) -> None:
        self.source = source
        self.target = target
        self._network = network
        self._accepted = accepted
        self._made: socket.socket | None = None
        self._connected = False
        self._silent = False
        self._ways: dict[socket.socket, _Way] = {}  # by where the bytes come from

    def obey(self, fate: Fate | None) -> None:
        """Apply another fate from now on."""
        if fate is Fate.CUT:
            self.end()
            return
        self._silent = fate is Fate.SILENT
        if not self._silent and self._made is None:
            self._dial()
        else:
            self._watch()

    def end(self, *, reset: bool = True) -> None:
        """Close both sockets, either with a reset or after sending all remaining data."""
        self._network.forget(self)
        for connection in (self._accepted, self._made):
            if connection is not None and connection.fileno() >= 0:
                self._network.watch(self, connection, 0)
                if reset:
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
                connection.close()

    def on_event(self, connection: socket.socket) -> Callable[[int], None]:
        """Register the sockets for the events that can be handled."""

        def event(events: int) -> None:
            if connection.fileno() < 0 or self._silent:
                return
            try:
                self._go_on(connection, events)
            except OSError:
                self.end()

        return event

    def _dial(self) -> None:
        made = self._made = socket.socket()
        made.setblocking(False)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._ways = {self._accepted: _Way(self._accepted, made), made: _Way(made, self._accepted)}
        with suppress(BlockingIOError):
            made.connect(("127.0.0.1", self.target.peer_port))
        self._watch()

    def _go_on(self, connection: socket.socket, events: int) -> None:
        if not self._connected:
            if connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                self.end()
                return
            self._connected = True
        if events & selectors.EVENT_READ:
            self._network.passed_bytes += self._ways[connection].read()
        for way in self._ways.values():
            way.write()
        if all(way.over for way in self._ways.values()):
            self.end(reset=False)
        else:
            self._watch()

    def _watch(self) -> None:
        made = self._made
        if made is None or self._silent:
            for connection in (self._accepted, made):
                if connection is not None:
                    self._network.watch(self, connection, 0)
            return
        if not self._connected:
            self._network.watch(self, made, selectors.EVENT_WRITE)
            return
        there, back = self._ways[self._accepted], self._ways[made]
        for connection, incoming, outgoing in ((self._accepted, there, back), (made, back, there)):
            events = selectors.EVENT_READ if incoming.wants_more else 0
            self._network.watch(self, connection, events | (selectors.EVENT_WRITE if outgoing.held else 0))


class _Way:
    """Data in one direction."""

    def __init__(self, source: socket.socket, target: socket.socket) -> None:
        self.held = b""  # read, not written
        self.over = False
        self._source = source
        self._target = target
        self._read_all = False

    @property
    def wants_more(self) -> bool:
        """Whether more data can be accepted."""
        return not self._read_all and len(self.held) < _BUFFER_BYTES

    def read(self) -> int:
        """Read available data, and return the number of bytes."""
        if self._read_all:
            return 0
        try:
            data = self._source.recv(_BUFFER_BYTES)
        except BlockingIOError:
            return 0
        self._read_all = not data
        self.held += data
        return len(data)

    def write(self) -> None:
        """Send as much as possible."""
        if self.held:
            with suppress(BlockingIOError):
                self.held = self.held[self._target.send(self.held) :]
        if self._read_all and not self.held and not self.over:
            self.over = True
            self._target.shutdown(socket.SHUT_WR)


def _member_at(port: int, dialled: int, members: Iterable[ServerProcess]) -> ServerProcess | None:
    """Return the member that has a connection from ``port`` of 127.0.0.1 to ``dialled``, or None."""
    inode = _inode_of(port, dialled)
    for member in members:
        if inode is None or not member.running:
            continue
        with suppress(OSError):  # it is about to end
            for link in Path(f"/proc/{member.pid}/fd").iterdir():
                with suppress(OSError):  # that one was closed meanwhile
                    if str(link.readlink()) == f"socket:[{inode}]":
                        return member
    return None


def _inode_of(port: int, dialled: int) -> int | None:
    """Ask the kernel for one socket; see sock_diag(7).

    ``/proc/net/tcp`` lists all sockets. With thousands in TIME_WAIT, the proxies could not read it as often as the
    members dial one that has stopped.
    """
    host = socket.inet_aton("127.0.0.1")
    request = struct.pack("=BBxxi", socket.AF_INET, socket.IPPROTO_TCP, -1)  # in any state
    request += struct.pack("!HH16s16sIq", port, dialled, host, host, 0, -1)  # with any interface and cookie
    header = _NETLINK_HEADER.pack(_NETLINK_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        response = kernel.recv(4096)
    _, kind, _ = _NETLINK_HEADER.unpack_from(response)
    return _INODE.unpack_from(response, _NETLINK_HEADER.size)[0] if kind == _SOCK_DIAG_BY_FAMILY else None
