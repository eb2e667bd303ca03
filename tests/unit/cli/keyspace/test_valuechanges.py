"""How ``diff``, ``history`` and ``edit`` print the difference between two values."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.keyspace.diff import value_changes


class ValueChangesTests(SynchronousTestCase):
    def test_ordinary(self) -> None:
        """The commands print whole values, with one line of context and no notes."""
        self.assertEqual(list(value_changes(b"a\n\nb\nc\nd\ne", b"x\n\nb\nc\nd")), ["- a", "+ x", "", "  d", "- e"])
        self.assertEqual(len(list(value_changes(b"", b"line\n" * 500))), 500)

    def test_trailing_space(self) -> None:
        """A space at the end of a line can be seen."""
        self.assertEqual(list(value_changes(b"a", b"a ")), ["- a", r"+ a\x20"])
