"""Which ports a member can use, before it listens on them."""

import socket
from errno import EAFNOSUPPORT
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.processes import free_ports
from twistedkv.app.freeports import check_ports
from twistedkv.config.load import load_config


class _IPv4Socket(socket.socket):
    """A socket of a kernel without IPv6."""

    def __init__(self, family: int = socket.AF_INET, *arguments: Any, **options: Any) -> None:
        if family == socket.AF_INET6:
            raise OSError(EAFNOSUPPORT, "Address family not supported by protocol")
        super().__init__(family, *arguments, **options)


class CheckTests(SynchronousTestCase):
    def check(self, peer_url: str) -> None:
        """Check the ports of a member that listens on this URL, and to clients on any free port."""
        check_ports(load_config({"listen-peer-urls": peer_url, "listen-client-urls": "https://127.0.0.1:0"}, {}))

    def test_port_in_use(self) -> None:
        """A port of another program is refused, on a single address and on all."""
        (port,) = free_ports(1)  # no other test takes it in between
        with socket.create_server(("127.0.0.1", port)):
            for host in ("127.0.0.1", "0.0.0.0"):
                self.assertRaises(CannotListenError, self.check, f"https://{host}:{port}")
        self.check(f"https://127.0.0.1:{port}")

    def test_kernel_without_ipv6(self) -> None:
        """A member can listen on all addresses of a machine that only has IPv4, but not on a single IPv6 address."""
        self.patch(socket, "socket", _IPv4Socket)
        self.check("https://[::]:0")
        self.assertRaises(CannotListenError, self.check, "https://[::1]:0")
