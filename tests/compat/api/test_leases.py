"""Leases, locks and elections with real clients: etcdctl behaves as with etcd."""

import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Timer
from typing import Any

from tests.support.clients.etcdctl import EtcdctlCommand, environment_for, masked, run_built
from tests.support.clients.v3 import GrpcioClient
from tests.support.etcd import etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb


class RunningCommand:
    """A running etcdctl."""

    def __init__(self, server: ServerProcess, *arguments: str) -> None:
        self._process = subprocess.Popen(
            [str(etcd_binary("etcdctl")), *arguments],
            env=environment_for(server),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        self._watchdog = Timer(HANG_S, self._process.kill)
        self._watchdog.start()

    def lines(self, count: int) -> list[str]:
        """Return its next lines, or fewer if it ends."""
        assert self._process.stdout is not None
        lines = [self._process.stdout.readline() for _ in range(count)]
        return [masked(line) for line in lines if line]

    def end(self, by: signal.Signals | None = signal.SIGINT) -> tuple[int, list[str]]:
        """Stop it, and return its exit status and the rest of its output."""
        if by is not None:
            self._process.send_signal(by)
        assert self._process.stdout is not None
        with self._process.stdout as stdout:
            # The client's own log lines are masked to nothing; whether it had time for them says nothing of the server.
            rest = [line for line in map(masked, stdout.readlines()) if line]
        status = self._process.wait()
        self._watchdog.cancel()
        if status == -signal.SIGKILL:
            raise TimeoutError(f"{' '.join(self._process.args)} did not end by itself; it said {rest}")  # type: ignore[arg-type]
        return status, rest


def _keep_alive(server: ServerProcess, lease: str) -> Iterator[Any]:
    """Renew a lease continuously until it is revoked."""
    running = RunningCommand(server, "lease", "keep-alive", lease)
    yield running.lines(1)
    yield run_built(server, EtcdctlCommand(("lease", "revoke", lease)))
    yield running.end(by=None)


def _leases(server: ServerProcess) -> Iterator[Any]:
    """All commands for leases."""

    def etcdctl(line: str, *more: str) -> Any:
        return run_built(server, EtcdctlCommand((*line.split(), *more)))

    def granted(ttl_s: int) -> str:
        made = subprocess.run(
            [str(etcd_binary("etcdctl")), "lease", "grant", str(ttl_s)],
            env=environment_for(server),
            capture_output=True,
            timeout=HANG_S,
            check=True,
        )
        return made.stdout.decode().split()[1]

    yield etcdctl("lease list")
    for line in ("lease grant 300", "lease grant 9000000001", "lease grant x"):
        yield etcdctl(line)
    for form in ("json", "fields", "table"):
        yield etcdctl(f"lease grant 30 -w {form}")
    lease = granted(300)
    yield etcdctl(f"put --lease={lease} a/1 v")
    yield etcdctl(f"put --lease={lease} a/0 v")
    for form in ("simple", "fields"):
        yield _settled(etcdctl(f"lease timetolive {lease} -w {form}"))
    for form in ("simple", "json"):
        yield _settled(etcdctl(f"lease timetolive {lease} --keys -w {form}"))
    yield etcdctl("lease list")
    yield etcdctl(f"lease keep-alive --once {lease}")
    yield etcdctl(f"lease keep-alive --once {lease} -w json")
    yield etcdctl("get a/ --prefix -w fields")
    yield etcdctl(f"lease revoke {lease}")
    for line in ("revoke", "timetolive", "timetolive --keys", "keep-alive --once", "keep-alive"):
        yield etcdctl(f"lease {line} {lease}")
    yield etcdctl("get a/ --prefix -w fields")
    yield etcdctl("lease timetolive 1234 -w json")
    for line in ("lease revoke", "lease revoke zz", "lease timetolive", "lease keep-alive", "put b v --lease=1234"):
        yield etcdctl(line)
    for line in ("lease grant 0", "lease grant -- -5"):  # last, for they end soon
        yield etcdctl(line)
    yield from _keep_alive(server, granted(6))


def _settled(outcome: Any) -> Any:
    """The outcome without remaining seconds, and with the two attached keys sorted, because etcd returns them in any
    order."""
    outcome = outcome._replace(stdout=re.sub(r'("ttl":|"TTL" : )2\d\d\b', r"\1N", outcome.stdout))
    return outcome._replace(
        stdout=re.sub(
            r'(?<=[\["])(a/\d|YS8[a-zA-Z0-9+/=]+)("?[ ,]"?)(a/\d|YS8[a-zA-Z0-9+/=]+)', _sorted, outcome.stdout
        )
    )


def _sorted(found: re.Match[str]) -> str:
    first, last = sorted((found[1], found[3]))
    return f"{first}{found[2]}{last}"


def _locks(server: ServerProcess) -> Iterator[Any]:
    """Locks that are passed on, run a command, or are interrupted."""
    holder = RunningCommand(server, "lock", "m")
    yield holder.lines(1)
    waiter = RunningCommand(server, "lock", "m", "--", "sh", "-c", 'echo "$ETCD_LOCK_KEY" is held; exit 3')
    yield _until(server, "m/", 2)
    yield holder.end()
    yield waiter.lines(1)
    yield waiter.end(by=None)
    yield run_built(server, EtcdctlCommand(("lock", "m", "echo", "free")))
    yield run_built(server, EtcdctlCommand(("lock", "m", "--ttl=5", "nothing-of-this-name")))
    holder = RunningCommand(server, "lock", "m")
    yield holder.lines(1)
    waiter = RunningCommand(server, "lock", "m")
    yield _until(server, "m/", 2)
    yield waiter.end()
    yield _until(server, "m/", 1)
    yield holder.end(signal.SIGTERM)
    yield _until(server, "m/", 0)
    yield run_built(server, EtcdctlCommand(("lock",)))


def _elections(server: ServerProcess) -> Iterator[Any]:
    """Elections with two candidates and an observer."""
    listener = RunningCommand(server, "elect", "-l", "e")
    first = RunningCommand(server, "elect", "e", "p1")
    yield first.lines(2)
    yield listener.lines(2)
    second = RunningCommand(server, "elect", "e", "p2")
    yield _until(server, "e/", 2)
    yield first.end()
    yield second.lines(2)
    yield listener.lines(2)
    yield second.end()
    yield _until(server, "e/", 0)
    yield listener.end()
    yield run_built(server, EtcdctlCommand(("elect", "e")))


def _until(server: ServerProcess, prefix: str, count: int) -> str:
    """Wait until there are so many keys with a prefix."""
    said = f"{count} keys under {prefix}"
    request = pb.RangeRequest(key=prefix.encode(), range_end=prefix[:-1].encode() + b"0", count_only=True)
    with closing(GrpcioClient(server)) as client:
        until(said, lambda: client.call(request).message.count == count)  # type: ignore[union-attr]
    return said


class EtcdctlLeaseTests(ServerCase):
    """Runs the same commands against both servers."""

    def setUp(self) -> None:
        super().setUp()
        self.servers = self.start(EtcdProcess, TwistedkvProcess)

    def compare(self, script: Callable[[ServerProcess], Iterator[Any]], least: int) -> None:
        with ThreadPoolExecutor(2) as pool:
            expected, found = pool.map(lambda server: list(script(server)), self.servers)
        self.assertGreaterEqual(len(expected), least)
        for number, (wanted, got) in enumerate(zip(expected, found, strict=True)):
            self.assertEqual(wanted, got, f"step {number} of {script.__name__}")

    def test_leases(self) -> None:
        """Granting, listing, querying, renewing and revoking leases print the same, including errors."""
        self.compare(_leases, 35)

    def test_locks(self) -> None:
        """Locks are passed on in order, commands run under a lock return their own status, and no keys are left."""
        self.compare(_locks, 13)

    def test_elections(self) -> None:
        """Candidates become leader one after another, and an observer sees each of them."""
        self.compare(_elections, 9)
