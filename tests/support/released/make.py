"""Creates the archives here: the data directory, or the PostgreSQL database, of a member that was killed during writes.

Add the release to :mod:`tests.support.released.program`, and run ``python -m
tests.support.released.make VERSION``. An archive is named after the release's commit. Some of the data is in the
database and some only in the log, which the tests rely on.
"""

import json
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from google.protobuf.message import Message

from tests.support.clients.v3 import TIMEOUT_S, CallResult, GrpcioClient
from tests.support.released.program import COMMITS, EarlierProcess, install
from tests.support.servers.launchers.postgresql import Server, connect
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb

_YEARS_S = 9_000_000_000  # The longest TTL that a lease can have.


class CheckedClient(GrpcioClient):
    """A write was refused, so the archive would be incomplete."""

    def call(self, request: Message, timeout_s: float = TIMEOUT_S) -> CallResult:
        """Call the method for ``request``; any error ends the program."""
        reply = super().call(request, timeout_s)
        if reply.code:
            raise SystemExit(f"{type(request).__name__}: {reply.text}")
        return reply

    def ask(self, request: Message) -> Any:
        """Like :meth:`call`, but return the response."""
        return self.call(request).message


def put_v2(server: ServerProcess, path: str, form: str) -> None:
    """Set a key of the v2 API."""
    request_v2(server, path, form.encode())


def request_v2(server: ServerProcess, path: str, form: bytes | None = None) -> Any:
    """Get a path below ``/v2/keys/``, or put a form there, and return the parsed response."""
    request = Request(f"{server.endpoint}/v2/keys/{path}", form, method="GET" if form is None else "PUT")
    context = server.tls.client_context("http/1.1") if server.tls else None
    with urlopen(request, timeout=TIMEOUT_S, context=context) as response:
        return json.load(response)


def fill_database(server: ServerProcess, client: CheckedClient) -> None:
    """Write data that the member saves to its database before it is killed."""
    for value in (b"1", b"2", b"3"):
        client.call(pb.PutRequest(key=b"history", value=value))
    client.call(pb.CompactionRequest(revision=3, physical=True))
    client.call(pb.PutRequest(key=b"deleted", value=b"x"))
    client.call(pb.DeleteRangeRequest(key=b"deleted"))
    client.call(pb.LeaseGrantRequest(ID=7, TTL=_YEARS_S))
    client.call(pb.PutRequest(key=b"leased", value=b"x", lease=7))
    for name, password in (("root", "secret"), ("alice", "wonder")):
        client.call(pb.AuthUserAddRequest(name=name, password=password))
        client.call(pb.AuthRoleAddRequest(name=name))
        client.call(pb.AuthUserGrantRoleRequest(user=name, role=name))
    put_v2(server, "dir/old", "value=1")
    put_v2(server, "queue", "dir=true")


def fill_log(server: ServerProcess, client: CheckedClient) -> None:
    """Write data that is only in the log when the member is killed shortly afterwards."""
    client.call(pb.PutRequest(key=b"history", value=b"4"))
    client.call(pb.PutRequest(key=b"late", value=b"x", lease=7))
    permission = {"permType": "READ", "key": b"h", "range_end": b"i"}
    client.call(pb.AuthRoleGrantPermissionRequest(name="alice", perm=permission))
    put_v2(server, "dir/new", "value=2")


def saved_keys(directory: Path, database: Server | None) -> set[bytes]:
    """All keys in the database of the member in ``directory``."""
    with closing(
        connect(database.url) if database else sqlite3.connect(directory / "data" / "twistedkv.db")
    ) as session:
        return {key for (key,) in session.execute("SELECT key FROM revisions")}


def options_for(database: Server | None) -> list[str]:
    """The options of a member that has everything in this PostgreSQL, or by default on its disk."""
    return ["--log-in-storage", f"--storage={database.url.set(drivername='postgresql')}"] if database else []


def main(release: str, database: Server | None) -> None:
    """Create the archive, and print the data that a member must find in it."""
    with tempfile.TemporaryDirectory() as scratch:
        server = EarlierProcess(Path(scratch), None, ["--bcrypt-cost=4", *options_for(database)])
        server.release = release
        server.start()
        try:
            fill_database(server, CheckedClient(server))
            server.restart()
            fill_log(server, CheckedClient(server))
        finally:
            server.kill9()
        if b"late" in saved_keys(server.directory, database):
            raise SystemExit("the member has saved everything already: try again")
        name = COMMITS[release] + ("-postgresql" if database else "")
        with tarfile.open(Path(__file__).with_name(f"{name}.tar.xz"), "w:xz") as archive:
            if database:
                dump = server.directory / "dump.sql"
                url = str(database.url.set(drivername="postgresql"))
                subprocess.run(["pg_dump", "--no-owner", f"--file={dump}", url], check=True)
                archive.add(dump, dump.name)
            else:
                archive.add(server.directory / "data", "data")
        server.start()
        try:
            print(CheckedClient(server).call(pb.HashKVRequest()).message)
        finally:
            server.kill9()


if __name__ == "__main__":
    install(sys.argv[1])
    main(sys.argv[1], None)
    postgresql = Server()
    try:
        main(sys.argv[1], postgresql)
    finally:
        postgresql.remove()
