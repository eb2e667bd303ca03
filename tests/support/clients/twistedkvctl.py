"""Runs twistedkvctl with an empty home directory."""

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests import ROOT
from tests.support.clients.etcdctl import environment_for
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb.rpc_pb2 import PutRequest


def environment_at(home: Path, server: ServerProcess | None) -> dict[str, str]:
    """The environment variables for using a server, with this home directory."""
    return environment_for(server) | {"HOME": str(home), "XDG_CONFIG_HOME": str(home), "PYTHONPATH": str(ROOT)}


class CommandCase(ServerCase):
    """Tests of commands. Each test has an empty home directory, and uses :attr:`server` if it is set."""

    server: ServerProcess | None = None

    def setUp(self) -> None:
        super().setUp()
        self.home = self.directory / "home"
        self.home.mkdir()

    def environment(self) -> dict[str, str]:
        """The environment variables for using :attr:`server`."""
        return environment_at(self.home, self.server)

    def run_command(
        self, *arguments: str, stdin: str = "", status: int = 0, **environment: str
    ) -> subprocess.CompletedProcess[str]:
        """Run a command, and check its exit status."""
        ended = run(TWISTEDKVCTL, arguments, self.environment() | environment, self.home, stdin.encode())
        done = subprocess.CompletedProcess(arguments, ended.status, ended.stdout.decode(), ended.stderr.decode())
        self.assertEqual(done.returncode, status, f"{arguments}: {done.stdout}{done.stderr}")
        return done

    def tkv(self, *arguments: str, stdin: str = "") -> str:
        """Run a command that must succeed, and return its output."""
        return self.run_command(*arguments, stdin=stdin).stdout

    def tkv_json(self, *arguments: str) -> Any:
        """Run a command with JSON output, and return the parsed result."""
        return json.loads(self.tkv(*arguments, "-w", "json"))

    def refusal(self, *arguments: str, stdin: str = "", status: int = 1) -> str:
        """Run a command that must fail, and return its error. That is one line, and possibly a hint."""
        done = self.run_command(*arguments, stdin=stdin, status=status)
        lines = [line for line in done.stderr.splitlines() if not line.startswith("Hint: ")]
        self.assertEqual((done.stdout, len(lines)), ("", 1), done.stderr)
        return done.stderr

    def put_all(self, pairs: Mapping[str, str | bytes]) -> None:
        """Put some keys, in the order of ``pairs``."""
        assert self.server is not None
        client = self.client(self.server)
        for key, value in pairs.items():
            data = value if isinstance(value, bytes) else value.encode()
            self.assertEqual(client.call(PutRequest(key=key.encode(), value=data)).code, 0)

    def path(self, name: str) -> Path:
        """The path of a file in the directory in which commands run."""
        return self.home / name
