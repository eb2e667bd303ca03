"""The command ``twistedkv`` as a shell or a service manager uses it, with etcd's options."""

import json
import os
import socket
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.etcdctl import EtcdctlCommand, run
from tests.support.servers.cases.commandpair import PairCase
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.storage.wal.files import WAL

_PLAIN = ("--data-dir=@D", "--listen-client-urls=http://127.0.0.1:@C", "--listen-peer-urls=http://127.0.0.1:@P")


class NewCommandProcess(CommandProcess):
    """Runs the command in a new process, including its imports."""

    is_warm = False


class _Case(SynchronousTestCase):
    kind: type[CommandProcess] = CommandProcess

    def command(self, *arguments: str) -> CommandProcess:
        server = self.kind(Path(self.mktemp()), arguments)
        self.addCleanup(server.stop)
        return server

    def status(self, port: int, path: str, host: str = "127.0.0.1") -> int:
        """Make a plain HTTP request, and return the status."""
        try:
            with urlopen(f"http://{host}:{port}{path}", timeout=HANG_S) as response:
                return int(response.status)
        except HTTPError as error:
            with error:
                return error.code


class ProcessTests(_Case):
    kind = NewCommandProcess

    def test_serves_until_sigterm(self) -> None:
        """The server runs in the foreground, and exits with status 0 on SIGTERM."""
        server = self.command(*_PLAIN)
        server.start()
        self.assertEqual(self.status(server.port, "/health"), 200)
        self.assertEqual(server.warnings(), [])
        self.assertEqual(server.stop(), 0)

    def test_refused_start(self) -> None:
        """If the start fails, the exit status is 2, and log and reason are on standard error."""
        result = self.command("--data-dir=/dev/null/data").run_to_end()
        self.assertEqual((result.returncode, result.stdout), (2, ""))
        self.assertRegex(result.stderr, r"(?m)^twistedkv: cannot use the data directory /dev/null/data: .*\n\Z")


class StartTests(_Case):
    def test_unusable_certificate(self) -> None:
        """The start fails before a cluster is founded, so that the next attempt can have other options for it."""
        command = self.command(*_PLAIN, "--listen-metrics-urls=https://127.0.0.1:@M", "--cert-file=a", "--key-file=b")
        result = command.run_to_end()
        self.assertEqual(result.returncode, 2)
        self.assertIn("certificate a with key b: [Errno 2] No such file or directory: 'a'", result.stderr)
        self.assertFalse(WAL.exists(command.directory / "data" / "wal"))

    def test_port_in_use(self) -> None:
        """If another program, such as the etcd to be replaced, uses a port, no cluster is founded either."""
        with socket.create_server(("127.0.0.1", 0)) as other:
            url = f"http://127.0.0.1:{other.getsockname()[1]}"
            command = self.command(*_PLAIN, f"--listen-metrics-urls={url}")
            result = command.run_to_end()
        self.assertEqual(result.returncode, 2)
        self.assertIn("Address already in use; stop the program that uses it", result.stderr)
        self.assertFalse(WAL.exists(command.directory / "data" / "wal"))

    def test_help(self) -> None:
        """-h lists the options, in every spelling that Go accepts."""
        for written in ("-h", "-help", "--help"):
            result = self.command(written).run_to_end()
            self.assertEqual((result.returncode, result.stderr), (0, ""))
            self.assertIn("--listen-client-urls=URLS", result.stdout)

    def test_changed_name(self) -> None:
        """If the name was changed, the member does not start, and names the data under the old name."""
        variables = {"ETCD_NAME": "m1"}
        server = CommandProcess(Path(self.mktemp()), [each for each in _PLAIN if "@D" not in each], variables)
        (server.directory / "default.twistedkv").mkdir()
        (server.directory / "default.twistedkv" / "twistedkv.db").touch()
        result = server.run_to_end()
        self.assertEqual(result.returncode, 2)
        self.assertIn("--data-dir=default.twistedkv", result.stderr)
        self.assertFalse((server.directory / "m1.twistedkv").exists())


class OptionTests(_Case):
    def test_http_on_urls_of_its_own(self) -> None:
        """With --listen-client-http-urls, the other client URLs do not serve HTTP."""
        server = self.command(*_PLAIN, "--listen-client-http-urls=http://127.0.0.1:@M", "--wal-dir=@D/log")
        server.start()
        self.assertEqual([self.status(port, "/health") for port in (server.port, server.metrics_port)], [404, 200])
        self.assertTrue(WAL.exists(server.directory / "data" / "log" / "wal"))

    def test_all_interfaces(self) -> None:
        """0.0.0.0 also listens on IPv6, for clients, metrics and peers, even beside [::] on the same port."""
        server = self.command(
            "--data-dir=@D",
            "--listen-client-urls=http://0.0.0.0:@C,http://[::]:@C",
            "--listen-metrics-urls=http://0.0.0.0:@M",
            "--listen-peer-urls=http://0.0.0.0:@P",
        )
        server.start()
        paths = {server.port: "/version", server.metrics_port: "/health", server.peer_port: "/version"}
        for host in ("127.0.0.1", "[::1]"):
            for port, path in paths.items():
                self.assertEqual(self.status(port, path, host), 200, f"{host}:{port}")

    def test_shared_ports(self) -> None:
        """With --socket-reuse-port, another process can listen on the same ports, for example the member's
        successor."""
        server = self.command(*_PLAIN, "--socket-reuse-port")
        server.start()
        for port in (server.port, server.peer_port):
            with socket.socket() as other:
                other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
                other.bind(("127.0.0.1", port))

    def test_log_in_json(self) -> None:
        """--log-outputs and --log-format write a log that tools for etcd's log can parse."""
        server = self.command(
            *_PLAIN, "--log-outputs=stderr,@D.log", "--log-format=json", "--enable-grpc-gateway=false"
        )
        server.start()
        self.assertEqual(self.status(server.port, "/v3/kv/range"), 404)
        server.stop()
        lines = (server.directory / "data.log").read_text().splitlines()
        self.assertEqual(lines, server.log_tail().splitlines()[-len(lines) :])
        entry = next(entry for entry in map(json.loads, lines) if entry["msg"] == "ready to serve client requests")
        self.assertEqual((list(entry), entry["level"]), (["level", "ts", "caller", "msg"], "info"))
        self.assertRegex(entry["ts"], r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z$")


class _SocketProcess(CommandProcess):
    """A server that listens on a socket in its working directory."""

    @property
    def endpoint(self) -> str:
        return f"unix://{os.path.relpath(self.directory)}/kv.sock"  # relative, because the length is limited


class SocketTests(_Case):
    def test_socket(self) -> None:
        """Clients can connect to a Unix domain socket, even after the server was killed and restarted."""
        server = _SocketProcess(Path(self.mktemp()), (*_PLAIN[:1], *_PLAIN[2:], "--listen-client-urls=unix://kv.sock"))
        self.addCleanup(server.stop)
        for text in ("one", "two"):
            server.start()
            self.assertEqual((server.working_directory / "kv.sock").stat().st_mode & 0o777, 0o600)
            put = run(server, EtcdctlCommand(("put", "key", text)))
            self.assertEqual((put.status, put.stdout), (0, "OK\n"), put.stderr)
            server.kill9()


class ClusterTests(PairCase):
    def test_certificate_for_connections(self) -> None:
        """If the peer certificate is only valid for servers, --peer-client-cert-file supplies one for clients."""
        options = (
            *("--cert-file=@K/server.crt", "--key-file=@K/server.key", "--trusted-ca-file=@K/ca.crt"),
            *("--peer-cert-file=@K/server.crt", "--peer-key-file=@K/server.key", "--peer-trusted-ca-file=@K/ca.crt"),
            *("--peer-client-cert-file=@K/peer.crt", "--peer-client-key-file=@K/peer.key"),
        )
        one = self.member(CommandProcess, "one", *options)
        two = self.member(CommandProcess, "two", *map(one.fill_in, options))
        two.tls = one.tls
        self.found(one, two)
