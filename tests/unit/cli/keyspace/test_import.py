"""``import``: what its preview shows is what happens."""

import re
import shlex
from collections.abc import AsyncIterator
from pathlib import Path

import click

from tests.support.clientside.clirunner import Result
from tests.support.commands.changes import ImportCase, Terminal
from twistedkv.cli.failures import ExitStatus
from twistedkv.cli.options import GlobalSettings, cluster_options
from twistedkv.errors import NoLeaderError
from twistedkv.keyspace.plans.executor import PlanExecutor, UncertainError


class EncodingTests(ImportCase):
    def test_file_in_gbk(self) -> None:
        """Nothing is imported until the encoding is named."""
        file = self.file("", "shop.properties")
        Path(file).write_bytes("a=1\ncity=杭州\n".encode("gbk"))
        refused = self.refusal("import", file, "--yes")
        self.assertEqual((refused.status, self.data()), (ExitStatus.INVALID_INPUT, {}))
        self.run_command("import", file, "--yes", "--encoding=GBK")
        self.assertEqual(self.data()["city"], ("杭州", 0))

    def test_not_a_text_encoding(self) -> None:
        for name in ("", "klingon", "hex", "rot13", "idna", "punycode", "undefined"):
            refused = self.refusal("import", self.file({"a": "1"}), "--yes", f"--encoding={name}")
            self.assertEqual((refused.status, self.data()), (ExitStatus.BAD_ARGUMENTS, {}))


class DifferenceTests(ImportCase):
    """The stored keys differ from the file."""

    def said(self, toml: str, *flags: str) -> str:
        return self.run_command("import", self.file(toml, "app.toml"), *flags).stderr

    def test_removed_item_is_named_and_can_be_pruned(self) -> None:
        """An item that the file no longer has is named with and without a preview.

        --prune deletes the item in a way that can be reverted.
        """
        self.put("app-eu/a", "1")
        self.said('admins = ["ann", "eve"]', "--to=app/", "--yes")
        before = self.data()
        for flag in ("--dry-run", "--yes"):
            self.assertRegex(self.said('admins = ["ann"]', "--to=app/", flag), "(?s)--prune.*app/admins/1")
        self.said('admins = ["ann"]', "--to=app/", "--prune", "--dry-run")
        self.assertEqual(self.data(), before)
        said = self.said('admins = ["ann"]', "--to=app/", "--prune", "--yes")
        self.assertEqual(set(self.data()), {"app-eu/a", "app/admins/0"})
        self.assertEqual(self.said('admins = ["ann"]', "--to=app/", "--yes"), "")
        self.tkv("revert", "--yes", *shlex.split(said.partition("tkv revert ")[2]))
        self.assertEqual(self.data(), before)

    def test_other_folders_below_the_prefix_are_not_offered_for_deletion(self) -> None:
        self.put("teams/bank/a", "1")
        self.assertNotIn("bank", self.said("[shop]\nx = 1\ny = 2", "--to=teams/", "--yes"))
        said = self.said("[shop]\nx = 1", "--to=teams/", "--yes")
        self.assertNotIn("bank", said)
        self.said("[shop]\nx = 1", *re.findall(r"--(?:from|to)=\S+|--prune", said), "--yes")
        self.assertEqual(set(self.data()), {"teams/bank/a", "teams/shop/x"})
        self.assertNotIn("bank", self.said("[shop]\nx = 1\n[web]\nx = 1", "--to=teams/", "--yes"))

    def test_without_a_prefix(self) -> None:
        """The import looks into the file's folders, and the options that it offers delete only that key."""
        self.put("other/a", "1")
        for old, new, left in (
            ("a = [1, 2]\nz = 1", "a = [1]\nz = 1", "a/1"),
            ("[[b]]\nx = 1\n[[b]]\nx = 2", "[[b]]\nx = 1", "b/1/x"),
            ("[other.c]\nx = 1\ny = 2", "[other.c]\nx = 1", "other/c/y"),
        ):
            self.said(old, "--yes")
            keys = set(self.data())
            said = self.said(new, "--yes")
            self.assertIn(left, said)
            self.said(new, *re.findall(r"--from=\S+|--prune", said), "--yes")
            self.assertEqual(set(self.data()), keys - {left})
        self.assertIn("a/0", self.said("a = []", "--yes"))

    def test_prune_is_refused(self) -> None:
        """--prune is refused unless the target is a folder, and the file has one of the folder's keys."""
        keys = {"app/a", "app-a", "/a", "सेवाa"}
        for key in keys:
            self.put(key, "1")
        for prefix in ("", "app", "app-", "/", "सेवा"):
            self.refusal("import", self.file({"a": "2"}), "--prune", "--yes", f"--to={prefix}")
        for content in ([], {"message": "Not Found"}, {"app/a": "1"}):
            self.refusal("import", self.file(content), "--prune", "--yes", "--to=app/")
        self.assertEqual(self.data(), dict.fromkeys(keys, ("1", 0)))

    def test_advice_for_a_renamed_prefix(self) -> None:
        self.said("[db]\nx = 1\ny = 2", "--from=db", "--to=cfg/db", "--yes")
        said = self.said("[db]\nx = 1", "--from=db", "--to=cfg/db", "--dry-run")
        self.said("[db]\nx = 1", *re.findall(r"--(?:from|to)=\S+|--prune", said), "--yes")
        self.assertEqual(set(self.data()), {"cfg/db/x"})

    def test_prune_leaves_live_leases(self) -> None:
        self.grant(7)
        self.put("app/lock", "", 7)
        result = self.run_command("import", self.file({"a": "1"}), "--to=app/", "--prune", "--yes")
        self.assertEqual((result.return_value, set(self.data())), (0, {"app/a", "app/lock"}))

    def test_two_values_for_a_key(self) -> None:
        """Names that differ in the file can make one key. That is refused, unless the values are equal."""
        for text, name in (
            ("db/host: a\ndb: {host: b}", "a.yaml"),
            ('{"db/host": "a"}\n{"db/host": "b"}', "a.json"),
            ('[{"key": "db/host", "value": "a"}, {"key": "db/host", "value": "b"}]', "a.json"),
        ):
            self.assertIn("db/host", str(self.refusal("import", self.file(text, name), "--yes")))
        self.assertEqual(self.data(), {})
        self.tkv("import", self.file("db/host: a\ndb: {host: a}", "a.yaml"), "--to=db/", "--yes")
        self.assertEqual(self.data(), {"db/db/host": ("a", 0)})

    def test_format(self) -> None:
        file = self.file('[db]\npassword = "a#b" ; new\n', "app.conf")
        self.assertEqual(self.refusal("import", file, "--yes").status, ExitStatus.INVALID_INPUT)
        self.tkv("import", file, "--format=ini", "--yes")
        self.assertEqual(self.data(), {"db/password": ("a#b", 0)})

    def test_missing_slash(self) -> None:
        file = self.file({"shop/a": "1", "shop-eu/a": "1"})
        self.assertIn("shop-eu/a", str(self.refusal("import", file, "--from=shop", "--to=b", "--yes")))
        self.assertIn('"b/"', self.refusal("import", file, "--to=b", "--yes").hint)
        self.assertEqual(self.data(), {})
        self.tkv("import", file, "--from=shop", "--to=b", "--yes", "--partial-name")
        self.assertEqual(set(self.data()), {"b/a", "b-eu/a"})
        self.assertEqual(self.run_command("import", file, "--from=shop/", "--to=b/", "--dry-run").stderr, "")

    def test_keys_that_begin_with_the_slash(self) -> None:
        self.tkv("import", self.file({"/config/a": "1"}), "--to=/old", "--yes")
        self.assertEqual(set(self.data()), {"/old/config/a"})


class ImportTests(ImportCase):
    def test_key_that_was_unchanged(self) -> None:
        """A key that the preview has counted as unchanged is not written, whatever happens to it."""
        self.put("host", "db1")
        user = Terminal(b"y\n", meanwhile=lambda: self.put("host", "db2"))
        self.run_command("import", self.file({"pool": "20", "host": "db1"}), stdin=user)
        self.assertEqual(self.data(), {"host": ("db2", 0), "pool": ("20", 0)})

    def test_somebody_else_is_faster(self) -> None:
        """If a key of the preview changes while the user is being asked, nothing is imported."""
        user = Terminal(b"y\n", meanwhile=lambda: self.put("b", "theirs"))
        self.assertIn("nothing was changed", str(self.refusal("import", self.file({"a": "1", "b": "2"}), stdin=user)))
        self.assertEqual(self.data(), {"b": ("theirs", 0)})

    def test_live_lease(self) -> None:
        """A key with a live lease is only changed on request, and keeps the lease."""
        self.grant(7)
        self.put("closed", "soon", 7)
        file = self.file({"closed": "noon"})
        self.assertEqual(self.run_command("import", file, "--dry-run").return_value, 0)
        result = self.run_command("import", file, "--yes")
        self.assertIn("--live-leases", result.stdout)
        self.assertEqual((result.return_value, self.data()), (1, {"closed": ("soon", 7)}))
        self.assertIn("keeps its lease", self.tkv("import", file, "--live-leases"))
        self.tkv("import", file, "--live-leases", "--yes")
        self.assertEqual(self.data(), {"closed": ("noon", 7)})

    def test_secrets_are_hidden_by_default(self) -> None:
        """Neither the old nor the new value of a secret is printed, unless that is asked for."""
        self.put("db/url", "postgres://app:hunter2@db/shop")
        file = self.file({"db/url": "none", "stripe_key": "hunter3", "theme": "dark"})
        for flags in ((), ("--show-all",)):
            shown = self.tkv("import", file, *flags)
            self.assertNotIn("hunter", shown)
            self.assertIn("dark", shown)
        self.assertRegex(self.tkv("import", file, "--show-secrets"), "(?s)hunter2.*hunter3")

    def test_broken_value(self) -> None:
        """A value that is no longer JSON gets a warning, also without a preview."""
        self.put("limits", '{"a": 1}')
        for flag in ("--dry-run", "--yes"):
            said = self.run_command("import", self.file({"limits": '{"a": 1'}), flag).stderr
            self.assertRegex(said, "Warning: limits: .*JSON")

    def test_long_preview(self) -> None:
        """A preview counts the changes that it does not show, and names the flag that shows them."""
        file = self.file({f"k{number:03}": "x" for number in range(130)})
        shown = self.tkv("import", file)
        self.assertRegex(shown, "(?s)k099  x\n… and 30 more.*--show-all.*2 transactions")
        self.assertEqual(self.tkv("import", file, "--show-all").count("+ k"), 130)

    def test_taking_back(self) -> None:
        """The command that is printed after an import restores the keys, whatever their names are."""
        self.put("my app/a", "old")
        before = self.data()
        for content in ({"my app/a": "1", "my app/b/c": "2"}, {"-x": "1"}, {"p": "1", "q": "2"}):
            said = self.run_command("import", self.file(content), "--yes").stderr
            self.assertNotEqual(self.data(), before)
            self.tkv("revert", "--yes", *shlex.split(said.partition("tkv revert ")[2]))
            self.assertEqual(self.data(), before)

    def undo(self, said: str) -> Result:
        return self.run_command("revert", "--yes", *shlex.split(said.partition("tkv revert ")[2]))

    def test_undo_keeps_the_changes_of_others(self) -> None:
        """The undo restores what an import has created, changed and pruned, and nothing in or outside its folder."""
        for flags, folder in (([], ""), (["--to=app/", "--prune"], "app/")):
            for name in ("changed", "pruned", "same"):
                self.put(folder + name, "old")
            expected = self.data()
            file = self.file({"changed": "1", "new": "1", "same": "old"})
            said = self.run_command("import", file, "--yes", *flags).stderr
            self.assertNotIn("other changes", said)
            for key in (f"{folder}same", f"{folder}other", "orders/1"):
                self.put(key, f"later {folder}")
                expected[key] = (f"later {folder}", 0)
            for _ in range(2):  # Repeating it does no harm.
                self.assertEqual(self.undo(said).return_value, 0)
                self.assertEqual(self.data(), expected)

    def test_undo_skips_keys_that_were_changed_again(self) -> None:
        for content in ({"a": "1"}, {"a": "1", "b": "1"}):
            said = self.run_command("import", self.file(content), "--yes").stderr
            self.put("a", "later")
            result = self.undo(said)
            self.assertEqual((result.return_value, "    a" in result.stderr.splitlines()), (1, True))
            self.assertEqual(self.data(), {"a": ("later", 0)})
            self.delete("a")

    def test_undo_of_a_revert_keeps_the_changes_of_others(self) -> None:
        revision = self.put("a", "1")
        self.put("a", "2")
        self.put("b", "2")
        said = self.run_command("revert", "--prefix", "", f"--to={revision}", "--yes").stderr
        self.put("c", "3")
        self.undo(said)
        self.assertEqual(self.data(), {"a": ("2", 0), "b": ("2", 0), "c": ("3", 0)})

    def test_undo_of_several_transactions(self) -> None:
        """If others have written between the transactions, a further line names the revisions that are affected."""
        file = self.file({f"k{number:03}": "x" for number in range(130)})
        said = self.run_command("import", file, "--yes").stderr
        self.assertEqual(len(said.splitlines()), 1)
        self.undo(said)
        self.assertEqual(self.data(), {})
        transactions, first = PlanExecutor.transactions, self.put("other", "")

        async def interleaved(executor: PlanExecutor) -> AsyncIterator[None]:
            async for _ in transactions(executor):
                self.put("other", str(executor.done))
                yield

        self.patch(PlanExecutor, "transactions", interleaved)
        note, _ = self.run_command("import", file, "--yes").stderr.splitlines()
        self.assertEqual(re.findall(r"\d+", note), [str(first), str(first + 3)])

    def test_invalid_until(self) -> None:
        self.put("a", "1")
        revision = self.put("a", "2")
        for flags in (["--until=2"], ["--until=0"], ["--until="], [f"--until={revision}", "--from-backup=x"]):
            self.assertEqual(self.refusal("revert", "a", f"--to={revision}", *flags).status, 128)

    def test_revert_command_names_the_same_cluster(self) -> None:
        """The printed command that reverts an import names the same cluster."""
        said = self.run_command("--endpoints=http://127.0.0.1:1", "import", self.file({"a": "1"}), "--yes").stderr
        self.assertIn("--endpoints=http://127.0.0.1:1", said)

    def test_options_for_taking_back(self) -> None:
        """A cluster that was found through DNS is named, too, and a password never is."""
        chosen = GlobalSettings(endpoints=("http://me:hunter2@a:1",), discovery_srv="example.com", user="me:hunter2")
        chosen.given |= {"endpoints", "discovery_srv", "user"}
        self.assertEqual(
            cluster_options(chosen), ["--endpoints=http://***@a:1", "--discovery-srv=example.com", "--user=me"]
        )

    def test_taking_back_without_an_answer(self) -> None:
        """The command is also printed if the only transaction may or may not have been applied."""
        said: list[str] = []
        self.patch(click, "echo", lambda text, err=False: said.append(text))

        async def uncertain(application: PlanExecutor) -> AsyncIterator[None]:
            for _ in ():
                yield
            raise UncertainError(0, 1, 1, NoLeaderError())

        self.patch(PlanExecutor, "transactions", uncertain)
        self.assertRaises(UncertainError, self.run_command, "import", self.file({"a": "1"}), "--yes")
        self.assertIn("tkv revert --to=1 a", said[-1])
        self.assertIn("other changes", said[-2])
