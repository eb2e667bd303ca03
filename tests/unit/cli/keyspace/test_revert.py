"""``revert``: restores past values in one transaction."""

from pathlib import Path

from tests.support.commands.changes import ChangeCase, Terminal
from tests.support.storage.etcdfiles import buckets, saved
from twistedkv.cli.keyspace import history
from twistedkv.errors import KVError
from twistedkv.keyspace.plans import units
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest


class RevertTests(ChangeCase):
    commands = (history,)

    def test_prefix(self) -> None:
        """All keys with a prefix get their former values in one revision. Newer ones are deleted."""
        self.put("/a/changed", "old")
        self.put("/a/deleted", "x")
        past = self.put("/a/same", "s")
        self.put("/a/changed", "new")
        self.put("/a/new", "n")
        self.put("/b", "b")
        self.delete("/a/deleted")
        expected = "~ /a/changed\n    - new\n    + old\n+ /a/deleted  x\n- /a/new  n\n"
        before = self.data()
        shown = self.tkv("revert", "--prefix", "/a/", f"--to={past}")
        self.assertEqual(
            shown,
            f"{expected}3 keys would change to revision {past}.\nNothing was changed. Add --yes to revert the keys.\n",
        )
        self.assertEqual(self.data(), before)
        self.assertEqual(
            self.tkv("revert", "--prefix", "/a/", f"--to={past}", "--yes"), "Reverted 3 keys as revision 9.\n"
        )
        values = {"/a/changed": ("old", 0), "/a/deleted": ("x", 0), "/a/same": ("s", 0), "/b": ("b", 0)}
        self.assertEqual(self.data(), values)
        self.assertEqual(self.tkv("revert", "--prefix", "/a/", f"--to={past}"), "Nothing to revert.\n")

    def test_dry_run_changes_nothing(self) -> None:
        """--dry-run shows the changes, succeeds, and changes nothing, even with --yes."""
        past = self.put("k", "old")
        self.put("k", "new")
        for flags in ((), ("--yes",)):
            result = self.run_command("revert", "k", f"--to={past}", "--dry-run", *flags, stdin=Terminal(b"y\n"))
            self.assertIn("+ old", result.stdout)
            self.assertEqual((result.return_value, self.data()), (0, {"k": ("new", 0)}))

    def test_single_key(self) -> None:
        """Without --prefix, other keys that start with KEY are kept."""
        past = self.put("k", "old")
        self.put("k", "new")
        self.put("k2", "x")
        self.know_times({past: 1_000_000_000, past + 1: 1_000_000_001})
        self.assertIn("Reverted 1 key ", self.tkv("revert", "k", "--to=2001-09-09T01:46:40Z", "--yes"))
        self.assertEqual(self.data(), {"k": ("old", 0), "k2": ("x", 0)})

    def test_prefix_without_the_option(self) -> None:
        """If KEY is only the beginning of keys, the answer names the option."""
        past = self.put("/a/k", "old")
        self.put("/a/k", "new")
        self.assertIn("add --prefix", self.tkv("revert", "/a/", f"--to={past}"))
        self.assertEqual(self.tkv("revert", "/a/k", "--to=0"), "Nothing to revert.\n")

    def test_somebody_else_is_faster(self) -> None:
        """If a key changes while the user is being asked, nothing is reverted."""
        self.put("a", "1")
        past = self.put("b", "1")
        self.put("a", "2")
        self.put("b", "2")
        user = Terminal(b"y\n", meanwhile=lambda: self.put("b", "3"))
        error = self.refusal("revert", "--prefix", "", f"--to={past}", stdin=user)
        self.assertIn("b has changed", str(error))
        self.assertEqual(self.data(), {"a": ("2", 0), "b": ("3", 0)})

    def test_question(self) -> None:
        """A user at a terminal is asked, and nothing changes without a yes."""
        past = self.put("a", "1")
        self.put("a", "2")
        refused = self.run_command("revert", "a", f"--to={past}", stdin=Terminal(b"\n")).stdout
        self.assertTrue(refused.endswith("Nothing was changed.\n"), refused)
        self.assertEqual(self.data(), {"a": ("2", 0)})
        said = self.run_command("revert", "a", f"--to={past}", stdin=Terminal(b"y\n")).stdout
        self.assertIn("Revert the keys? [y/N]: y\nReverted 1 key as revision 4.\n", said)

    def test_ended_leases(self) -> None:
        """A deleted key whose lease has ended is only restored on request, as a permanent key."""
        self.grant(8)
        past = self.put("service", "old", 8)
        self.revoke(8)
        result = self.run_command("revert", "--prefix", "", f"--to={past}", "--yes")
        self.assertIn("Skipped 1 key whose lease has ended", result.stderr)
        self.assertEqual((result.return_value, self.data()), (1, {}))
        self.assertIn("never expire", self.tkv("revert", "service", f"--to={past}", "--with-leases"))
        self.tkv("revert", "service", f"--to={past}", "--yes", "--with-leases")
        self.assertEqual(self.data(), {"service": ("old", 0)})

    def test_live_leases(self) -> None:
        """Keys of live leases are named and left alone, unless --live-leases is given. They keep their lease."""
        self.grant(7)
        past = self.put("instance", "old", 7)
        self.put("instance", "new", 7)
        self.put("lock", "", 7)
        before = self.data()
        command = ("revert", "--prefix", "", f"--to={past}", "--yes")
        for flags in ((), ("--with-leases",)):
            result = self.run_command(*command, *flags)
            self.assertRegex(result.stderr, "--live-leases.*\n    instance\n    lock\n")
            self.assertEqual((result.return_value, self.data()), (1, before))
        result = self.run_command(*command, "--without-leases")
        self.assertEqual((result.return_value, result.stderr, self.data()), (0, "", before))
        self.assertEqual(self.run_command(*command, "--live-leases").return_value, 0)
        self.assertEqual(self.data(), {"instance": ("old", 7)})

    def test_lease_ends_meanwhile(self) -> None:
        """If a lease ends while the user is being asked, nothing is reverted."""
        self.grant(7)
        self.put("a", "1")
        past = self.put("k", "old", 7)
        self.put("a", "2")
        self.delete("k")
        user = Terminal(b"y\n", meanwhile=lambda: self.revoke(7))
        error = self.refusal("revert", "--prefix", "", f"--to={past}", "--live-leases", stdin=user)
        self.assertIn("the lease of k has ended", str(error))
        self.assertEqual(self.data(), {"a": ("2", 0)})

    def test_after_a_compaction(self) -> None:
        """The error names the oldest revision to which the keys can be reverted, and the backups."""
        past = self.put("a", "1")
        oldest = self.put("a", "2")
        self.put("a", "3")
        self.compact(oldest)
        self.know_times({past: 1_000_000_000, oldest: 1_000_000_100}, oldest)
        for arguments in ((f"--to={past}",), (f"--to={past}", "--prefix"), ("--to=2001-09-09T01:46:41Z",)):
            self.assertRegex(self.refusal("revert", "a", *arguments).hint, f"--to={oldest} .*--from-backup")
        self.know_times({}, oldest)
        self.assertIn("--from-backup", self.refusal("revert", "a", "--to=2001-09-09T01:46:41Z").hint)

    def test_version_that_a_compaction_has_kept(self) -> None:
        """A key is reverted to each revision that its history lists, also to one before the compaction."""
        lost = self.put("a/k", "lost")
        self.put("a/k", "kept")
        self.put("a/other", "1")
        self.compact(self.put("a/other", "2"))
        bad = self.put("a/k", "bad")
        kept = self.tkv_json("history", "a/k")[0]["revision"]
        before = self.data()
        for arguments in (
            ("a/k", f"--to={lost}"),
            ("a/other", f"--to={kept}"),
            ("a/missing", f"--to={kept}"),
            ("--prefix", "a/", f"--to={kept}"),
            ("--prefix", "a/k", f"--to={kept}"),
        ):
            self.assertIn("--from-backup", self.refusal("revert", *arguments, "--yes").hint)
        self.tkv("revert", "a/k", f"--to={kept}", f"--until={kept + 1}", "--yes")
        self.assertEqual(self.data(), before)
        self.assertIn("+ kept", self.tkv("revert", "a/k", f"--to={kept}", f"--until={bad}"))
        self.tkv("revert", "a/k", f"--to={kept}", "--yes")
        self.assertEqual(self.data(), {"a/k": ("kept", 0), "a/other": ("2", 0)})

    def test_snapshot_of_etcd_is_read_by_revision(self) -> None:
        """A snapshot of etcd has revisions, but no times.

        However large the plan is, its values are not written to a file.
        """
        file = Path(self.mktemp())
        file.write_bytes(saved(buckets()))
        self.put("created since", "x")
        command = ("revert", "--prefix", "", f"--from-backup={file}", "--yes", "--with-leases")
        self.assertIn("revision", self.refusal(*command, "--to=1 hour ago").hint)
        self.assertIn("--series", str(self.refusal(*command, "--to=0", "--series=a")))
        self.assertEqual(self.data(), {"created since": ("x", 0)})
        self.patch(units, "SPILL_BYTES", 1)
        self.patch(units, "TemporaryFile", self.fail)
        self.assertIn("revision 7", self.tkv(*command, "--to=0", "--dry-run"))  # the latest
        self.tkv(*command, "--to=5")
        self.assertEqual(self.data(), {"a": ("2", 0), "b": ("", 0)})

    def test_many_keys(self) -> None:
        """More keys than the server changes at once take several transactions, which the user is told first."""
        for number in range(129):
            self.put(f"{number:03}", "x")
        self.assertIn("2 transactions", self.tkv("revert", "--prefix", "", "--to=1"))
        self.assertNotIn("transactions", self.tkv("revert", "--prefix", "", "--to=2"))
        self.assertEqual(len(self.data()), 129)
        self.assertIn("revision 132", self.tkv("revert", "--prefix", "", "--to=1", "--yes"))
        self.assertEqual(self.data(), {})

    def test_conflict_in_a_later_transaction(self) -> None:
        """The keys of the transaction that fails stay as they are, and the error says how many were changed."""
        for number in range(130):
            self.put(f"{number:03}", "x")
        user = Terminal(b"y\n", meanwhile=lambda: self.put("129", "theirs"))
        self.assertIn("128 of 130", str(self.refusal("revert", "--prefix", "", "--to=1", stdin=user)))
        self.assertEqual(self.data(), {"128": ("x", 0), "129": ("theirs", 0)})

    def test_much_data(self) -> None:
        """Values that do not fit into one request take several."""
        for number in range(3):
            past = self.put(str(number), "x" * 900_000)
        for number in range(3):
            self.put(str(number), "y")
        self.assertIn("3 transactions", self.tkv("revert", "--prefix", "", f"--to={past}", "--yes"))
        self.assertEqual([len(value) for value, _ in self.data().values()], [900_000] * 3)

    def test_unusable_arguments(self) -> None:
        """An empty key without --prefix, and a revision that is not reached yet, are refused by the server."""
        self.put("a", "1")
        for arguments, text in ((("", "--to=1"), "key is not provided"), (("a", "--to=99"), "future revision")):
            with self.assertRaisesRegex(KVError, text):
                self.run_command("revert", *arguments)
        self.assertEqual(self.data(), {"a": ("1", 0)})

    def test_quota(self) -> None:
        """A revert that a quota stops says how far it has got and what to do, and continues under a higher limit."""
        for number in range(130):
            past = self.put(f"a/{number:03}", "x")
        for number in range(130):
            self.delete(f"a/{number:03}")
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(prefix=b"a/", keys=129)))
        revert = ("revert", "--prefix", "a/", f"--to={past}", "--yes")
        error = self.refusal(*revert)
        self.assertRegex(str(error), "128 keys.*129 keys")
        self.assertIn("tkv quota set", error.hint)
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(prefix=b"a/", keys=130)))
        self.tkv(*revert)
        self.assertEqual(len(self.data()), 130)
