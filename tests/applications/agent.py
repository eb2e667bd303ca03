"""``tkv service serve`` as the Consul agent of an application."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from socket import create_connection
from typing import Final

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.cluster import until
from tests.support.servers.processes import TwistedkvProcess

HOST: Final = "127.0.0.1"
TOKEN: Final = "the-token-of-these-tests"


class AgentCase(CommandCase):
    """Has a member, and a file with :data:`TOKEN` that the option :attr:`with_token` gives to an agent."""

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)
        self.path("token").write_text(TOKEN + "\n")
        self.with_token = f"--consul-token-file={self.path('token')}"

    def listen(self, port: int, command: Sequence[str]) -> subprocess.Popen[bytes]:
        """Start a program, and wait until it accepts connections on ``port``."""
        log = self.directory / f"{port}.log"
        with log.open("ab") as output:
            process = subprocess.Popen(
                command, cwd=self.home, env=self.environment(), stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

        def is_listening() -> bool:
            self.assertIsNone(process.poll(), log.read_text()[-5000:])
            with create_connection((HOST, port)):
                return True

        until(f"{command[0]} listens", is_listening)
        return process

    def start_agent(self, port: int, *options: str) -> subprocess.Popen[bytes]:
        """Start an agent that accepts registrations."""
        serve = [sys.executable, "-m", "twistedkv.cli", "service", "serve"]
        return self.listen(port, [*serve, f"--http={HOST}:{port}", "--consul-register", *options])
