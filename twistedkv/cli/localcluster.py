"""Runs a cluster of three members on this machine, for testing; used by ``make cluster``.

Each member is a separate process, started by a script that the user can also run to restart a killed member. The
members share a CA and listen only on loopback. The command waits for Ctrl-C and then stops them one after another.
Everything here blocks.
"""

import errno
import fcntl
import os
import select
import shlex
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from time import monotonic
from types import FrameType
from typing import Final, NamedTuple

from twistedkv.agent.supervisor.processtree import command_line
from twistedkv.app.data.directory import LOCK_NAME
from twistedkv.app.hints import any_client, tkv
from twistedkv.app.pki.files.directory import CertificateFiles
from twistedkv.app.pki.files.issuing import ensure_certificates
from twistedkv.files.private import make_directory, replace_file
from twistedkv.protocols.blockinghttp import blocking_get
from twistedkv.protocols.tls.issued import PEER_NAME

HOST: Final = "127.0.0.1"
NAMES: Final = ("m1", "m2", "m3")
# The client port and the peer port of each member, as in etcd's Procfile.
PORTS: Final = ((2379, 2380), (22379, 22380), (32379, 32380))
START_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 20.0
INTERVAL_S: Final = 0.1  # The interval between checks of the members.

_PORT_ADVICE: Final = "\nStop the server that uses this port, for example `make serve`, or use --port and --directory."
_TWISTD: Final = "from twisted.scripts.twistd import run; run()"
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_SCRIPT: Final = """\
#!/bin/sh
# Starts member {name} of this cluster in the foreground, and logs to a file in this directory. Ctrl-C stops it.
# Options that are given to this script override those in it, for example --force-new-cluster=true.
# `tkv cluster` overwrites this file at each start.
umask 077
echo $$ > {pid_file}
exec {command} "$@"
"""


class LocalClusterError(Exception):
    """The cluster cannot run; the message gives the reason, and may include the end of a member's log."""


class _StopRequested(BaseException):
    """Raised by the signal handler to stop the cluster."""


class ClusterMember(NamedTuple):
    """One member of a local cluster, and its files."""

    name: str
    directory: Path  # The path is absolute.
    client_port: int
    peer_port: int

    @property
    def endpoint(self) -> str:
        return f"https://{HOST}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"https://{HOST}:{self.peer_port}"

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def log(self) -> Path:
        return self.directory / "log"

    @property
    def script(self) -> Path:
        return self.directory / "start.sh"

    @property
    def pid_file(self) -> Path:
        """The file with the process id of the last start."""
        return self.directory / "pid"


class LocalCluster:
    """Three members with a common directory.

    Args:
        directory: created if it does not exist.
        first_port: the first of six consecutive ports; ``None`` uses :data:`PORTS`.
        print_line: prints one line.
    """

    def __init__(self, directory: Path, first_port: int | None, print_line: Callable[[str], None]) -> None:
        ports = PORTS if first_port is None else tuple((first_port + 2 * n, first_port + 2 * n + 1) for n in range(3))
        self.directory = directory.absolute()
        self.members = [
            ClusterMember(name, self.directory / name, *pair) for name, pair in zip(NAMES, ports, strict=True)
        ]
        self._print = print_line
        # The processes that we have started and that are still running.
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._stopping = False
        self._starting = False  # While true, a signal must not interrupt us, or we could lose a new process.

    def run(self) -> None:
        """Start all members that are not running, print instructions, and stop all members on Ctrl-C.

        Raises:
            LocalClusterError: a member does not start; the others are stopped again.
            CertificateFileError, OSError: the files cannot be created.
        """
        before = {number: signal.signal(number, self._on_signal) for number in _STOP_SIGNALS}
        try:
            files = self.prepare()
            self._start()
            self._wait_until_healthy(files)
            self._print_instructions(files)
            self._watch()
        except _StopRequested:
            self._stopping = True
            self._print("stopping")
            for member in self.members:
                self._stop(member)
        finally:
            self._stopping = True
            for process in self._processes.values():
                _end(process)
            for number, handler in before.items():
                signal.signal(number, handler)

    def prepare(self) -> CertificateFiles:
        """Create certificates, directories and scripts.

        Raises:
            LocalClusterError: the directory has members with other ports, which cannot be changed.
        """
        files = ensure_certificates(self.directory / "pki", (socket.gethostname(), HOST), now=datetime.now(UTC))
        for member in self.members:
            make_directory(member.directory)
            script = self.script_of(member, files)
            if member.data.exists() and member.script.exists():
                before = member.script.read_text()
                if not all(f"={url}" in before for url in (member.endpoint, member.peer_url)):
                    raise LocalClusterError(
                        f"the members in {self.directory} have other ports; use the same ports, or another directory"
                    )
            replace_file(member.script, script.encode(), 0o700)
        return files

    def script_of(self, member: ClusterMember, files: CertificateFiles) -> str:
        """The content of a member's start script."""
        options = {
            "name": member.name,
            "data-dir": member.data,
            "listen-client-urls": member.endpoint,
            "advertise-client-urls": member.endpoint,
            "listen-peer-urls": member.peer_url,
            "initial-advertise-peer-urls": member.peer_url,
            "initial-cluster": ",".join(f"{peer.name}={peer.peer_url}" for peer in self.members),
            "initial-cluster-token": "local-cluster",
            "cert-file": files.server.certificate,
            "key-file": files.server.key,
            "trusted-ca-file": files.ca.certificate,
            "peer-cert-file": files.peer.certificate,
            "peer-key-file": files.peer.key,
            "peer-trusted-ca-file": files.ca.certificate,
            "peer-cert-allowed-cn": PEER_NAME,  # Clients have certificates from the same CA.
        }
        twistd = [sys.executable, "-c", _TWISTD, "--nodaemon", f"--logfile={member.log}", "twistedkv"]
        lines = [shlex.join(twistd), *(shlex.quote(f"--{flag}={value}") for flag, value in options.items())]
        return _SCRIPT.format(
            name=member.name, pid_file=shlex.quote(str(member.pid_file)), command=" \\\n  ".join(lines)
        )

    # --- private -----------------------------------------------------------------------------------------------------

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if self._stopping:
            return  # Ignore further signals.
        self._stopping = True
        if not self._starting:
            raise _StopRequested

    def _start(self) -> None:
        self._starting = True
        for member in self.members:
            if is_running(member):
                self._print(f"{member.name} is already running")
            elif not self._stopping:
                # Each member gets its own process group, so that Ctrl-C reaches only us and we can stop them in order.
                self._processes[member.name] = subprocess.Popen(
                    [member.script], stdin=subprocess.DEVNULL, process_group=0
                )
        self._starting = False
        if self._stopping:
            raise _StopRequested

    def _wait_until_healthy(self, files: CertificateFiles) -> None:
        context = ssl.create_default_context(cafile=files.ca.certificate)
        context.load_cert_chain(files.client.certificate, files.client.key)
        deadline = monotonic() + START_TIMEOUT_S
        waiting = list(self.members)
        while waiting:
            ended = [member for member in self.members if self._has_ended(member)]
            if ended or monotonic() > deadline:
                lost = (ended or waiting)[0]
                tail = _tail(lost)
                advice = _PORT_ADVICE if os.strerror(errno.EADDRINUSE) in tail else ""
                raise LocalClusterError(f"{lost.name} did not start; its log {lost.log} ends with:\n{tail}{advice}")
            waiting = [member for member in waiting if not is_healthy(member, context)]
            if waiting:
                select.select([], [], [], INTERVAL_S)

    def _has_ended(self, member: ClusterMember) -> bool:
        process = self._processes.get(member.name)
        return process is not None and process.poll() is not None

    def _print_instructions(self, files: CertificateFiles) -> None:
        endpoints = ",".join(member.endpoint for member in self.members)
        ca, certificate, key = (
            _shell_path(path) for path in (files.ca.certificate, files.client.certificate, files.client.key)
        )
        self._print("Three members are running. Each has a directory with its data, log and start script:")
        for member in self.members:
            self._print(f"  {member.name}  {member.endpoint}  pid {self._pid(member)}  {_shell_path(member.directory)}")
        self._print("Connect to all of them, so that it does not matter which one is down:")
        ours, other = (" ".join(_shell_path(Path(word)) for word in words) for words in (tkv(), any_client()))
        self._print(f"  export TWISTEDKVCTL_ENDPOINTS={endpoints}")
        self._print(f"  {ours} endpoint status -w table")
        self._print(
            f"  {other} --endpoints={endpoints} --cacert={ca} --cert={certificate} --key={key} endpoint status -w table"
        )
        self._print("Kill one, and the other two continue to work. Restart it in another terminal, and it catches up:")
        for member in self.members:
            self._print(f"  kill -9 {self._pid(member)}  # {member.name}; then  {_shell_path(member.script)}")
        self._print("Ctrl-C stops all members. To start from scratch, remove " + _shell_path(self.directory) + ".")

    def _watch(self) -> None:
        """Report members that end, until a signal stops the cluster."""
        while True:
            select.select([], [], [], INTERVAL_S)
            for member in self.members:
                if self._has_ended(member):
                    how = _exit_reason(self._processes.pop(member.name).returncode)
                    self._print(f"{member.name} ended ({how}); restart it:  {_shell_path(member.script)}")

    def _stop(self, member: ClusterMember) -> None:
        """Stop a member, even if the user has restarted it."""
        process = self._processes.pop(member.name, None)
        if process is not None:
            _end(process)
        elif is_running(member):
            pid = self._pid(member)
            if not _end_other(pid, str(member.data)):
                self._print(f"cannot stop {member.name}: process {pid} belongs to another program, or does not end")

    def _pid(self, member: ClusterMember) -> int:
        """The member's process id; 0 if unknown."""
        process = self._processes.get(member.name)
        if process is not None:
            return process.pid  # The start script replaces itself with the member, so the PID is the same.
        try:
            return int(member.pid_file.read_text())
        except FileNotFoundError, ValueError:
            return 0


def is_running(member: ClusterMember) -> bool:
    """Whether a process has locked the member's data directory."""
    try:
        lock = os.open(member.data / LOCK_NAME, os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(lock)
    return False


def is_healthy(member: ClusterMember, context: ssl.SSLContext) -> bool:
    """Whether the member responds to clients and has a leader."""
    try:
        return blocking_get(HOST, member.client_port, "/health", timeout_s=5, tls=context).status == HTTPStatus.OK
    except OSError:
        return False


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _end_other(pid: int, word: str) -> bool:
    """Stop a process that is not our child, if its command line contains ``word``; returns whether it has ended."""
    if not _has_argument(pid, word):
        return False
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    deadline_s = monotonic() + STOP_TIMEOUT_S
    while _has_argument(pid, word):  # This polls, because conda's Python has no os.pidfd_open.
        if monotonic() > deadline_s:
            return False
        select.select([], [], [], INTERVAL_S)
    return True


def _has_argument(pid: int, word: str) -> bool:
    """Whether a process runs, and its command line contains ``word``."""
    return os.fsencode(word) in command_line(pid)


def _exit_reason(status: int) -> str:
    return f"killed by {signal.Signals(-status).name}" if status < 0 else f"status {status}"


def _tail(member: ClusterMember) -> str:
    try:
        return "\n".join(member.log.read_text(errors="replace").splitlines()[-10:])
    except FileNotFoundError:
        return "(no log)"


def _shell_path(path: Path) -> str:
    """The path for a shell command, relative to the working directory if possible."""
    with suppress(ValueError):
        path = path.relative_to(Path.cwd())
    return shlex.quote(str(path))
