"""Runs command-line clients against a server: etcdctl, etcdutl and twistedkvctl."""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import Protocol

from twisted.scripts.twistd import run as run_twistd

from tests.support.servers.launchers.processes import HANG_S
from tests.support.servers.launchers.warm import WarmProcess
from twistedkv.cli.main import run as run_command


@dataclass(frozen=True, slots=True)
class Pause:
    """Wait for some lines of output first, because commands such as ``watch`` do not end by themselves.

    Attributes:
        interrupt: send SIGINT then; otherwise end the standard input only then.
    """

    lines: int
    interrupt: bool


@dataclass(frozen=True, slots=True)
class Ended:
    """The exit status of a command (negative: the signal that ended it) and its output."""

    status: int
    stdout: bytes
    stderr: bytes


class Running(Protocol):
    """A running process, such as a :class:`subprocess.Popen`."""

    def send_signal(self, sig: int, /) -> None:
        """Send a signal to it."""

    def wait(self) -> int:
        """Wait for its end and return its status."""


class Program(Protocol):
    """A program that can be started with arguments."""

    def start(
        self, arguments: Sequence[str], environment: Mapping[str, str], directory: Path, streams: Sequence[int]
    ) -> Running:
        """Start it with these file descriptors as standard input, standard output and standard error."""


class Binary:
    """An executable file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def start(
        self, arguments: Sequence[str], environment: Mapping[str, str], directory: Path, streams: Sequence[int]
    ) -> Running:
        stdin, stdout, stderr = streams
        return subprocess.Popen(
            [str(self._path), *arguments],
            env=environment,
            cwd=directory,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
        )


@dataclass(frozen=True, slots=True)
class WarmProgram:
    """A program of this checkout, in a process that has imported it already."""

    name: str
    main: Callable[[], object]

    def start(
        self, arguments: Sequence[str], environment: Mapping[str, str], directory: Path, streams: Sequence[int]
    ) -> Running:
        return WarmProcess(self.main, [self.name, *arguments], environment, directory, streams)


TWISTEDKVCTL = WarmProgram("twistedkvctl", run_command)
TWISTD = WarmProgram("twistd", run_twistd)


def run(
    program: Program,
    arguments: Sequence[str],
    environment: Mapping[str, str],
    directory: Path,
    stdin: bytes = b"",
    pause: Pause | None = None,
) -> Ended:
    """Run a command until it ends. After a timeout it is killed.

    Args:
        stdin: at most what a pipe holds, 64 KiB.
    """
    read_in, write_in = os.pipe()
    read_out, write_out = os.pipe()
    with TemporaryFile() as file:
        errors = os.dup(file.fileno())
    running = program.start(arguments, environment, directory, (read_in, write_out, errors))
    for ours in (read_in, write_out):
        os.close(ours)
    timer = threading.Timer(HANG_S, running.send_signal, (signal.SIGKILL,))
    timer.start()
    with open(write_in, "wb", buffering=0) as to_program, open(read_out, "rb") as output, open(errors, "rb") as refused:
        if stdin:
            to_program.write(stdin)
        lines = []
        if pause is not None:
            lines = [output.readline() for _ in range(pause.lines)]
            if pause.interrupt:
                running.send_signal(signal.SIGINT)
        to_program.close()
        stdout = b"".join(lines) + output.read()
        status = running.wait()
        timer.cancel()
        refused.seek(0)
        return Ended(status, stdout, refused.read())
