"""Arguments that tkv ignores, as etcdctl does."""

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import TwistedkvProcess


class ExtraWordsTests(CommandCase):
    def test_warning(self) -> None:
        """An extra word changes no result, and gets one warning that does not show it."""
        (self.server,) = self.start(TwistedkvProcess)
        self.tkv("role", "add", "r")
        lines = ("put a b {}", "get a b {}", "role grant-permission r read a b {}", "lease list {}", "version {}")
        for line, stdin in (*((line, "") for line in lines), ("txn", "\nput a b {}\n\n\n")):
            plain, extra = (
                self.run_command(*line.format(word).split(), stdin=stdin.format(word)) for word in ("", "hunter2")
            )
            self.assertEqual((extra.stdout, plain.stderr, extra.stderr.count("\n")), (plain.stdout, "", 1), line)
            self.assertNotIn("hunter2", extra.stderr)
        self.assertEqual(self.tkv("get", "a"), "a\nb\n")
