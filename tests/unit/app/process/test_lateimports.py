"""What a process does if one of its early imports fails."""

import signal
import sys

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.process import lateimports


class ImportAheadTests(SynchronousTestCase):
    def warnings_after(self, error: Exception) -> list[str]:
        """The warnings if the first of two imports raises ``error``. The second one must still happen."""
        tried, warnings = [], []

        def import_module(name: str) -> None:
            tried.append(name)
            if name == "first":
                raise error

        self.patch(lateimports, "LATE_IMPORTS", {".app.process.lateimports": "unneeded.part .second"})
        self.patch(lateimports, "import_module", import_module)
        lateimports.import_ahead("first", without=["unneeded"], warn=warnings.append)
        self.assertEqual(tried, ["first", "twistedkv.second"])
        return warnings

    def test_an_absent_extra_or_system_module_is_passed_over(self) -> None:
        for name in ("pymysql", "psycopg", "boto3", "fcntl"):
            self.assertEqual(self.warnings_after(ModuleNotFoundError(name=name)), [])

    def test_a_name_that_windows_lacks_is_passed_over_only_there(self) -> None:
        error = AttributeError(name="SIGQUIT", obj=signal)
        self.assertEqual(len(self.warnings_after(error)), 1)
        self.patch(sys, "platform", "win32")
        self.assertEqual(self.warnings_after(error), [])

    def test_any_other_failure_is_a_warning(self) -> None:
        for error in (
            ImportError("no pq wrapper available", name="psycopg"),
            ModuleNotFoundError("No module named 'psycopg.pq'", name="psycopg.pq"),
            ModuleNotFoundError("No module named 'rich'", name="rich"),
            SyntaxError("invalid syntax"),
        ):
            (warning,) = self.warnings_after(error)
            self.assertIn(f"cannot import first ({type(error).__name__}: {error})", warning)
