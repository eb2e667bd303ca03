"""The only case in which a simulated cluster need not recover."""

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.checks.recovery import blocks_election
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import Entry, EntryType


def log_of(last_index: int, first: EntryType = EntryType.CONF_CHANGE) -> RaftLog:
    """A log that begins with entry 4, which has this type."""
    return RaftLog([Entry(1, 4, b"", first), *(Entry(1, index, b"") for index in range(5, last_index + 1))], 3, 1)


class BlockedElectionTests(SynchronousTestCase):
    def test_blocked(self) -> None:
        """The sound voter needs a vote of a healing member that is ahead, and that has a membership change."""
        self.assertTrue(blocks_election([log_of(5)], [log_of(6)]))
        self.assertTrue(blocks_election([log_of(5)], [log_of(6), log_of(7)]))

    def test_enough_votes(self) -> None:
        self.assertFalse(blocks_election([log_of(6)], [log_of(6)]))
        self.assertFalse(blocks_election([log_of(5), log_of(4)], [log_of(6)]))
        self.assertFalse(blocks_election([log_of(5)], [log_of(5), log_of(6)]))

    def test_entries_can_be_passed_on(self) -> None:
        self.assertFalse(blocks_election([log_of(5)], [log_of(6, EntryType.NORMAL)]))

    def test_no_sound_voter(self) -> None:
        self.assertFalse(blocks_election([], [log_of(6)]))
