"""``tkv service serve`` refuses with one line what it cannot do."""

from __future__ import annotations

import socket

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.processes import TwistedkvProcess, free_ports
from twistedkv.cli.failures import Status


class RefusalTests(CommandCase):
    def test_refusals(self) -> None:
        """A bad address or domain, a port in use and a missing permission are each named."""
        (self.server,) = self.start(TwistedkvProcess, options=["--bcrypt-cost=4"], plaintext=True)
        for text in ("example.com:53", ":70000"):
            self.assertIn(text, self.refusal("service", "serve", f"--http={text}"))
        self.assertIn(
            "a..b", self.refusal("service", "serve", "--dns=:0", "--domain=a..b", status=Status.BAD_ARGUMENTS)
        )
        for option, kind in (("--dns", socket.SOCK_DGRAM), ("--http", socket.SOCK_STREAM)):
            with socket.socket(type=kind) as taken:
                taken.bind(("127.0.0.1", *free_ports(1)))
                address = f"127.0.0.1:{taken.getsockname()[1]}"
                self.assertIn(address, self.refusal("service", "serve", f"{option}={address}", status=Status.IO))
        for command in ("user add root:r", "user grant-role root root", "user add guest:g", "auth enable"):
            self.tkv(*command.split())
        self.assertIn("permission", self.refusal("service", "serve", "--dns=:0", "--user=guest:g"))
