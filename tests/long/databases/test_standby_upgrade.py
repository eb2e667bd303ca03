"""The two processes of a member in PostgreSQL run this release and the previous one."""

from tests.support.load.crash import FAST_ELECTION
from tests.support.released.program import EarlierProcess
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.standby import StandbyProcess, standby_options
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import TLSFiles
from twistedkv.pb import rpc_pb2 as pb


class EarlierStandby(StandbyProcess, EarlierProcess):
    """A process of the previous release that serves or waits."""


class MixedPairTests(ServerCase):
    def check_takeovers(self, first: type[StandbyProcess], second: type[StandbyProcess]) -> None:
        """``first`` creates the tables. Each process waits while the other one serves, and takes over all data."""
        database = Server()
        self.addCleanup(database.remove)
        tls, options = TLSFiles.make(self.directory / "tls"), (*FAST_ELECTION, *standby_options(database))
        active, standby = first(self.directory / "one", tls, options), second(self.directory / "two", tls, options)
        self.addCleanup(active.kill9)
        self.addCleanup(standby.kill9)
        active.start()
        for count in (1, 2, 3):
            standby.spawn()
            standby.wait_until_waiting()
            self.assertEqual(self.client(active).call(pb.PutRequest(key=b"%d" % count)).code, 0)
            active.kill9()
            standby.wait_until_ready()
            active, standby = standby, active
            reply = self.client(active).call(pb.RangeRequest(key=b"\0", range_end=b"\0"))
            self.assertEqual(reply.message.count, count)

    def test_tables_of_the_previous_release(self) -> None:
        """Its table of the log's owner has a trigger, which this release does not use."""
        self.check_takeovers(EarlierStandby, StandbyProcess)

    def test_tables_of_this_release(self) -> None:
        self.check_takeovers(StandbyProcess, EarlierStandby)
