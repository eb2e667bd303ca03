"""Backups contain the data of the v2 API."""

import json
import re
from typing import Any
from urllib.request import Request, urlopen

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import (
    ServerProcess,
    TwistedkvProcess,
)


class V2BackupTests(CommandCase):
    def ask(self, server: ServerProcess, method: str, path: str, body: bytes | None = None) -> Any:
        """Send a request to the v2 API, and return the response."""
        assert server.tls is not None
        request = Request(f"{server.endpoint}/v2/{path}", body, {"Content-Type": "application/json"}, method=method)
        with urlopen(request, context=server.tls.client_context()) as response:
            return json.load(response)

    def content(self, server: ServerProcess) -> str:
        """All v2 keys and users, without the remaining TTLs."""
        paths = ("keys/?recursive=true&sorted=true&quorum=true", "auth/users")
        return re.sub(r'"ttl": \d+', "", json.dumps([self.ask(server, "GET", path) for path in paths]))

    def test_into_three_members(self) -> None:
        """Directories, TTLs, indexes and v2 users come back on every member of a new cluster."""
        old = self.cluster_of(TwistedkvProcess, options=("--enable-v2", "--bcrypt-cost=4"))
        old.start()
        (source,) = old.members
        for path in ("a/b?value=1&ttl=600", "a/c?value=2", "empty?dir=true&ttl=900"):
            last = self.ask(source, "PUT", f"keys/{path}")["node"]["modifiedIndex"]
        self.ask(source, "PUT", "auth/users/ann", b'{"user": "ann", "password": "x"}')
        expected = self.content(source)
        file = str(self.directory / "backup.db")
        old.ctl("snapshot", "save", file)
        old.kill_all()
        new = self.cluster_of(*[TwistedkvProcess] * 3, options=("--enable-v2",))
        for member in new.members:
            self.tkv(
                *("snapshot", "restore", file, "--name", member.name, "--initial-cluster", member.initial_cluster),
                *("--initial-advertise-peer-urls", member.peer_url, "--data-dir", str(member.directory / "data")),
            )
        new.start()
        self.assertEqual([self.content(member) for member in new.members], [expected] * 3)
        self.assertGreater(self.ask(new.members[0], "PUT", "keys/new?value=3")["node"]["modifiedIndex"], last)
        self.assertEqual(len({self.content(member) for member in new.members}), 1)
