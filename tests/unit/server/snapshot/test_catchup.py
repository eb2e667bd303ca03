"""A follower that catches up while clients keep writing needs only one snapshot."""

from tests.support.members.station import HeldWorker
from tests.support.members.wires import WiredCase
from tests.support.selection import slow
from twistedkv.server.persistence import walcompaction
from twistedkv.server.snapshot import catchup
from twistedkv.server.snapshot.catchup import CHECK_S, SETTLED_S

CATCH_UP = 5


class CatchUpTests(WiredCase):
    """A follower has received a snapshot, and its database has yet to install it."""

    def setUp(self) -> None:
        super().setUp()
        self.cluster(snapshot_catchup_entries=str(CATCH_UP))
        self.first = self.leader()
        self.late, self.other = self.followers()
        self.log = self.first.member.wal.node.log
        self.wires.isolate(self.late.member_id)
        self.write_for(1)
        assert isinstance(self.late.worker, HeldWorker)
        self.database = self.late.worker
        self.database.held = True
        self.wires.heal()
        self.step(self.database, lambda: self.late.member.installer.busy)

    def write_for(self, seconds: float, steps: int = 1) -> None:
        """Let time pass in steps. Each has more writes than the log keeps for followers."""
        for _ in range(steps):
            self.done(*(self.first.put(b"k") for _ in range(3 * CATCH_UP)))
            self.run_for(seconds / steps)

    def keeps_log(self) -> bool:
        """Whether the leader keeps more entries than usual, if the follower misses some."""
        self.wires.isolate(self.late.member_id)
        self.write_for(0, steps=2)
        return self.log.last_index - self.log.compacted > 2 * CATCH_UP

    def assert_caught_up(self, snapshots: int) -> None:
        self.wires.heal()
        self.database.release()
        self.assert_equal_states()
        self.assertEqual(self.wires.snapshots, [(self.late.member_id, True)] * snapshots)

    @slow
    def test_slow_installation(self) -> None:
        """The entries after the snapshot are still there if its installation takes minutes."""
        self.write_for(120, steps=12)
        self.assert_caught_up(snapshots=1)

    def test_interruption_after_the_installation_needs_no_snapshot(self) -> None:
        """The entries after a snapshot are kept if the follower falls behind again soon after it has installed it."""
        self.assert_caught_up(snapshots=1)
        self.wires.isolate(self.late.member_id)
        self.write_for(2 * SETTLED_S, steps=6)
        self.assert_caught_up(snapshots=1)

    def test_acknowledged_entries_are_dropped(self) -> None:
        """The leader keeps only what the follower still lacks."""
        self.write_for(2, steps=2)
        self.assert_caught_up(snapshots=1)
        reached = self.log.last_index
        self.assertTrue(self.keeps_log())
        self.assertEqual(self.log.compacted, reached)

    def test_caught_up(self) -> None:
        """A follower that has kept up for a while is treated like any other."""
        self.assert_caught_up(snapshots=1)
        self.write_for(SETTLED_S + 2, steps=4)
        self.assertFalse(self.keeps_log())

    def test_follower_that_hangs(self) -> None:
        """The log is not kept for ever for a follower that makes no progress. It gets a new snapshot."""
        self.patch(catchup, "STALLED_S", 60.0)
        self.write_for(50)
        self.assertTrue(self.keeps_log())
        self.run_for(12)
        self.assertFalse(self.keeps_log())
        self.assert_caught_up(snapshots=2)

    def test_follower_that_is_too_far_behind(self) -> None:
        """The log is not kept beyond its limit in bytes, and not again for the same snapshot."""
        self.patch(walcompaction, "HELD_BYTES", self.log.size_bytes)
        self.first.member.wal.compactor.database_bytes = lambda: 0
        self.assertFalse(self.keeps_log())
        self.patch(walcompaction, "HELD_BYTES", 1 << 30)
        self.run_for(2)
        self.assertFalse(self.keeps_log())
        self.assert_caught_up(snapshots=2)

    def test_former_leader(self) -> None:
        """A member that no longer leads keeps nothing for the follower."""
        self.wires.isolate(self.late.member_id)
        self.first.member.wal.node.transfer_leader(self.other.member_id)
        self.until(lambda: self.other.member.is_leader)
        self.run_for(2)
        self.assertFalse(self.keeps_log())


class OverwrittenLogTests(WiredCase):
    def test_acknowledged_entries_that_were_never_committed(self) -> None:
        """A former leader goes on if its successor replaces entries that only the follower had acknowledged."""
        self.cluster(5, snapshot_catchup_entries=str(CATCH_UP))
        first = self.leader()
        late, *others = self.followers()
        self.wires.isolate(late.member_id)
        self.done(*(first.put(b"k") for _ in range(3 * CATCH_UP)))
        self.done(first.put(b"k"))
        self.wires.heal()
        self.until(lambda: self.wires.snapshots)
        self.run_for(CHECK_S - 0.1)

        for other in others:
            for cut_off in (first, late):
                self.wires.cut[frozenset((cut_off.member_id, other.member_id))] = self.clock.seconds()
        for _ in range(10 * CATCH_UP):
            first.put(b"lost")
        self.run_for(0.2)  # the leader notes how far the follower has come
        successor = others[0]
        successor.member.wal.node.campaign(transfer=True)
        self.until(lambda: successor.member.is_leader)
        self.done(*(successor.put(b"k") for _ in range(CATCH_UP - 2)))
        first.member.wal.compactor.catch_up_entries = 1  # so that it trims its log after the next batch
        self.wires.heal()
        self.run_for(0.5)
        self.assertEqual(first.failures, [])
        self.assert_equal_states()
