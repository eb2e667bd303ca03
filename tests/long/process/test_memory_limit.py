"""A real process stores more values than fit in its memory limit."""

import sys
from contextlib import closing
from unittest import skipUnless

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.lifecycle import LifecycleCase
from tests.support.servers.launchers.processes import LimitedProcess
from twistedkv.pb import rpc_pb2 as pb


def value_of(number: int) -> bytes:
    return b"%04d" % number * 250_000


class MemoryLimitTests(LifecycleCase):
    @skipUnless(sys.platform == "linux", "only Linux enforces ulimit -v")
    def test_values_exceed_the_limit(self) -> None:
        """A member with a WAL of 240 MB gets a limit of 256 MiB, stores 260 MB more, and has all after a crash."""
        server = LimitedProcess(self.directory / "server", None, ())
        server.ulimit = "-v unlimited"
        self.addCleanup(server.kill9)
        for numbers in (range(240), range(240, 500)):
            server.start()
            with closing(GrpcioClient(server)) as client:
                for number in numbers:
                    self.put(client, b"%d" % number, value_of(number))
            server.kill9()
            server.ulimit = f"-v {256 << 10}"
        server.start()
        with closing(GrpcioClient(server)) as client:
            for number in range(500):
                (pair,) = self.ask(client, pb.RangeRequest(key=b"%d" % number)).kvs
                self.assertTrue(pair.value == value_of(number), number)
