"""Reading and comparing the data of a past time or revision."""

import os
import time
from datetime import UTC, datetime

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.failures import CommandError
from twistedkv.cli.keyspace import diff, transfer
from twistedkv.cli.kv import keys

_NOON = int(datetime(2024, 12, 17, 12, tzinfo=UTC).timestamp())


class PastDataTests(MemoryCommandCase):
    """Revisions 2 to 5 are reached at 12:00:02, 12:00:03, …"""

    commands = (diff, keys, transfer)

    def setUp(self) -> None:
        super().setUp()
        self.patch(keys, "ask_first_server", lambda method, request: None)  # it has no reactor
        self.patch(os, "environ", {**os.environ, "TZ": "UTC"})
        time.tzset()
        self.addCleanup(time.tzset)
        self.put("/a/changed", "1\n2")
        self.put("/a/deleted", "x")
        self.put("/a/changed", "1\n3")
        self.delete("/a/deleted")
        self.put("/a/new", "y")
        self.times = {revision: _NOON + revision for revision in range(2, 7)}

    def refusal(self, *arguments: str) -> tuple[str, str, int]:
        """The error, hint and exit status of a command that must fail."""
        error = self.assertRaises(CommandError, self.run_command, *arguments)
        return str(error), error.hint, error.status

    def test_get_at_a_time(self) -> None:
        """get --at reads what the last revision of that second has."""
        self.know_times(self.times)
        for clock, expected in (("12:00:03", "1\n2"), ("12:00:04.5", "1\n3"), ("12:30", "1\n3")):
            self.assertEqual(self.tkv("get", "/a/changed", f"--at=2024-12-17 {clock}"), f"/a/changed\n{expected}\n")
        self.assertEqual(
            self.tkv("get", "--prefix", "/a/", "--keys-only", "--stream", "--at=1s"), "/a/changed\n\n/a/new\n\n"
        )

    def test_export_at_a_time(self) -> None:
        """export --at writes the keys of that time, and excludes --rev."""
        self.know_times(self.times)
        self.assertEqual(self.tkv("export", "--at=2024-12-17 12:00:03"), self.tkv("export", "--rev=3"))
        self.assertEqual(self.refusal("export", "--rev=2", "--at=1h")[2], 128)

    def test_put_with_ttl(self) -> None:
        """put --ttl takes seconds or a duration, and writes nothing if it is invalid or there is another lease."""
        for options in (
            ["--ttl=0"],
            ["--ttl=1.5s"],
            ["--ttl=x"],
            ["--ttl=5", "--lease=1"],
            ["--ttl=5", "--ignore-lease"],
        ):
            self.assertEqual(self.refusal("put", "t", "1", *options)[2], 128)
        self.assertEqual(self.tkv("get", "t"), "")
        for ttl in "90", "1m30s":
            self.tkv("put", "t", "1", f"--ttl={ttl}")
            self.assertRegex(self.tkv("get", "t", "-w", "fields"), r'"Lease" : [1-9]')

    def test_get_refuses(self) -> None:
        """get refuses --at together with --rev, and times that are invalid."""
        self.assertIn("`--rev` and `--at` cannot be set", self.refusal("get", "a", "--rev=2", "--at=1h")[0])
        text, _, status = self.refusal("get", "a", "--at=5")
        self.assertEqual((text[:19], status), ("'5' is not a time s", 128))
        self.assertIn("for a revision, use --rev", text)

    def test_server_without_times(self) -> None:
        """If the server does not record times, the error suggests a revision."""
        text = self.refusal("get", "a", "--at=1h")[0]
        self.assertIn("use a revision instead of a time", text)
        self.assertEqual(self.refusal("diff", "/a/", "--from=1h")[::2], (text, 2))
        self.assertEqual(self.tkv("diff", "/a/", "--from=5", "--names-only"), "+ new\n")

    def test_earlier_than_the_times(self) -> None:
        """If the history is older than the times of its revisions, the hint is to use a revision."""
        self.know_times({4: _NOON})
        text, hint, _ = self.refusal("get", "/a/new", "--at=2024-12-17 11:00")
        self.assertEqual(text, "the server does not know its revision at 2024-12-17 11:00:00")
        self.assertIn("use a revision instead, from 1 on: `history KEY` lists them", hint)

    def test_compacted(self) -> None:
        """The hint tells the oldest revision that is left, and its time if the server knows it."""
        self.compact(4)
        expected = ("etcdserver: mvcc: required revision has been compacted", "the oldest revision that is left is 4")
        self.assertEqual(self.refusal("get", "/a/new", "--rev=3")[:2], expected)
        self.assertEqual(self.refusal("diff", "/a/", "--from=3"), (*expected, 2))
        self.know_times(self.times, oldest=4)
        hint = f"{expected[1]}, from 2024-12-17 12:00:04"
        self.assertEqual(self.refusal("get", "/a/new", "--rev=3")[1], hint)
        text = "no data is left from 2024-12-17 12:00:03"
        self.assertEqual(self.refusal("get", "/a/new", "--at=2024-12-17T12:00:03")[:2], (text, hint))

    def test_differences_between_times(self) -> None:
        """diff --from --to shows which keys were added, changed and deleted."""
        self.know_times(self.times)
        expected = "~ changed\n      1\n    - 2\n    + 3\n- deleted  x\n+ new  y\n"
        result = self.run_command("diff", "/a/", "--from=2024-12-17 12:00:03")
        self.assertEqual((result.stdout, result.return_value), (expected, 1))
        self.assertEqual(self.tkv("diff", "/a/new", "--from=3"), "+ /a/new  y\n")
        result = self.run_command("diff", "/a/", "--from=5", "--to=2024-12-17 12:00:05")
        self.assertEqual((result.stdout, result.return_value), ("", 0))
        self.assertEqual(
            self.tkv_json("diff", "/a/", "--from=3", "--to=5"),
            [{"key": "changed", "left": "1\\n2", "right": "1\\n3"}, {"key": "deleted", "left": "x"}],
        )
        self.assertEqual(self.tkv("diff", "/b/", "-w", "json"), "[]\n")

    def test_old_names_of_options(self) -> None:
        """--rev and --to-rev mean the same as --from and --to."""
        for options in (("--from=3", "--to=4"), ("--rev=3", "--to-rev=4")):
            self.assertEqual(self.tkv("diff", "/a/", "--names-only", *options), "~ changed\n")

    def test_nonsense(self) -> None:
        """diff refuses what is neither a time nor a revision, with the status of a failed comparison."""
        text, _, status = self.refusal("diff", "/a/", "--from=soon")
        self.assertTrue(text.endswith(", or a revision"), text)
        self.assertEqual(status, 2)
