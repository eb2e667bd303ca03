"""A member with a standby, and the cases that tests/long repeats with more rounds and real timeouts."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import Any

from tests.support.load.crash import FAST_ELECTION, Auditor, CrashWriter, ServerHistory
from tests.support.load.standby import TakeoverTest
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.standby import StandbyPair
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.pb import rpc_pb2 as pb

_ALL = {"key": b"\x00", "range_end": b"\x00"}


class StandbyCase(ServerCase):
    """Starts a member with a standby."""

    new_server: Callable[[], Any] = Server  # of the database

    def setUp(self) -> None:
        super().setUp()
        self.pair = StandbyPair(self.directory, FAST_ELECTION, self.new_server)
        self.addCleanup(self.pair.stop)
        self.pair.start()


class TakeoverMixin:
    """The process that serves is killed."""

    rounds = 1
    seed = 1

    def test_acknowledged_writes_survive(self) -> None:
        """However often the process that serves is killed under load, no acknowledged write is lost."""
        test = TakeoverTest(self.pair, Random(self.seed))
        for number in range(self.rounds):
            test.round(number)
        self.assertGreaterEqual(test.auditor.acknowledged, 20 * self.rounds)
        self.check_durations(test.durations_s)

    def check_durations(self, durations_s: list[float]) -> None:
        """For the long test, which runs when the machine has nothing else to do."""


class RestartMixin:
    """The database server crashes."""

    def test_restart_of_the_database(self) -> None:
        """When the database server restarts, both processes lose their sessions, and the same one continues."""
        client = self.client(self.pair.active)
        self.pair.database.stop()
        self.pair.database.start()
        until("writes continue", lambda: client.call(pb.PutRequest(key=b"a")).code == 0)
        self.pair.standby.wait_until_waiting()
        self.assertEqual(client.call(pb.PutRequest(key=b"a")).code, 0)


class SuspendedProcessMixin:
    """The process that serves is suspended in the middle of writes, and continues after another one has taken over."""

    def end_its_sessions(self) -> None:
        """In the long test, the database server ends them itself, after some seconds without an answer."""
        self.pair.database.end_locked_sessions()

    def test_nothing_is_acknowledged_twice(self) -> None:
        """The old process acknowledges no write, answers no linearizable read, and says why it stops."""
        auditor, old, new = Auditor(), self.pair.active, self.pair.standby
        writers = [CrashWriter(f"old {number}", old, auditor, Random(number)) for number in range(6)]
        for writer in writers:
            writer.start()
        auditor.wait_for(200, HANG_S)
        reader = self.client(old)
        self.assertEqual(reader.call(pb.RangeRequest(**_ALL, count_only=True)).code, 0)
        old.pause()
        self.addCleanup(old.resume)
        self.end_its_sessions()
        with ThreadPoolExecutor(1) as thread:
            read = thread.submit(reader.call, pb.RangeRequest(**_ALL))
            self.pair.swap()
            client = self.client(new)
            before = ServerHistory(client).revision()
            auditor.acknowledge(before + 1, {b"new": b"1"})
            self.assertEqual(client.call(pb.PutRequest(key=b"new", value=b"1")).code, 0)
            old.resume()
            self.assertNotEqual(read.result().code, 0)
        for writer in writers:
            writer.join()
        until("it says why it stops", lambda: "another process has taken over the Raft log" in old.log_tail())
        auditor.audit(ServerHistory(client))
