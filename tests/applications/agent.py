"""``tkv service serve`` as the Consul agent of an application."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from socket import create_connection
from typing import Final

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.faults.relay import Relay
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess

HOST: Final = "127.0.0.1"
TOKEN: Final = "the-token-of-these-tests"
SERVICE_COMMAND: Final = (sys.executable, "-m", "twistedkv.cli", "service")


class AgentCase(CommandCase):
    """Has a member, and a file with :data:`TOKEN` that the option :attr:`with_token` gives to an agent."""

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)
        self.path("token").write_text(TOKEN + "\n")
        self.with_token = f"--consul-token-file={self.path('token')}"

    def launch(self, log: Path, command: Sequence[str], **variables: str) -> subprocess.Popen[bytes]:
        """Start a program that runs until the end of the test."""
        environment = self.environment() | variables
        with log.open("ab") as output:
            process = subprocess.Popen(
                command, cwd=self.home, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def listen(self, port: int, command: Sequence[str], **variables: str) -> subprocess.Popen[bytes]:
        """Start a program, and wait until it accepts connections on ``port``."""
        process = self.launch(log := self.directory / f"{port}.log", command, **variables)

        def is_listening() -> bool:
            self.assertIsNone(process.poll(), log.read_text()[-5000:])
            with create_connection((HOST, port)):
                return True

        until(f"{command[0]} listens", is_listening)
        return process

    def start_agent(self, port: int, *options: str, relay: Relay | None = None) -> subprocess.Popen[bytes]:
        """Start an agent that accepts registrations. It reaches the member through ``relay``, if that is given."""
        command = [*SERVICE_COMMAND, "serve", f"--http={HOST}:{port}", "--consul-register", *options]
        endpoint = self.server.endpoint if relay is None else f"https://{HOST}:{relay.port}"
        return self.listen(port, command, ETCDCTL_ENDPOINTS=endpoint)

    def start_relay(self) -> Relay:
        """Start a proxy for the member, with which the test can cut an agent off."""
        relay = Relay((HOST, self.server.port))
        self.addCleanup(relay.close)
        return relay

    def start_secure_agent(self, port: int, *options: str) -> dict[str, str]:
        """Start an agent with TLS and a token, and return the variables with which a Go program trusts it."""
        tls = self.server.tls
        files = (f"--http-cert-file={tls.server_cert}", f"--http-key-file={tls.server_key}")
        self.start_agent(port, self.with_token, *files, *options)
        return {"CONSUL_HTTP_SSL": "true", "CONSUL_CACERT": str(tls.ca)}
