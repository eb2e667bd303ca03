"""Members that keep everything in PostgreSQL, also their WAL."""

import os
import shutil

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb


class DisklessProcess(TwistedkvProcess):
    """A member that finds an empty data directory after a crash, as on another machine."""

    def kill9(self) -> None:
        super().kill9()
        shutil.rmtree(self.directory / "data", ignore_errors=True)


class LogInStorageCase(ServerCase):
    """A database server for each test."""

    def setUp(self) -> None:
        super().setUp()
        self.database = Server()
        self.addCleanup(self.database.remove)

    def options(self, database: str = "postgres") -> tuple[str, ...]:
        url = self.database.url.set(drivername="postgresql", database=database)
        return ("--log-in-storage", f"--storage={url.render_as_string(hide_password=False)}")

    def url(self, database: str = "postgres") -> str:
        return self.options(database)[1].partition("=")[2]

    def run_command(self, *arguments: str) -> str:
        """Run twistedkvctl, which must succeed, and return what it reports."""
        ended = run(TWISTEDKVCTL, arguments, os.environ, ROOT)
        self.assertEqual(ended.status, 0, ended.stderr)
        return ended.stderr.decode()

    def member_id(self, member: ServerProcess) -> int:
        answer = self.client(member).call(pb.StatusRequest()).message
        assert isinstance(answer, pb.StatusResponse)
        return answer.header.member_id

    def put(self, member: ServerProcess, key: bytes, value: bytes) -> None:
        client, request = self.client(member), pb.PutRequest(key=key, value=value)
        until("the value is written", lambda: client.call(request).code == 0)  # the first one may go to a lost leader

    def get(self, member: ServerProcess, key: bytes) -> list[bytes]:
        answer = self.client(member).call(pb.RangeRequest(key=key)).message
        assert isinstance(answer, pb.RangeResponse)
        return [pair.value for pair in answer.kvs]
