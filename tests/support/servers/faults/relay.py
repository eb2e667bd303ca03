"""A proxy before a database server that can hang, while its kernel keeps the connections alive."""

import socket
from contextlib import suppress
from threading import Event, Thread

type Address = tuple[str, int] | str  # on loopback, or the path of a socket


class Relay:
    """Listens on a free port of loopback. What it holds back while it hangs is delivered when it thaws.

    Attributes:
        target: where new connections lead.
        accepted: the number of connections so far.
    """

    def __init__(self, target: Address) -> None:
        self.target = target
        self.accepted = 0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._links: list[_Link] = []
        self._is_frozen = self._refuses = False
        self._thread = Thread(target=self._accept, daemon=True)
        self._thread.start()

    def freeze_connections(self, at: bytes = b"") -> None:
        """Let each existing connection hang, as soon as its client sends these bytes. They are held back."""
        for link in self._links:
            link.hangs_at = at

    def freeze(self) -> None:
        """Let all connections hang, also new ones."""
        self._is_frozen = True
        self.freeze_connections()

    def refuse(self) -> None:
        """End all connections, and each new one at once."""
        self._refuses = True
        while self._links:
            self._links.pop().close()

    def thaw(self) -> None:
        """Forward everything again."""
        self._is_frozen = self._refuses = False
        for link in self._links:
            link.hangs_at = None
            link.flows.set()

    def wait_for_server(self, wait_s: float) -> None:
        """Return when the server has ended each connection that has hung, and so has read what was held back."""
        for link in self._links:
            assert not link.has_hung or link.ended.wait(wait_s)

    def close(self) -> None:
        """End all connections."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()
        for link in self._links:
            link.close()

    def _accept(self) -> None:
        with suppress(OSError):  # it is closed
            while True:
                client, _ = self._listener.accept()
                if self._refuses:
                    client.close()
                    continue
                server = socket.socket(socket.AF_UNIX if isinstance(self.target, str) else socket.AF_INET)
                server.connect(self.target)
                self._links.append(_Link(client, server, self._is_frozen))
                self.accepted += 1


class _Link:
    """One connection."""

    def __init__(self, client: socket.socket, server: socket.socket, is_frozen: bool) -> None:
        self.hangs_at: bytes | None = None
        self.has_hung = False
        self.flows = Event()
        self.ended = Event()
        if not is_frozen:
            self.flows.set()
        self._client = client
        self._server = server
        self._threads = [Thread(target=way, daemon=True) for way in (self._to_server, self._to_client)]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        for end in (self._client, self._server):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        self.hangs_at = None
        self.flows.set()
        for thread in self._threads:
            thread.join()
        self._client.close()
        self._server.close()

    def _to_server(self) -> None:
        with suppress(OSError):
            for data in iter(lambda: self._client.recv(1 << 16), b""):
                hangs_at = self.hangs_at
                if hangs_at is not None and hangs_at in data:
                    self.has_hung = True
                    self.flows.clear()
                self.flows.wait()
                self._server.sendall(data)
        with suppress(OSError):
            self._server.shutdown(socket.SHUT_WR)

    def _to_client(self) -> None:
        with suppress(OSError):
            for data in iter(lambda: self._server.recv(1 << 16), b""):
                self.flows.wait()
                with suppress(OSError):  # the client has left
                    self._client.sendall(data)
        self.flows.wait()
        self.ended.set()
        with suppress(OSError):
            self._client.shutdown(socket.SHUT_WR)
