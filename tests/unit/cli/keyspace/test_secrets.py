"""``diff``, ``history`` and ``revert`` show values that look like secrets only with ``--show-secrets``."""

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli import session
from twistedkv.cli.keyspace import diff, history
from twistedkv.client import methods
from twistedkv.pb.rpc_pb2 import RangeRequest

URL = "postgres://app:hunter3@db"


class SecretTests(MemoryCommandCase):
    commands = (diff, history, session)

    def assert_hidden(self, *command: str) -> str:
        """Check that only --show-secrets shows a secret, and return the output without that option."""
        self.assertIn("hunter", self.tkv(*command, "--show-secrets"))
        output = self.run_command(*command).output
        self.assertNotIn("hunter", output)
        return output

    def test_diff(self) -> None:
        """Secrets are compared, and are reported like other differences."""
        for key, value in (("pw", "hunter1"), ("gone/pw", "hunter1"), ("same/pw", "hunter1"), ("url", "none")):
            self.put(f"a/{key}", value)
        for key, value in (("pw", "hunter2"), ("host", "db"), ("same/pw", "hunter1"), ("url", URL)):
            self.put(f"b/{key}", value)
        lines = self.assert_hidden("diff", "a/", "b/").splitlines()
        self.assertEqual([line for line in lines if line[0] != " "], ["- gone/pw", "+ host  db", "~ pw", "~ url"])
        self.assertEqual(self.tkv("diff", "a/", "b/", "--names-only"), "- gone/pw\n+ host\n~ pw\n~ url\n")
        self.assert_hidden("diff", "a/", "b/", "-w", "json")
        self.assertEqual(
            self.tkv_json("diff", "a/", "b/"),
            [
                {"key": "gone/pw", "left": None},
                {"key": "host", "right": "db"},
                {"key": "pw", "left": None, "right": None},
                {"key": "url", "left": None, "right": None},
            ],
        )

    def test_diff_with_secret_prefix(self) -> None:
        """The prefix of either side counts, although it is not printed."""
        self.put("secrets/db", "hunter1")
        self.put("copy/db", "hunter2")
        for prefixes in (("secrets/", "copy/"), ("copy/", "secrets/")):
            for form in ("simple", "json"):
                self.assert_hidden("diff", *prefixes, "-w", form)

    def test_history(self) -> None:
        self.put("db/pw", "hunter1")
        self.put("db/pw", "hunter2")
        self.delete("db/pw")
        for options in ((), ("--full",), ("--diff",), ("-w", "json"), ("-w", "table"), ("-w", "table", "--diff")):
            self.assert_hidden("history", "db/pw", *options)
        self.assertEqual([each.get("value", "") for each in self.tkv_json("history", "db/pw")], [None, None, ""])

    def test_history_of_replaced_secret(self) -> None:
        """A change hides the secret that it removes. Other revisions stay visible."""
        for value in (URL, "first", "second"):
            self.put("url", value)
        self.assertIn("+ second", self.assert_hidden("history", "url", "--diff"))
        self.assertEqual([each["value"] for each in self.tkv_json("history", "url")], [None, "first", "second"])

    def test_revert(self) -> None:
        """The preview hides the secret, and the real value is written."""
        past = self.put("db/pw", "hunter1")
        self.put("db/pw", "hunter2")
        self.assertIn("~ db/pw\n", self.assert_hidden("revert", "db/pw", f"--to={past}", "--dry-run"))
        self.tkv("revert", "db/pw", f"--to={past}", "--yes")
        self.assertEqual(self.call(methods.RANGE, RangeRequest(key=b"db/pw")).kvs[0].value, b"hunter1")
