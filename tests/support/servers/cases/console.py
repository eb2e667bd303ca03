"""The base class of tests that run the console's server as a process."""

import json
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from signal import SIGTERM
from typing import Any, Final
from uuid import uuid4

from google.protobuf.message import Message

from tests.support.clients.programs import TWISTEDKVCTL, Running
from tests.support.clients.twistedkvctl import CommandCase, environment_at
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess, free_ports
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission

PASSWORD: Final = "secret"  # All users have this password.
CHEAP_PASSWORDS: Final = "--bcrypt-cost=4"
_MARK: Final = "mark of the test: "  # The prefix for the name of a user who does not exist.


def start_console(home: Path, server: ServerProcess | None, *options: str) -> tuple[Running, str]:
    """Run ``ui`` with this home directory, and return the process and its address."""
    read_out, write_out = os.pipe()
    with open(os.devnull, "r+b") as null:
        streams = (null.fileno(), write_out, null.fileno())
        process = TWISTEDKVCTL.start(("ui", "--no-open", *options), environment_at(home, server), home, streams)
    os.close(write_out)
    with open(read_out) as output:
        return process, output.readline().strip()


class ConsoleCase(CommandCase):
    """Tests of the console for :attr:`server`."""

    server: ServerProcess
    kv: GrpcioClient  # another client of the server
    console: Running  # the latest process of ``ui``

    def use(self, server: ServerProcess) -> None:
        """Let commands and calls go to this server."""
        self.server, self.kv = server, self.client(server)

    def start_server(
        self, *options: str, kind: type[ServerProcess] = TwistedkvProcess, plaintext: bool = False
    ) -> None:
        """Start a server for this test only, and use it."""
        self.use(*self.start(kind, options=(CHEAP_PASSWORDS, *options), plaintext=plaintext))

    def start_console(self, *options: str) -> str:
        """Run ``ui``, and return its address."""
        self.console, address = start_console(self.home, self.server, *options)
        self.addCleanup(self.console.wait)
        self.addCleanup(self.console.send_signal, SIGTERM)
        return address

    def call(self, *requests: Message) -> Any:
        """Make calls that must succeed, and return the last response."""
        for request in requests:
            result = self.kv.call(request)
            self.assertEqual(result.code, 0, f"{request}: {result.text}")
        return result.message

    def put(self, key: str, value: str = "") -> None:
        self.call(pb.PutRequest(key=key.encode(), value=value.encode()))

    def grant(self, lease_id: int, keys: Sequence[str], value: str = "", ttl_s: int = 5000) -> None:
        """Grant a lease, and attach keys to it."""
        puts = [pb.PutRequest(key=key.encode(), value=value.encode(), lease=lease_id) for key in keys]
        self.call(pb.LeaseGrantRequest(ID=lease_id, TTL=ttl_s), *puts)

    def add_users(self, **permissions: Iterable[Permission]) -> None:
        """Create root, and users who each have a role with their own name. Then enable authentication."""
        for name, given in {**permissions, "root": ()}.items():
            self.call(
                pb.AuthUserAddRequest(name=name, password=PASSWORD),
                pb.AuthRoleAddRequest(name=name),
                *(pb.AuthRoleGrantPermissionRequest(name=name, perm=each) for each in given),
                pb.AuthUserGrantRoleRequest(user=name, role=name),
            )
        self.call(pb.AuthEnableRequest())

    def act_as(self, user: str) -> None:
        """Make further calls as this user."""
        self.kv.token = self.call(pb.AuthenticateRequest(name=user, password=PASSWORD)).token

    def audited(self, log: Path) -> list[dict[str, Any]]:
        """The entries of all calls that have ended. The log is written behind, so this waits for a mark in it."""
        mark = f"{_MARK}{uuid4()}"
        self.kv.call(pb.AuthenticateRequest(name=mark))
        until("the mark is in the audit log", lambda: mark in log.read_text())
        *lines, _line_of_mark = log.read_text().partition(mark)[0].split("\n")
        return [json.loads(line) for line in lines if _MARK not in line]


class MemberConsoleCase(ConsoleCase):
    """Tests of the console of a member whose clients need certificates."""

    def setUp(self) -> None:
        super().setUp()
        self.audit = self.directory / "audit"
        self.metrics_address = f"127.0.0.1:{free_ports(1)[0]}"
        self.start_server(
            "--enable-ui", f"--audit-log={self.audit}", f"--listen-metrics-urls=https://{self.metrics_address}"
        )
        self.put("config/web", "8080")
        self.put("secret/web", "x")

    def enable_authentication(self) -> None:
        """Create the users root and alice, who may read the keys below config/."""
        self.add_users(alice=[Permission(key=b"config/", range_end=b"config0")])
