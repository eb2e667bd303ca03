"""A follower that is far behind needs no snapshot while it makes progress. Otherwise it holds no entries."""

from tests.support.members.wires import WiredCase
from twistedkv.raft import state
from twistedkv.server.persistence import followers, walcompaction

VALUE = bytes(2000)
KEPT_BYTES = 20_000  # The log always keeps this much, and is trimmed when it has twice as much.
BURST = 100


class LaggingTests(WiredCase):
    def setUp(self) -> None:
        super().setUp()
        self.patch(walcompaction, "CATCH_UP_BYTES", KEPT_BYTES)
        self.patch(state, "MAX_BACKLOG_BYTES", KEPT_BYTES)
        self.cluster()
        self.first, self.follower = self.leader(), self.followers()[0]
        self.log = self.first.member.wal.node.log
        self.disk = self.follower.slow_disk()
        self.follower.member.wal.writer.average_sync_s = 0.005
        self.addCleanup(self.disk.release)

    def burst(self) -> None:
        """Write at the leader, which does not wait for the follower."""
        for _ in range(BURST):
            answer = self.first.put(b"k", VALUE)
            self.until(lambda: answer.done, limit_s=0.02)  # noqa: B023

    def snapshots_until_equal(self) -> int:
        self.disk.release()
        self.wires.heal()
        self.run_for(5)
        self.assert_equal_states()
        return len(self.wires.snapshots)

    def assert_nothing_held(self) -> None:
        self.assertLess(self.log.size_bytes, 3 * KEPT_BYTES)

    def test_a_slow_follower_needs_no_snapshot(self) -> None:
        """It is behind for longer than ``PROGRESS_S``. The entries are freed without a further write."""
        for _ in range(3 * int(followers.PROGRESS_S)):
            self.burst()
            self.run_for(0.3)
            self.disk.step()
        self.burst()
        self.assertGreater(self.log.size_bytes, 3 * KEPT_BYTES)
        self.assertEqual(self.snapshots_until_equal(), 0)
        self.assert_nothing_held()

    def test_a_stuck_follower_holds_nothing(self) -> None:
        self.burst()
        self.run_for(followers.PROGRESS_S + 2 * followers.CHECK_S)
        self.assert_nothing_held()
        self.assertEqual(self.snapshots_until_equal(), 1)

    def test_a_disconnected_follower_holds_nothing(self) -> None:
        self.wires.isolate(self.follower.member_id)
        self.burst()
        self.assert_nothing_held()
        self.assertEqual(self.snapshots_until_equal(), 1)

    def test_the_entries_are_limited(self) -> None:
        self.patch(walcompaction, "HELD_BYTES", 2 * KEPT_BYTES)
        self.first.member.wal.compactor.database_bytes = lambda: 0
        self.burst()
        self.assert_nothing_held()
        self.assertEqual(self.snapshots_until_equal(), 1)
