"""The base class of tests that run ``twistedkvctl cluster``."""

import os
import re
import select
import subprocess
import sys

from tests import ROOT
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, free_ports

TIMEOUT_S = HANG_S


def six_ports() -> int:
    """The first of six consecutive free ports."""
    while True:
        ports = free_ports(6)
        if ports[-1] - ports[0] == 5:
            return ports[0]


class ProcessOutput:
    """Reads the output of a process until a line matches."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process
        self.text = ""

    def until(self, pattern: str) -> re.Match[str]:
        """Read until a line matches, and return the match."""
        assert self.process.stdout is not None
        while True:
            found = re.search(pattern, self.text, re.MULTILINE)
            if found:
                return found
            ready, _, _ = select.select([self.process.stdout], [], [], TIMEOUT_S)
            data = os.read(self.process.stdout.fileno(), 65536) if ready else b""
            if not data:
                raise AssertionError(f"no line like {pattern!r} in:\n{self.text}")
            self.text += data.decode()


class LocalClusterCase(ServerCase):
    """Starts ``twistedkvctl cluster``, and commands in the same directory."""

    def setUp(self) -> None:
        super().setUp()
        self.data = self.directory / "data-cluster"
        self.first_port = six_ports()

    def spawn(self, *command: str) -> ProcessOutput:
        """Start a process that is stopped at the end of the test."""
        clean = {name: text for name, text in os.environ.items() if not name.startswith(("ETCD", "TWISTEDKV_"))}
        paths = os.pathsep.join(filter(None, (str(ROOT), str(ROOT / "tap"), os.environ.get("PYTHONPATH", ""))))
        process = subprocess.Popen(
            command,
            cwd=self.directory,
            env={**clean, "PYTHONPATH": paths, "PYTHONUNBUFFERED": "1"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        self.addCleanup(self.end, process)
        return ProcessOutput(process)

    def end(self, process: subprocess.Popen[bytes]) -> None:
        """Stop a process with SIGTERM. If that takes too long, it is killed and the test fails."""
        process.terminate()
        try:
            process.communicate(timeout=TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()
            raise

    def shell(self, line: str, attempts: int = 1) -> str:
        """Run a shell command in the cluster's directory, and return its output. It may be repeated if it fails."""
        for _ in range(attempts):
            done = subprocess.run(
                line,
                shell=True,
                cwd=self.directory,
                capture_output=True,
                text=True,
                timeout=TIMEOUT_S,
                check=False,
            )
            if not done.returncode:
                break
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def cluster(self) -> ProcessOutput:
        return self.spawn(sys.executable, "-m", "twistedkv.cli", "cluster", f"--port={self.first_port}")
