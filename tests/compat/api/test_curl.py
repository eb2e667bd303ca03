"""The examples for curl in etcd's documentation of the JSON gateway, which are the same for 3.5 and 3.7.

Source: https://etcd.io/docs/v3.5/dev-guide/api_grpc_gateway/ and https://etcd.io/docs/v3.7/dev-guide/api_grpc_gateway/.
"""

import json
import subprocess
from typing import Final

from tests.support.comparison.differential import COMPARED, masked_json
from tests.support.programs import require
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess

_PUT: Final = ("kv/put", '{"key": "Zm9v", "value": "YmFy"}')
_KEYS: Final = (
    _PUT,
    ("kv/range", '{"key": "Zm9v"}'),
    ("kv/range", '{"key": "Zm9v", "range_end": "Zm9w"}'),
    (
        "kv/txn",
        '{"compare":[{"target":"CREATE","key":"Zm9v","createRevision":"2"}],'
        '"success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}}]}',
    ),
    (
        "kv/txn",
        '{"compare":[{"version":"4","result":"EQUAL","target":"VERSION","key":"Zm9v"}],'
        '"success":[{"requestRange":{"key":"Zm9v"}}]}',
    ),
)
_USERS: Final = (
    ("auth/user/add", '{"name": "root", "password": "pass"}'),
    ("auth/role/add", '{"name": "root"}'),
    ("auth/user/grant", '{"user": "root", "role": "root"}'),
    ("auth/enable", "{}"),
)


class DocumentedExampleTests(ServerCase):
    """Runs the examples against etcd 3.5, 3.7 and twistedkv."""

    def setUp(self) -> None:
        super().setUp()
        self.servers = self.start(*COMPARED, TwistedkvProcess, options=("--bcrypt-cost=4",), plaintext=True)

    def command(self, server: ServerProcess, path: str, body: str, *options: str) -> list[str]:
        """The command for a request."""
        curl = require("curl", package="curl")
        return [curl, "-sS", "--noproxy", "*", f"{server.endpoint}/v3/{path}", "-X", "POST", "-d", body, *options]

    def ask(self, server: ServerProcess, path: str, body: str, *options: str) -> object:
        """Run curl with one of the requests, and return the response without ids."""
        done = subprocess.run(self.command(server, path, body, "-L", *options), capture_output=True, check=True)
        return json.loads(masked_json(done.stdout))

    def compare(self, path: str, body: str) -> None:
        """Check that a request succeeds, with the same response from every server."""
        first, *others = (self.ask(server, path, body) for server in self.servers)
        self.assertIn("header", first)
        self.assertEqual(others, [first] * len(others), f"{path} {body}")

    def test_keys(self) -> None:
        """Keys are put, read by key and by prefix, and changed by transactions."""
        for path, body in _KEYS:
            self.compare(path, body)

    def test_watch(self) -> None:
        """A watch sends a line when it is created, and one for each change."""
        seen = []
        for server in self.servers:
            command = self.command(server, "watch", '{"create_request": {"key":"Zm9v"} }', "-N")
            with subprocess.Popen(command, stdout=subprocess.PIPE) as watch:
                assert watch.stdout is not None
                lines = [watch.stdout.readline()]
                self.ask(server, *_PUT)
                lines.append(watch.stdout.readline())
                watch.kill()
            seen.append([json.loads(masked_json(line)) for line in lines])
        self.assertEqual(seen[0][1]["result"]["events"][0]["kv"]["value"], "YmFy")
        self.assertEqual(seen[1:], [seen[0]] * (len(seen) - 1))

    def test_users(self) -> None:
        """With authentication, requests need the token of a user, with or without the word Bearer."""
        for path, body in _USERS:
            self.compare(path, body)
        for server in self.servers:
            answer = self.ask(server, "auth/authenticate", '{"name": "root", "password": "pass"}')
            assert isinstance(answer, dict)
            for value in (answer["token"], f"Bearer {answer['token']}"):
                self.assertIn("header", self.ask(server, *_PUT, "-H", f"Authorization: {value}"))
            refusal = self.ask(server, *_PUT)
            self.assertEqual((refusal["code"], refusal["message"]), (3, "etcdserver: user name is empty"))
        answers = [
            subprocess.run(
                self.command(server, *_PUT, "-i", "-H", "Authorization: x.1"), capture_output=True, check=True
            )
            for server in self.servers
        ]
        reason = b"Www-Authenticate: etcdserver: invalid auth token\r\n"
        self.assertEqual([reason in answer.stdout for answer in answers], [False, True, True])  # since 3.6
        self.assertEqual({answer.stdout[:12] for answer in answers}, {b"HTTP/1.1 401"})
