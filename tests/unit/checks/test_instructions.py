"""How ``python -m bench.instructions`` reads and judges counts; ``tests/long/tools/test_instructions.py`` runs it."""

from contextlib import redirect_stdout
from io import StringIO

from twisted.trial.unittest import SynchronousTestCase

from bench.instructions import CountError
from bench.instructions.__main__ import compare
from bench.instructions.driver import read_counts

_RECORDED = {"put": 1000, "range": 1000}


class CompareTests(SynchronousTestCase):
    def compare(self, **counted: int) -> int:
        with redirect_stdout(StringIO()) as output:
            status = compare(counted, _RECORDED)
        self.last_line = output.getvalue().splitlines()[-1]
        return status

    def test_small_changes_pass(self) -> None:
        """Less than 3 % more, and less than 5 % fewer."""
        self.assertEqual(self.compare(put=1029, range=951), 0)
        self.assertEqual(self.last_line, "PASSED (successes=2)")

    def test_a_slowdown_fails(self) -> None:
        """A slowdown of one operation fails the comparison, even if another operation got faster by more."""
        self.assertEqual(self.compare(put=1030, range=960), 1)
        self.assertEqual(self.last_line, "FAILED (failures=1, successes=1)")

    def test_an_outdated_figure_fails(self) -> None:
        """After a speed-up, the figure must be recorded again."""
        self.assertEqual(self.compare(put=1000, range=950), 1)

    def test_every_operation_is_compared(self) -> None:
        """An operation that was not recorded, or is no longer counted, is an error."""
        self.assertRaises(CountError, self.compare, put=1000)
        self.assertRaises(CountError, self.compare, put=1000, range=1000, watch=1000)


class ReadCountsTests(SynchronousTestCase):
    def test_lines_are_summed_by_function(self) -> None:
        """A function may appear under several files. The summary is not counted again."""
        text = "cmd: python\nevents: Ir\nfl=a.c\nfn=f\n1 10\n2 5\nfn=g\n0 7\nfl=a.h\nfn=f\n9 1\nsummary: 23\n"
        self.assertEqual(read_counts(text), {"f": 16, "g": 7})
