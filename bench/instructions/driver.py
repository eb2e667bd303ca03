"""Starts the processes that are counted, connects clients to them, and lets all sides take turns."""

import json
import os
import select
import socket
import ssl
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict
from pathlib import Path

from bench.instructions import DATA, ROOT, SOCKET, CountError
from bench.instructions.stepped import MARK_PREFIX, STARTING, Setup
from twistedkv.protocols.grpc.client import GrpcClientConnection

# Unlike callgrind, cachegrind does not follow calls, which would say little about Python code.
_VALGRIND = ("valgrind", "--tool=cachegrind", "--cache-sim=no", "--quiet", "--vgdb=no", "--log-file=valgrind.log")
_INHERITED = ("PATH", "LD_LIBRARY_PATH", "VALGRIND_LIB")  # Other variables could change what Python or a library does.
_ANSWER_TIMEOUT_S = 900  # This timeout only guards against a process that hangs.
_MAX_STEPS = 100  # The maximum number of steps for one exchange.
_START_STEP_S = 0.1
_START_STEPS = 600
_READ_BYTES = 1 << 16


class Driver:
    """A member that runs only while its clients wait. Use it in a ``with`` block, and call :func:`start` first.

    Args:
        directory: for the member's files.

    Attributes:
        is_started: whether the member serves clients.
    """

    def __init__(self, directory: Path, setup: Setup) -> None:
        self.directory = directory
        self.is_started = False
        self._setup = setup
        self._links: dict[ssl.SSLSocket, GrpcClientConnection] = {}
        self._opened = ExitStack()
        self._inputs = select.epoll()
        self._passed_s = 0.0  # The time that has passed since the member last ran.

    def __enter__(self) -> Driver:
        inputs = self._inputs.fileno()
        command = [sys.executable, "-m", "bench.instructions.stepped", json.dumps(asdict(self._setup)), str(inputs)]
        if not self._setup.counts_bytecodes:
            command = [*_VALGRIND, f"--cachegrind-out-file={MARK_PREFIX}%p", *command]
        inherited = {name: value for name, value in os.environ.items() if name in _INHERITED}
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[inputs],
            cwd=self.directory,
            env={**inherited, "PYTHONPATH": str(ROOT), "PYTHONHASHSEED": "0"},
            text=True,
        )
        self._opened.enter_context(self._inputs)
        self._opened.enter_context(self._process)
        self._opened.callback(self._process.kill)
        return self

    def __exit__(self, *_: object) -> None:
        self._opened.close()

    def wait_for_process(self) -> None:
        """Wait until the new process accepts commands. Several processes can load their code at the same time."""
        self.is_started = self._answer() != STARTING

    @property
    def has_input(self) -> bool:
        """Whether one of the member's sockets needs to be served. Asking does not run the member."""
        return bool(self._inputs.poll(0))

    def let_pass(self, seconds: float) -> None:
        """Let time pass without running the member. It notices that in its next step."""
        self._passed_s += seconds

    def connect(self) -> GrpcClientConnection:
        """Open a connection with TLS and a client's certificate. What is written to it is sent by :meth:`run_until`."""
        certificates = self.directory / DATA / "pki"
        context = ssl.create_default_context(cafile=certificates / "ca.crt")
        context.load_cert_chain(certificates / "client.crt", certificates / "client.key")
        context.set_alpn_protocols(["h2"])
        raw = socket.socket(socket.AF_UNIX)
        raw.connect(f"/proc/{self._process.pid}/cwd/{SOCKET}")  # the real path may be too long for a socket
        raw.setblocking(False)
        link = context.wrap_socket(raw, server_hostname="localhost", do_handshake_on_connect=False)
        self._opened.enter_context(link)
        self.run_until(lambda: _shake_hands(link))
        connection = GrpcClientConnection()
        connection.start()
        self._links[link] = connection
        return connection

    def run_until(self, is_done: Callable[[], bool]) -> None:
        """Send what the clients have written, run the member, and pass its responses on, until ``is_done()``."""
        for _ in range(_MAX_STEPS):
            if is_done():
                return
            self.step()
        raise CountError("the member does not answer while its clock stands still")

    def step(self, seconds: float = 0) -> None:
        """Do one round of :meth:`run_until`, and let ``seconds`` pass for the member."""
        for link, connection in self._links.items():
            output = connection.take_output()
            if output:
                link.sendall(output)
        self.is_started = self._ask(f"step {self._passed_s + seconds}") != STARTING
        self._passed_s = 0.0
        readable, _, _ = select.select(self._links, [], [], 0)
        for link in readable:
            with suppress(ssl.SSLWantReadError):
                while True:
                    data = link.recv(_READ_BYTES)
                    if not data:
                        raise CountError("the member has closed a connection")
                    self._links[link].receive(data)

    @contextmanager
    def counting(self) -> Iterator[Counter[str]]:
        """At the end of the block, the result has what the member has executed in it, by function."""
        counts: Counter[str] = Counter()
        before = self._mark()
        yield counts
        counts.update(self._mark())
        counts.subtract(before)

    def _mark(self) -> Counter[str]:
        return read_counts((self.directory / self._ask("mark")).read_text())

    def _ask(self, command: str) -> str:
        with suppress(BrokenPipeError):  # _answer() reports that
            os.write(self._process.stdin.fileno(), f"{command}\n".encode())
        return self._answer()

    def _answer(self) -> str:
        readable, _, _ = select.select([self._process.stdout], [], [], _ANSWER_TIMEOUT_S)
        if not readable:
            raise CountError(f"the member has not answered for {_ANSWER_TIMEOUT_S} s")
        answer = self._process.stdout.readline().strip()
        if not answer:
            log = self.directory / "valgrind.log"
            details = log.read_text() if log.exists() else ""
            raise CountError(f"the member has ended with status {self._process.wait()}\n{details}".strip())
        return answer


def start(members: Sequence[Driver]) -> None:
    """Let time pass until all members of a cluster serve clients."""
    for member in members:
        member.wait_for_process()
    for _ in range(_START_STEPS):
        if all(member.is_started for member in members):
            return
        for member in members:
            member.step(_START_STEP_S)
            settle(members)
    raise CountError("the member has not started")


def settle(members: Sequence[Driver]) -> None:
    """Run the members in turn until none has input. Those without input are skipped, because a step has a cost."""
    for _ in range(_MAX_STEPS):
        if not any(member.has_input for member in members):
            return
        for member in members:
            if member.has_input:
                member.step()
    raise CountError("the members keep sending messages while their clocks stand still")


def read_counts(text: str) -> Counter[str]:
    """The counts by function in a file of cachegrind: each ``fn=NAME`` is followed by lines ``LINE COUNT``."""
    counts: Counter[str] = Counter()
    function = ""
    for line in text.splitlines():
        if line.startswith("fn="):
            function = line.removeprefix("fn=")
        elif line[:1].isdigit():
            _, count = line.split()
            counts[function] += int(count)
    return counts


def _shake_hands(link: ssl.SSLSocket) -> bool:
    """Continue the handshake; returns whether it is complete."""
    try:
        link.do_handshake()
    except ssl.SSLWantReadError:
        return False
    return True
