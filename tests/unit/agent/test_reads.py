"""Reading keys at one revision, and waiting for their changes."""

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.agent.reads import MAX_SETTLE_S, TrackedReads


class ReadingTests(MemoryCommandCase):
    def setUp(self) -> None:
        super().setUp()
        self.reads = TrackedReads(self.channel())
        self.put("b", "old")
        self.run_now(self.reads.read(b"a/", True))

    def test_one_revision(self) -> None:
        """A later read does not see a change since the first one, but the change is not missed."""
        self.put("b", "new")
        self.assertEqual(self.run_now(self.reads.read(b"b", False)), {b"b": b"old"})
        changed = self.begin(self.reads.until_changed(1))
        self.cluster.advance(1.2)
        self.successResultOf(changed)

    def test_wait_for_changes_to_settle_is_limited(self) -> None:
        """Neither other keys nor an outage count as a change. Changes that never pause end the wait after a while."""
        changed = self.begin(self.reads.until_changed(1))
        self.put("b", "new")
        self.cluster.stop(1)
        self.cluster.advance(20)
        self.cluster.down.clear()
        self.cluster.advance(5)
        for _ in range(int(2 * MAX_SETTLE_S)):
            self.assertNoResult(changed)
            self.put("a/1", "x")
            self.cluster.advance(0.54)
        self.successResultOf(changed)

    def test_compaction(self) -> None:
        """Changes that were compacted count."""
        self.put("a/1", "x")
        self.compact(self.put("b", "new"))
        changed = self.begin(self.reads.until_changed(1))
        self.cluster.advance(2)
        self.successResultOf(changed)
