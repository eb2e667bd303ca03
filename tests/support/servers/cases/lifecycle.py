"""Base classes for tests that start a member several times, and look at its files in between."""

import os
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from google.protobuf.message import Message

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import (
    TLSFiles,
    TwistedkvProcess,
)
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.backend import main_of

_ALL = {"key": b"\x00", "range_end": b"\x00"}


class Row(NamedTuple):
    """A row in the database's table of revisions."""

    revision: int
    key: bytes
    value: bytes
    create_revision: int
    version: int
    tombstone: bool


class LifecycleCase(ServerCase):
    """Provides a directory whose name has a space in it, and servers that are stopped at the end of the test."""

    prefix = "a member "

    def server(self, *options: str, name: str = "server", tls: TLSFiles | None = None) -> TwistedkvProcess:
        """Create a server without starting it."""
        server = TwistedkvProcess(self.directory / name, tls, options)
        self.addCleanup(server.kill9)
        return server

    def ask(self, client: GrpcioClient, request: Message) -> Message:
        """Send a request that must succeed, and return the response."""
        reply = client.call(request)
        assert reply.message is not None, f"{reply.code} {reply.text}: {request}"
        return reply.message

    def put(self, client: GrpcioClient, key: bytes, value: bytes) -> int:
        """Put a key, and return the revision."""
        answer = self.ask(client, pb.PutRequest(key=key, value=value))
        assert isinstance(answer, pb.PutResponse)
        return answer.header.revision

    def state(self, client: GrpcioClient) -> pb.RangeResponse:
        """Return all keys, without the term, which changes at a restart."""
        answer = self.ask(client, pb.RangeRequest(**_ALL))
        assert isinstance(answer, pb.RangeResponse)
        answer.header.raft_term = 0
        return answer

    def filled(self, server: TwistedkvProcess, puts: int) -> None:
        """Start ``server``, put some keys, and stop it."""
        server.start()
        with closing(GrpcioClient(server)) as client:
            for number in range(puts):
                self.put(client, b"key/%d" % number, b"value/%d" % number)
        server.stop()

    def assert_refused(self, server: TwistedkvProcess, pattern: str) -> re.Match[str]:
        """Check that the start fails with status 2 and one line, and changes no file."""
        before = files_in(server.directory / "data")
        result = server.run_to_end()
        self.assertEqual(result.returncode, 2, result.stdout + result.stderr)
        match = re.fullmatch(rf"twistedkv: [^\n]*{pattern}[^\n]*\n", result.stderr)
        assert match is not None, result.stderr
        after = files_in(server.directory / "data")  # a diff of the contents would take gigabytes
        self.assertEqual([path for path in before.keys() | after.keys() if before.get(path) != after.get(path)], [])
        return match

    def tkv(self, *arguments: str) -> None:
        """Run a command that must succeed."""
        ended = run(TWISTEDKVCTL, arguments, os.environ, ROOT)
        self.assertEqual(ended.status, 0, ended.stdout + ended.stderr)


class OneMemberCase(LifecycleCase):
    """Starts one member again and again, with different options."""

    def setUp(self) -> None:
        super().setUp()
        self.member = self.server()
        self.data = self.member.directory / "data"

    def serve(self, *options: str, put: bytes = b"") -> list[bytes]:
        """Start the member, put a key, and stop it. Returns all its keys; its warnings are in ``self.warnings``."""
        before = self.member.log_bytes if self.member.log_path.exists() else 0
        self.member.options = options
        self.member.start()
        with closing(GrpcioClient(self.member)) as client:
            if put:
                self.put(client, put, b"")
            pairs = self.state(client).kvs
        self.member.stop()
        self.warnings = "\n".join(line for line in self.member.log_since(before).splitlines() if "#warn" in line)
        return [pair.key for pair in pairs]

    def refused(self, *options: str) -> str:
        """Check that the member does not start, and return its message."""
        self.member.options = options
        result = self.member.run_to_end()
        self.assertEqual(result.returncode, 2, result.stdout + result.stderr)
        return result.stderr


def rows_of(database: Path) -> list[Row]:
    """Return the revisions in an SQLite database that no server has open."""
    statement = "SELECT revision, key, value, create_revision, version, tombstone FROM revisions ORDER BY revision"
    with closing(sqlite3.connect(database)) as connection:
        return [Row(main_of(row[0]), *row[1:]) for row in connection.execute(statement)]


def files_in(directory: Path) -> dict[Path, tuple[int, bytes]]:
    """Return the modification time and the content of every file below ``directory``."""
    return {path: (path.stat().st_mtime_ns, path.read_bytes()) for path in directory.rglob("*") if path.is_file()}
