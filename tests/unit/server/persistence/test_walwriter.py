"""A log on a server: the member acts only while it is certain that no other process has taken over the log."""

from collections.abc import Sequence

from tests.support.members.membercase import MemberCase
from tests.support.members.station import HeldWorker
from tests.unit.server.core.raftdrivercase import RaftDriverCase
from twistedkv.api.http.health import MemberHealth
from twistedkv.errors import MustStopError, RPCError, StoppedError
from twistedkv.raft.messages import Entry, HardState, MessageType
from twistedkv.server.persistence.walownership import CONFIRM_S
from twistedkv.storage.wal.base import NO_ANSWER_S, WALUnavailableError
from twistedkv.storage.wal.files import WAL


class ServedLog(WAL):
    """Behaves like a log on a server. The test decides what the server does, and when the last answer is too old."""

    is_remote = True
    is_owned = True
    error: Exception | None = None  # for all calls

    def confirm_owner(self) -> None:
        self._check_server()
        self.is_owned = True

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        self._check_server()
        super().append(hard_state, entries)

    def _check_server(self) -> None:
        if self.error is not None:
            raise self.error


class SoleMemberTests(MemberCase):
    """A member alone, which answers reads without asking others."""

    def setUp(self) -> None:
        super().setUp()
        self.station.wal_type = ServedLog
        self.member = self.start()
        log = self.member.wal.writer.wal
        assert isinstance(log, ServedLog)
        self.log = log

    def tearDown(self) -> None:
        if not self.member.stopped:
            self.log.error = None
            self.stop(self.member)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_requests_wait_for_certainty(self) -> None:
        """Reads and writes wait until the server has confirmed the owner of the log, and then succeed."""
        self.log.is_owned = False
        self.log.error = WALUnavailableError("no answer")
        read, put = self.station.read(), self.station.put(b"key")
        self.clock.advance(CONFIRM_S)
        self.assertEqual((read.done, put.done), (False, False))
        self.log.error = None
        self.clock.pump([CONFIRM_S, 0, 0])
        self.assertEqual((read.error, put.revision), (None, 2))

    def test_a_late_answer(self) -> None:
        """If the process was suspended after a write, the write is acknowledged only if nobody has taken over."""
        worker = self.station.wal_worker
        assert isinstance(worker, HeldWorker)
        worker.release()
        for error in (None, MustStopError("another process has it")):
            worker.held = True
            put = self.station.put(b"key")
            self.clock.advance(0)
            self.log.is_owned = False
            worker.step()
            self.assertFalse(put.done)
            self.log.error = error
            worker.release()
            self.clock.advance(0)
            self.assertTrue(put.done)
        self.assertIsInstance(put.error, StoppedError)
        self.assertEqual(self.failures, [error])

    def test_taken_over_during_a_stop(self) -> None:
        """The member also stops cleanly if it only learns then that another process has taken over the log."""
        self.station.put(b"key")
        self.clock.advance(0)
        self.log.error = MustStopError("another process has it")
        self.stop(self.member)
        self.assertEqual(self.failures, [])

    def test_an_unavailable_server(self) -> None:
        """A write is tried again until the server is back. Meanwhile the health check says what is wrong."""
        health = MemberHealth(self.member)
        self.log.error = WALUnavailableError("the log's database is unavailable: no route to host")
        put = self.station.put(b"key")
        self.clock.advance(0)
        reason = self.failureResultOf(health.linearizable_check(), RPCError).getErrorMessage()
        self.assertIn("the log's database is unavailable", reason)
        self.assertNotIn("host", reason)
        self.assertFalse(self.member.wal.writer.full)
        self.log.error = None
        self.clock.pump([CONFIRM_S, 0, 0])
        self.assertEqual(put.revision, 2)
        check = health.linearizable_check()
        self.clock.advance(0)
        self.successResultOf(check)

    def test_a_commit_that_hangs(self) -> None:
        """A server that gives no answer at all is reported like one that refuses, until it answers."""
        worker, writer = self.station.wal_worker, self.member.wal.writer
        assert isinstance(worker, HeldWorker)
        worker.held = True
        self.station.put(b"key")
        self.clock.pump([0, CONFIRM_S, NO_ANSWER_S - 1])
        self.assertFalse(writer.unavailable)
        self.clock.advance(1)
        self.assertTrue(writer.unavailable)
        worker.release()
        self.assertFalse(writer.unavailable)

    def test_an_outage_does_not_count_against_leases(self) -> None:
        """The server may refuse while its last answer is still recent, or give no answer at all."""
        leases, worker = self.member.requests.leases, self.station.wal_worker
        self.grant(7, 8)
        self.clock.advance(0)
        self.log.error = WALUnavailableError("connection refused")
        self.clock.pump([0.1] * 10)
        remaining_s = leases.remaining_s(7)
        self.assertTrue(self.log.is_owned)
        self.clock.pump([0.1] * 120)
        self.assertAlmostEqual(leases.remaining_s(7), remaining_s)
        self.log.error = None
        self.clock.pump([0.1] * 10)
        remaining_s = leases.remaining_s(7)
        worker.held, self.log.is_owned = True, False
        self.clock.pump([0.1] * 120)
        worker.release()
        self.assertAlmostEqual(leases.remaining_s(7), remaining_s)
        self.assertEqual(leases.renew(7), 8)

    def test_a_dead_lease_expires_although_outages_recur(self) -> None:
        """The server is away for three of every four seconds. Only the fourth counts."""
        self.grant(7, 8)
        self.grant(8, 8)
        self.clock.advance(0)
        exists = []
        for _ in range(10):
            self.log.error, self.log.is_owned = WALUnavailableError("connection refused"), False
            self.clock.pump([0.1] * 30)
            self.log.error = None
            self.clock.pump([0.1] * 10)
            self.assertEqual(self.member.requests.leases.renew(8), 8)
            exists.append(7 in self.member.state.applier.lessor)
        self.assertEqual((exists[:7], exists[-1]), ([True] * 7, False))

    def test_it_has_no_leader_meanwhile(self) -> None:
        """While the server does not answer, clients that require a leader switch to another process."""
        changes: list[bool] = []
        self.member.leader_changes.append(lambda: changes.append(self.member.has_usable_leader))
        self.log.error = WALUnavailableError("no answer")
        self.log.is_owned = False
        self.clock.pump([CONFIRM_S] * 4)
        self.assertEqual(changes, [False])
        self.log.error = None
        self.clock.pump([CONFIRM_S] * 4)
        self.assertEqual(changes, [False, True])


class FollowerTests(RaftDriverCase):
    """One of three members."""

    wal_type = ServedLog

    def test_no_message_is_answered(self) -> None:
        """Without certainty it answers no other member, and starts no election."""
        log = self.member.wal.writer.wal
        assert isinstance(log, ServedLog)
        self.hear(MessageType.HEARTBEAT)
        self.assertEqual(self.turn(), [MessageType.HEARTBEAT_RESPONSE])
        log.is_owned = False
        log.error = WALUnavailableError("no answer")
        self.hear(MessageType.HEARTBEAT)
        self.append(b"")
        self.assertEqual(self.turn(), [])
        self.clock.pump([0.1] * 50)
        self.assertEqual(self.peers.sent, [])
        log.error = None
        self.clock.pump([CONFIRM_S, 0])
        self.hear(MessageType.HEARTBEAT)
        self.assertIn(MessageType.HEARTBEAT_RESPONSE, self.turn())
