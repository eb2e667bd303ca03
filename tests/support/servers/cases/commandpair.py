"""A cluster of two members that are started with their own options for certificates."""

from pathlib import Path

from tests.support.clients.etcdctl import EtcdctlCommand, run
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.command import CommandProcess


class PairCase(ServerCase):
    def member(self, kind: type[CommandProcess], name: str, *options: str) -> CommandProcess:
        """Create a member with TLS on both ports, without starting it."""
        urls = (
            *("--listen-client-urls=https://127.0.0.1:@C", "--advertise-client-urls=https://127.0.0.1:@C"),
            *("--listen-peer-urls=https://127.0.0.1:@P", "--initial-advertise-peer-urls=https://127.0.0.1:@P"),
        )
        server = kind(Path(self.mktemp()), ("--data-dir=@D", f"--name={name}", *urls, *options), tls=True)
        server.name = name
        return server

    def found(self, one: CommandProcess, two: CommandProcess, *, flags: tuple[str, ...] = ()) -> None:
        """Start both as one cluster, and write through each with etcdctl."""
        for server in (one, two):
            server.initial_cluster = ",".join(f"{each.name}=https://127.0.0.1:{each.peer_port}" for each in (one, two))
            self.addCleanup(server.kill9)
            server.spawn()
        for server in (one, two):
            server.wait_until_ready()
            put = run(server, EtcdctlCommand((*flags, "put", "key", "value")))
            self.assertEqual((put.status, put.stdout), (0, "OK\n"), put.stderr)
