"""Input that etcdctl ignores, and that tkv refuses."""

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import TwistedkvProcess


class ExtraWordsTests(CommandCase):
    def test_extra_word_is_refused(self) -> None:
        """Nothing changes, and the error does not show the word."""
        (self.server,) = self.start(TwistedkvProcess)
        self.tkv("role", "add", "r")
        self.tkv("role", "grant-permission", "r", "read", "c", "d")
        before = self.tkv("role", "get", "r")
        for line in (
            *("put a b", "get a b", "lease list", "version", "defrag", "endpoint health", "watch -i"),
            *(
                "role grant-permission r read a b",
                "role grant-permission r read --prefix ",
                "role revoke-permission r c d",
            ),
        ):
            self.assertNotIn("hunter2", self.refusal(*line.split(" "), "hunter2", status=128))
        for line in ("put a b", "get a b"):
            self.assertNotIn("hunter2", self.refusal("txn", stdin=f"\nput c d\n{line} hunter2\n\n\n", status=128))
        self.assertEqual((self.tkv("get", "--prefix", ""), self.tkv("role", "get", "r")), ("", before))
