"""Runs etcdctl's v2 commands (``ETCDCTL_API=2``, up to etcd 3.5), and masks what differs between servers."""

import json
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterable
from functools import cache
from threading import Condition, Thread
from typing import NamedTuple

from tests.support.clients.etcdctl import etcdctl_path
from tests.support.clients.v2 import V2Client, V2Request
from tests.support.etcd import REFERENCE
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess

TIMEOUT_S = HANG_S  # The time that one command may take.


class V2CommandResult(NamedTuple):
    """The result of a command, without values that differ between any two servers."""

    command: str
    status: int
    stdout: str
    stderr: str

    def __str__(self) -> str:
        return f"etcdctl {self.command}\n    exit status {self.status}, {self.stdout!r}, on stderr {self.stderr!r}"


class Etcdctl:
    """Runs one version of etcdctl against one server; ``None`` is the version on the PATH."""

    def __init__(self, server: ServerProcess, version: str | None = REFERENCE) -> None:
        self.server = server
        self._begun: list[RunningEtcdctl] = []
        self._command = [etcdctl_path(version), "--endpoints", server.endpoint]
        if server.tls:
            self._command += ["--ca-file", str(server.tls.ca)]
            self._command += ["--cert-file", str(server.tls.client_cert), "--key-file", str(server.tls.client_key)]
        self._environment = {name: text for name, text in os.environ.items() if not name.startswith("ETCD")}
        self._environment |= {"ETCDCTL_API": "2", "GOMAXPROCS": "1"}  # with one it starts quicker

    def run(self, line: str) -> V2CommandResult:
        """Run a command, written as for a shell."""
        words, done = shlex.split(line), self._done(line)
        in_order = "ls" not in words or "--sort" in words  # without it the order is that of a map of Go
        return V2CommandResult(masked(line), done.returncode, masked(done.stdout, in_order), masked(done.stderr))

    def output(self, line: str) -> str:
        """Return the unmasked output of a command."""
        return self._done(line).stdout

    def run_all(self, lines: Iterable[str]) -> list[V2CommandResult]:
        """Run commands one after another."""
        return [self.run(line) for line in lines]

    def begin(self, line: str) -> RunningEtcdctl:
        """Start a command that runs until it is stopped."""
        running = RunningEtcdctl(line, [*self._command, *shlex.split(line)], self._environment)
        self._begun.append(running)
        return running

    def kill(self) -> None:
        """Kill all commands that are still running, for example after a failure."""
        for running in self._begun:
            running.kill()

    def _done(self, line: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self._command, *shlex.split(line)],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )


class RunningEtcdctl:
    """A running command, whose output is read continuously."""

    def __init__(self, line: str, command: list[str], environment: dict[str, str]) -> None:
        self._line = line
        self._process = subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._lines: list[str] = []
        self._more = Condition()
        self._reader = Thread(target=self._read, daemon=True)
        self._reader.start()

    def until(self, text: str, times: int = 1) -> None:
        """Wait until this text has appeared in so many lines.

        Raises:
            TimeoutError: it was not, within ``TIMEOUT_S``.
        """
        with self._more:
            if not self._more.wait_for(lambda: sum(text in line for line in self._lines) >= times, TIMEOUT_S):
                raise TimeoutError(f"{self._process.args!r} has not said {text!r} but {self._lines}")

    def end(self, by: signal.Signals | None = signal.SIGINT) -> V2CommandResult:
        """Stop it, or wait until it ends. The result has both output streams, in order.

        Raises:
            subprocess.TimeoutExpired: it does not end.
        """
        if by is not None:
            self._process.send_signal(by)
        status = self._process.wait(TIMEOUT_S)
        self._reader.join(TIMEOUT_S)
        return V2CommandResult(masked(self._line), status, masked("".join(self._lines)), "")

    def kill(self) -> None:
        """Kill it. Can be called twice."""
        self._process.kill()
        self._process.wait()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as stdout:
            for line in stdout:
                with self._more:
                    self._lines.append(line)
                    self._more.notify_all()


def watchers(server: ServerProcess) -> int:
    """Return the server's number of watchers of the v2 API."""
    return int(_store_stats(server)["watchers"])


def wait_for_watchers(server: ServerProcess, count: int) -> None:
    """Wait until the server has exactly this number of watchers.

    Raises:
        AssertionError: there are not, in time.
    """
    until(f"{count} watchers of {server.label}", lambda: watchers(server) == count)


def v2_index(server: ServerProcess) -> int:
    """Return the index of a server's v2 store, from ``X-Etcd-Index``."""
    reply = _asked(server).ask(V2Request("GET", b"/v2/keys/"))
    return int(reply.one("X-Etcd-Index") or -1)


def get_status(server: ServerProcess, key: str) -> int:
    """Return the HTTP status of a GET of this key."""
    return _asked(server).ask(V2Request("GET", f"/v2/keys/{key}".encode())).status


def _store_stats(server: ServerProcess) -> dict[str, int]:
    stats: dict[str, int] = json.loads(_asked(server).ask(V2Request("GET", b"/v2/stats/store")).body)
    return stats


@cache
def _asked(server: ServerProcess) -> V2Client:
    return V2Client(server)  # kept open: it is asked over and over


_MASKS: tuple[tuple[str, str | Callable[[re.Match[str]], str]], ...] = (
    (r"\b(127\.0\.0\.1|localhost):\d+", r"\1:PORT"),
    (r"\b[0-9a-f]{10,16}\b", "ID"),
    (r'("expiration":)"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,9})?Z"', r"\1TIME"),
    # The servers are asked at different times, so the remaining TTL is rounded up to 1,000 seconds.
    (r'("ttl":|TTL: )(\d+)', lambda found: f"{found[1]}{-(-int(found[2]) // 1000) * 1000}"),
    (r'(?<=ETCD_INITIAL_CLUSTER=")[^"]*', lambda found: ",".join(sorted(found[0].split(",")))),  # the order of ids
)


def masked(output: str, in_order: bool = True) -> str:
    """The output without addresses, ids and times; with ``in_order=False``, its lines are sorted."""
    for pattern, replacement in _MASKS:
        output = re.sub(pattern, replacement, output)
    return output if in_order else "".join(sorted(output.splitlines(keepends=True)))
