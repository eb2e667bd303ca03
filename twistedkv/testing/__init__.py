"""An etcd for test suites: ``with twistedkv.testing.server() as etcd:``. With pytest, use the fixture ``etcd``.

Any client library can use it. The server is a separate process, which tests can stop, kill, pause and start again. It
needs only this package. All functions block.
"""

import base64
import json
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from urllib.request import OpenerDirector

    from twistedkv.client import BlockingClient, Client

_EVERYTHING: Final = base64.b64encode(b"\0").decode()
_PROCESS: Final = "import gc; gc.disable(); from twistedkv.testing.process import main; main()"
_LOG_TAIL: Final = 2000


class ServerError(Exception):
    """The server did not start. The message is the end of its log."""


class Server:
    """A running server, with the methods that do not need its process.

    Attributes:
        url: the URL for clients, such as ``https://127.0.0.1:23790``.
        host, port: the parts of ``url``.
        ca_file, cert_file, key_file: the files that a client needs for TLS; empty without TLS. If you start the server
            with your own certificates, set these before you call :meth:`put` or :meth:`clear`.
    """

    def __init__(self, url: str, directory: Path) -> None:
        self.url = url
        address = urlsplit(url)
        self.host, self.port = str(address.hostname), int(address.port or 0)
        self.ca_file = self.cert_file = self.key_file = ""
        self._opener: OpenerDirector | None = None
        self._clients: list[BlockingClient] = []
        if address.scheme == "https" and (directory / "pki").exists():
            files = ("ca.crt", "client.crt", "client.key")
            self.ca_file, self.cert_file, self.key_file = (str(directory / "pki" / name) for name in files)

    def client(self, **options: Any) -> "BlockingClient":  # noqa: UP037 - inspect.signature() evaluates it
        """Return a new client, which is closed after the test or the block. ``options`` are its arguments."""
        from twistedkv.client import BlockingClient  # _call says why this import is deferred.

        self._clients.append(BlockingClient(self.url, **self._files() | options))
        return self._clients[-1]

    def async_client(self, **options: Any) -> "Client":  # noqa: UP037
        """Return a new client for asyncio or Twisted. Use it in an ``async with`` block."""
        from twistedkv.client import Client  # _call says why this import is deferred.

        return Client(self.url, **self._files() | options)

    def as_default(self) -> AbstractContextManager[None]:
        """Make this server the default during a ``with`` block, as the pytest fixtures do during a test.

        Clients without URLs then use this server, even if they exist already, and so does ``tkv`` in a subprocess. The
        variables ``TWISTEDKVCTL_*`` and ``ETCDCTL_*`` are replaced until the end of the block.
        """
        # _call says why this import is deferred.
        from twistedkv.client.config.redirection import Redirection, redirected

        return redirected(Redirection(self.url, *map(str, (self.ca_file, self.cert_file, self.key_file))))

    def close_clients(self) -> None:
        """Close all clients that :meth:`client` has returned."""
        while self._clients:
            self._clients.pop().close()

    def _files(self) -> dict[str, Any]:
        return {"ca_file": self.ca_file, "cert_file": self.cert_file, "key_file": self.key_file}

    def put(self, key: str | bytes, value: str | bytes) -> None:
        """Set a key. Strings are encoded as UTF-8."""
        self._call("kv/put", {"key": _encode(key), "value": _encode(value)})

    def clear(self, password: str = "") -> None:
        """Delete all keys, leases, users and roles.

        Args:
            password: the password of root, if authentication is enabled. Authentication is then disabled.
        """
        if password:
            token = self._call("auth/authenticate", {"name": "root", "password": password})["token"]
            self._call("auth/disable", {}, token)
        for name in self._call("auth/user/list", {}).get("users", ()):
            self._call("auth/user/delete", {"name": name})
        for name in self._call("auth/role/list", {}).get("roles", ()):
            self._call("auth/role/delete", {"role": name})
        for lease in self._call("lease/leases", {}).get("leases", ()):
            self._call("lease/revoke", {"ID": lease["ID"]})
        self._call("kv/deleterange", {"key": _EVERYTHING, "range_end": _EVERYTHING})

    def _call(self, method: str, message: object, token: str = "") -> Any:
        # Imported late, because the server's process imports this module, too, and should start fast.
        from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

        request = Request(f"{self.url}/v3/{method}", json.dumps(message).encode())
        if token:
            request.add_header("Authorization", token)
        if self._opener is None:
            context = ssl.create_default_context(cafile=self.ca_file) if self.ca_file else None
            if context is not None and self.cert_file:
                context.load_cert_chain(self.cert_file, self.key_file)
            # A proxy that is set in the environment cannot reach a server on this machine.
            self._opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        with self._opener.open(request) as response:
            return json.load(response)


class ServerProcess(Server):
    """A server that tests can stop and start. It keeps its URL, its certificates and its data, even if it is killed.

    :func:`server` and the pytest fixture ``etcd`` provide one. That fixture is running and empty at the start of each
    test. The fixture ``etcd_server`` is the same server for a whole session, and is not emptied. To pass arguments to
    :func:`server`, override the fixture ``etcd_options``.

    Args:
        directory: for the log of the process, and for the data unless an option says otherwise.
        tls: whether clients must use TLS.
        options: see :func:`twistedkv.embed.member`.

    Raises:
        ServerError: the server does not start.
    """

    def __init__(self, directory: Path, tls: bool, options: Mapping[str, Any]) -> None:
        if not hasattr(signal, "SIGSTOP"):
            raise ServerError("the test server does not run on Windows; run these tests in WSL or in a container")
        self._directory = directory
        self._tls = tls
        self._process, url = self._launch(options)
        self._options = {**options, "listen_client_urls": url}
        self._keeps_data_elsewhere = not options.keys().isdisjoint(("data_dir", "wal_dir", "storage"))
        super().__init__(url, Path(options.get("data_dir") or directory))

    def start(self) -> None:
        """Start the server if it is stopped, and resume it if it is paused. Returns when clients can connect.

        Raises:
            ServerError: the server does not start.
        """
        if self._process.poll() is None:
            self.resume()
        else:
            self._process, _ = self._launch(self._options)

    def stop(self) -> None:
        """Shut the server down. It first completes the calls in progress."""
        self.resume()
        with self._process as process:
            process.terminate()
            process.wait()  # The end of the block closes standard input, which would end the process at once.

    def kill(self) -> None:
        """Kill the server immediately, as ``kill -9`` does."""
        with self._process as process:
            process.kill()

    def clear(self, password: str = "") -> None:
        """Delete all keys, leases, users and roles.

        Args:
            password: the password of root, if authentication is enabled. Without the password, such a server is
                restarted with no data, unless an option specifies the data's location.
        """
        from urllib.error import HTTPError  # Server._call says why this import is deferred.

        try:
            super().clear(password)
        except HTTPError:
            if password or self._keeps_data_elsewhere:
                raise
            self.kill()
            shutil.rmtree(self._directory / "wal")
            self.start()

    def pause(self) -> None:
        """Suspend the server. Its connections stay open, but it does not respond until :meth:`resume`.

        A pause of an election timeout or longer does not count against leases. To end a lease, revoke it.
        """
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Continue after :meth:`pause`."""
        self._process.send_signal(signal.SIGCONT)

    def _launch(self, options: Mapping[str, Any]) -> tuple[subprocess.Popen[bytes], str]:
        """Start a process. Returns it with its URL when clients can connect."""
        arguments = {"data_dir": str(self._directory), "tls": self._tls, "options": options}
        with (self._directory / "log").open("wb") as log:
            process = subprocess.Popen(
                [sys.executable, "-c", _PROCESS, json.dumps(arguments, default=_plain)],
                stdin=subprocess.PIPE,  # The pipe is closed when this process exits, which stops the server.
                stdout=subprocess.PIPE,
                stderr=log,
            )
        url = process.stdout.readline().decode().strip()  # type: ignore[union-attr]
        if not url:
            with process:
                process.kill()
            raise ServerError((self._directory / "log").read_text(errors="replace")[-_LOG_TAIL:])
        return process, url


def _encode(text: str | bytes) -> str:
    """Encode a key or value for JSON."""
    return base64.b64encode(text.encode() if isinstance(text, str) else text).decode()


def _plain(value: Any) -> str | list[Any]:
    """Convert a value for JSON: a set or generator to a list, anything else to text."""
    return list(value) if isinstance(value, Iterable) and not isinstance(value, PathLike) else str(value)


@contextmanager
def server(tls: bool = True, **options: Any) -> Iterator[ServerProcess]:
    """Start a server on a free port of this machine, and stop it at the end of the ``with`` block.

    The server also stops if this process is killed. It keeps its data in memory, and restores it from its write-ahead
    log after a restart. For more than 256 MB of data, pass ``storage=None``, so that it uses a file.

    Args:
        tls: whether clients must use TLS.
        options: the options of the member; see :func:`twistedkv.embed.member`.

    Raises:
        ServerError: the server does not start.
    """
    with tempfile.TemporaryDirectory(prefix="twistedkv-testing-") as name:
        running = ServerProcess(Path(name), tls, options)
        try:
            yield running
        finally:
            running.close_clients()
            running.kill()
