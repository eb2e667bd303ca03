"""Servers as child processes: etcd (:mod:`tests.support.etcd`), and twistedkv under ``twistd``.

Both have the same interface, so a test or a benchmark can use either. A server listens on free loopback ports, keeps
its data and its log in one directory, and is stopped by its process id. ``start`` returns when ``/health`` responds, or
raises an error with the end of the log.
"""

import http.client
import os
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from random import SystemRandom
from threading import Lock
from typing import BinaryIO, ClassVar

from twisted.scripts.twistd import run as run_twistd

from tests import ROOT
from tests.support.etcd import REFERENCE, V3_6, V3_7, etcd_binary
from tests.support.security.pki import ensure_certificates
from tests.support.servers.launchers import production
from tests.support.servers.launchers.warm import WarmProcess

HANG_S = 120.0  # Only something that hangs takes longer than this, however busy the machine is.
START_TIMEOUT_S = STOP_TIMEOUT_S = HANG_S
_LOG_TAIL_BYTES = 6000
# The first and the longest pause between two health checks. Each check costs a TLS handshake.
_READY_PAUSES_S = (0.02, 0.1)
_CLOCK_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_SERVER_PORTS = range(10_120, 32_000)  # Chromium refuses 10080, and Linux gives clients those from 32768 on
_PORTS_AT_ONCE = 40  # Each process reserves this many ports at a time.
_TAKING_PORTS = Lock()  # Tests create servers on several threads.


class ServerFailed(Exception):
    """A server stopped unexpectedly or did not become ready. The message includes the end of its log."""


@dataclass(frozen=True, slots=True)
class TLSFiles:
    """Certificates for a test: a CA, and a server pair and a client pair signed by it."""

    ca: Path
    server_cert: Path
    server_key: Path
    client_cert: Path
    client_key: Path

    @classmethod
    def make(cls, directory: Path) -> TLSFiles:
        """Create new certificates in ``directory``, as the server does.

        The server uses the peer pair: etcd's gateway connects to etcd itself with the server's certificate, so it must
        also be valid for clients.
        """
        files = ensure_certificates(directory)
        return cls(
            files.ca.certificate, files.peer.certificate, files.peer.key, files.client.certificate, files.client.key
        )

    def client_context(self, *protocols: str) -> ssl.SSLContext:
        """Create a context for connections to the server, with the client's certificate and ``protocols`` for ALPN."""
        context = ssl.create_default_context(cafile=str(self.ca))
        context.load_cert_chain(self.client_cert, self.client_key)
        if protocols:
            context.set_alpn_protocols(list(protocols))
        return context


def free_ports(count: int) -> list[int]:
    """Different loopback ports on which nothing listens. No port is returned twice, not even to another process.

    They are outside the range from which the kernel takes ports for clients, so a server that is down for a while can
    start again on its port.
    """
    found: list[int] = []
    with _TAKING_PORTS:
        for port in _reserved_ports():
            with socket.socket() as attempt:
                try:
                    attempt.bind(("127.0.0.1", port))
                except OSError:
                    continue
            found.append(port)
            if len(found) == count:
                return found
    raise OSError(f"no {count} free ports")


@cache
def _reserved_ports() -> Iterator[int]:
    """Ports that no other process gets from here while this one runs.

    A process reserves several ports at a time by an abstract Unix socket. The kernel removes it with the process.
    """
    starts = list(_SERVER_PORTS[::_PORTS_AT_ONCE])
    SystemRandom().shuffle(starts)  # as other programs may use ports from the beginning of the range
    reservations = []
    for start in starts:
        reservation = socket.socket(socket.AF_UNIX)
        reservations.append(reservation)
        try:
            reservation.bind(f"\0twistedkv-tests-{start}")
        except OSError:
            continue
        yield from range(start, start + _PORTS_AT_ONCE)


def cpu_seconds_of(pid: int) -> float:
    """Return the user and system time of all threads of a process. The kernel counts in steps of 10 ms."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _CLOCK_TICKS


class ServerProcess:
    """A server, by default the only member of its cluster; see :attr:`initial_cluster`.

    Args:
        directory: for data and log; it is made if missing and must outlive the process.
        tls: serve https and demand client certificates; ``None`` serves plaintext.
        options: further command line options, by etcd's names.
        name: of the member.
        peer_tls: the same between members.
    """

    label: ClassVar[str]
    working_directory = ROOT
    host = "127.0.0.1"  # of the client URL
    peer_host = "127.0.0.1"  # of the peer URL
    health_path = "/health"  # answers 200 when the server is ready
    demands_certificate = True  # of clients, if it has TLS

    def __init__(
        self,
        directory: Path,
        tls: TLSFiles | None = None,
        options: Sequence[str] = (),
        *,
        name: str = "m1",
        peer_tls: TLSFiles | None = None,
    ) -> None:
        self.directory = directory
        self.tls = tls
        self.options = tuple(options)
        self.name = name
        self.peer_tls = peer_tls
        self.initial_cluster = ""  # of all members, by ``--initial-cluster``'s syntax
        self.cluster_state = "new"
        self.advertised_peer_url = ""  # where others reach it, if that is not where it listens
        self.port, self.peer_port = free_ports(2)
        self.log_path = directory / "log"
        self._process: subprocess.Popen[bytes] | WarmProcess | None = None
        self._context: ssl.SSLContext | None = None

    @property
    def endpoint(self) -> str:
        """The client URL."""
        return f"{'https' if self.tls else 'http'}://{self.host}:{self.port}"

    @property
    def address(self) -> str:
        """Host and port of the client URL."""
        return f"{self.host}:{self.port}"

    @property
    def http_port(self) -> int:
        """The port for HTTP/1.1: health and the gateway."""
        return self.port

    @property
    def peer_url(self) -> str:
        """The peer URL."""
        return f"{'https' if self.peer_tls else 'http'}://{self.peer_host}:{self.peer_port}"

    @property
    def pid(self) -> int:
        """The process id.

        Raises:
            ServerFailed: it is not running.
        """
        if self._process is None:
            raise ServerFailed(f"{self.label} is not running")
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether it was started and is still running."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        """Start it and wait until it is ready.

        Raises:
            ServerFailed: it ended, or did not answer within ``START_TIMEOUT_S``.
        """
        self.spawn()
        self.wait_until_ready()

    def spawn(self) -> None:
        """Start it without waiting, so that several servers can start at the same time."""
        self._context = None  # the certificates may be others by now
        self.directory.mkdir(parents=True, exist_ok=True)
        with self.log_path.open("ab") as log:
            self._process = self._launch(log, log)

    def wait_until_ready(self) -> None:
        """Wait until a server that was spawned is ready."""
        if self._process is None:
            raise ServerFailed(f"{self.label} was not spawned")
        deadline = time.monotonic() + START_TIMEOUT_S
        pause_s, longest_s = _READY_PAUSES_S
        while not self._healthy():
            pause_s = min(1.2 * pause_s, longest_s)
            try:  # the pause ends early if the process ends
                self._process.wait(pause_s)
            except subprocess.TimeoutExpired:
                if time.monotonic() < deadline:
                    continue
                self._process.kill()
                self._process.wait()
            status, self._process = self._process.returncode, None
            raise ServerFailed(f"{self.label} did not start (exit status {status}):\n{self.log_tail()}")

    def run_to_end(self) -> subprocess.CompletedProcess[str]:
        """Run the command until it ends by itself, as a refused start does; the result has its output.

        Raises:
            subprocess.TimeoutExpired: it still ran after ``START_TIMEOUT_S``, and was killed.
        """
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
            process = self._launch(output, errors)
            try:
                status = process.wait(START_TIMEOUT_S)
            finally:
                process.kill()
            output.seek(0)
            errors.seek(0)
            return subprocess.CompletedProcess((), status, output.read().decode(), errors.read().decode())

    def stop(self) -> int:
        """Stop it with SIGTERM and wait. A server that does not stop is killed and reported. Can be called twice.

        Returns:
            The exit status; 0 if it did not run.
        """
        if self._process is None:
            return 0
        process, self._process = self._process, None
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise ServerFailed(f"{self.label} did not stop within {STOP_TIMEOUT_S} s:\n{self.log_tail()}") from None
        return process.returncode

    def kill9(self) -> None:
        """Kill it with SIGKILL, and wait."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def pause(self) -> None:
        """Suspend it with SIGSTOP until :meth:`resume`."""
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Continue it with SIGCONT. Does nothing if it is not suspended or not running."""
        if self._process is not None:
            self._process.send_signal(signal.SIGCONT)

    def wait_for_end(self, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """Wait until it stops by itself.

        Returns:
            The exit status.

        Raises:
            ServerFailed: it does not within the time, or does not run.
        """
        if self._process is None:
            raise ServerFailed(f"{self.label} is not running")
        try:
            status = self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise ServerFailed(f"{self.label} does not end within {timeout_s} s:\n{self.log_tail()}") from None
        self._process = None
        return status

    def restart(self) -> None:
        """Stop it if it is running, and start it again with the same data and ports."""
        self.stop()
        self.start()

    def cpu_seconds(self) -> float:
        """See :func:`cpu_seconds_of`."""
        return cpu_seconds_of(self.pid)

    def cpu_nanoseconds(self) -> int:
        """Return the CPU time of its threads in nanoseconds, as counted by the scheduler, without threads that have
        ended."""
        tasks = Path(f"/proc/{self.pid}/task").iterdir()
        return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks)

    def rss_bytes(self) -> int:
        """Resident memory."""
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * _PAGE_BYTES

    def log_tail(self) -> str:
        """Return the end of its log."""
        return self.log_path.read_bytes()[-_LOG_TAIL_BYTES:].decode(errors="replace")

    def log_since(self, size_bytes: int = 0) -> str:
        """Return the part of its log after this size. All starts of a member write to the same log."""
        return self.log_path.read_bytes()[size_bytes:].decode(errors="replace")

    @property
    def log_bytes(self) -> int:
        """The current size of its log, for :meth:`log_since`."""
        return self.log_path.stat().st_size

    def _connection(self, tls: TLSFiles | None, timeout_s: float) -> http.client.HTTPConnection:
        if tls is None:
            return http.client.HTTPConnection(self.host, self.http_port, timeout=timeout_s)
        if self._context is None:  # to make one for each question costs half as much as the start
            self._context = tls.client_context("http/1.1")
        return http.client.HTTPSConnection(self.host, self.http_port, timeout=timeout_s, context=self._context)

    def _healthy(self) -> bool:
        connection = self._connection(self.tls, 5)
        try:
            connection.request("GET", self.health_path)
            return connection.getresponse().status == 200
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()

    def _shared_options(self) -> list[str]:
        """The options that both servers have."""
        advertised = self.advertised_peer_url or self.peer_url
        options = [
            *("--name", self.name, "--data-dir", str(self.directory / "data")),
            *("--listen-client-urls", self.endpoint, "--advertise-client-urls", self.endpoint),
            *("--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", advertised),
            *("--initial-cluster", self.initial_cluster or f"{self.name}={advertised}"),
            *("--initial-cluster-state", self.cluster_state),
        ]
        if self.tls:
            options += ["--cert-file", str(self.tls.server_cert), "--key-file", str(self.tls.server_key)]
        if self.tls and self.demands_certificate:
            options += ["--trusted-ca-file", str(self.tls.ca), "--client-cert-auth"]
        if self.peer_tls:
            options += ["--peer-cert-file", str(self.peer_tls.server_cert)]
            options += ["--peer-key-file", str(self.peer_tls.server_key)]
            options += ["--peer-trusted-ca-file", str(self.peer_tls.ca), "--peer-client-cert-auth"]
        return [*options, *self.options]

    def _launch(self, output: BinaryIO, errors: BinaryIO) -> subprocess.Popen[bytes] | WarmProcess:
        return subprocess.Popen(
            self._command(),
            stdout=output,
            stderr=errors,
            stdin=subprocess.DEVNULL,
            env=self._environment(),
            cwd=self.working_directory,
        )

    def _command(self) -> list[str]:
        raise NotImplementedError

    def _environment(self) -> dict[str, str]:
        """Our environment without options for either server. Python may write bytecode, because compiling the package
        takes a third of a start."""
        others = ("ETCD", "TWISTEDKV_", "PYTHONDONTWRITEBYTECODE")
        return {k: v for k, v in os.environ.items() if not k.startswith(others)}


class EtcdProcess(ServerProcess):
    """etcd in the version :attr:`version`, which may be changed between starts."""

    label = "etcd"
    version: str = REFERENCE

    def _command(self) -> list[str]:
        return [str(etcd_binary(version=self.version)), *self._shared_options(), "--log-level", "warn"]


class Etcd36Process(EtcdProcess):
    """etcd 3.6."""

    version = V3_6


class Etcd37Process(EtcdProcess):
    """etcd 3.7."""

    version = V3_7


class TwistedkvProcess(ServerProcess):
    """twistedkv of this checkout, in the foreground under ``twistd``.

    ``twistd_options`` are those of ``twistd`` itself.
    """

    label = "twistedkv"
    twistd_options: tuple[str, ...] = ("-n",)
    is_warm = False  # start as a fork of a process that has imported the server; not for measurements
    program: ClassVar[Callable[[], object]] = staticmethod(run_twistd)  # what a warm process runs

    _is_new = False  # it had no data at its last start

    def spawn(self) -> None:
        self._is_new = self.cluster_state == "new" and not (self.directory / "data").exists()
        super().spawn()

    def wait_until_ready(self) -> None:
        super().wait_until_ready()
        if production.features and self._is_new and not any(each.startswith("--join") for each in self._arguments()):
            self._is_new = False
            pki = self.directory / "data" / "pki"
            own = TLSFiles(*(pki / name for name in ("ca.crt", "peer.crt", "peer.key", "client.crt", "client.key")))
            tls = self.tls or (own if "serving clients on https:" in self.log_since() else None)
            production.set_up(self._connection(tls, HANG_S), has_certificate=bool(tls and self.demands_certificate))

    def _launch(self, output: BinaryIO, errors: BinaryIO) -> subprocess.Popen[bytes] | WarmProcess:
        if not self.is_warm:
            return super()._launch(output, errors)
        with open(os.devnull, "rb") as nothing:
            streams = (nothing.fileno(), output.fileno(), errors.fileno())
            arguments = [self.label, *self._arguments()]
            return WarmProcess(self.program, arguments, self._environment(), self.working_directory, streams)

    def _command(self) -> list[str]:
        # ``python -m twisted`` is ``twist``, another program; ``twistd`` has no ``-m`` form of its own.
        return [sys.executable, "-c", "from twisted.scripts.twistd import run; run()", *self._arguments()]

    def _arguments(self) -> list[str]:
        return [*self.twistd_options, "twistedkv", *self._shared_options()]

    def _environment(self) -> dict[str, str]:
        path = [str(ROOT), str(ROOT / "tap"), os.environ.get("PYTHONPATH", "")]
        features = production.member_variables(self.directory, self._arguments())
        return {**super()._environment(), **features, "PYTHONPATH": os.pathsep.join(filter(None, path))}


class LimitedProcess(TwistedkvProcess):
    """twistedkv under a memory limit, given as the arguments of ``ulimit``. It counts as ready even if it is full."""

    health_path = "/health?exclude=NOSPACE"
    is_warm = False  # A fork would not run the command.
    ulimit = f"-d {256 << 10}"

    def _command(self) -> list[str]:
        return ["sh", "-c", f'ulimit {self.ulimit} && exec "$@"', "sh", *super()._command()]
