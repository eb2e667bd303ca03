"""Changing the wall clock while members are running affects no timeout.

libfaketime changes a process's wall clock and not its monotonic clock, as the kernel does when somebody sets the
clock.
"""

import time
from collections.abc import Sequence
from pathlib import Path

from tests.support.clients.v3 import GrpcioClient
from tests.support.load.writing import Writer, missing
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.faults.faketime import clock_variables
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

_DAY_S = 86400
_LEASE_S = 3
# The limit for steps that take a few seconds. A member that followed the wrong clock would take at least 600.
_STUCK_S = 30.0


class MemberWithClock(TwistedkvProcess):
    """A member whose wall clock can be set."""

    is_warm = False  # the library is loaded by a new program only

    def set_clock(self, ahead_s: int) -> None:
        """Set the clock ``ahead_s`` seconds ahead of the real one from now on."""
        self.directory.mkdir(parents=True, exist_ok=True)
        written = self._offset.with_suffix(".new")
        written.write_text(f"{ahead_s:+d}\n")
        written.rename(self._offset)

    def spawn(self) -> None:
        if not self._offset.exists():
            self.set_clock(0)
        super().spawn()

    @property
    def _offset(self) -> Path:
        return self.directory / "clock"

    def _environment(self) -> dict[str, str]:
        return super()._environment() | clock_variables(
            FAKETIME_TIMESTAMP_FILE=str(self._offset),
            FAKETIME_CACHE_DURATION="1",  # The file is read again after this many seconds.
        )


class ClockStepTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.cluster_of(*[MemberWithClock] * 3)
        self.cluster.start()

    def test_steps_under_load(self) -> None:
        """The clocks are set, and then the leader is paused. The others elect a new leader, and writes continue. A
        lease expires after its TTL and not before."""
        cluster = self.cluster
        writer = Writer(lambda: [each for each in cluster.members if each.running], b"w")
        writer.start()
        for ahead_s, alone in ((-600, True), (-_DAY_S, False), (_DAY_S, False), (0, True)):
            leader = self._leader()
            self._step(ahead_s, [leader] if alone else cluster.members)
            leader.pause()  # as good as dead for the others, and quicker back than after a kill
            written = len(writer.acknowledged) + 1  # one may have been on its way
            until("another member leads", lambda most=written: len(writer.acknowledged) > most, _STUCK_S)
            leader.resume()
        writer.finish()
        self.assertLess(writer.longest_pause_s, _STUCK_S)
        cluster.wait_until_equal()
        self.assertEqual(missing([writer], cluster.members[0], b"w"), [])

    def _leader(self) -> ServerProcess:
        found: list[ServerProcess] = []

        def leads() -> bool:
            found.append(self.cluster.leader())  # fails while a busy machine has them elect another one
            return True

        until("a member leads", leads, _STUCK_S)
        return found[0]

    def _step(self, ahead_s: int, members: Sequence[ServerProcess]) -> None:
        """Set the clocks during the life of a lease, and check when it expires."""
        client = GrpcioClient(members[0])
        try:
            asked_s = time.monotonic()
            lease = client.call(pb.LeaseGrantRequest(TTL=_LEASE_S)).message
            assert isinstance(lease, pb.LeaseGrantResponse), lease
            self.assertEqual(client.call(pb.PutRequest(key=b"leased", lease=lease.ID)).code, 0)
            for member in members:
                assert isinstance(member, MemberWithClock)
                member.set_clock(ahead_s)

            def gone() -> bool:
                answer = client.call(pb.RangeRequest(key=b"leased")).message
                assert isinstance(answer, pb.RangeResponse), answer
                return answer.count == 0

            until(f"the lease ends, with the clock set by {ahead_s} s", gone, _STUCK_S)
            self.assertGreaterEqual(time.monotonic() - asked_s, _LEASE_S)
        finally:
            client.close()
