"""``import`` in a deployment: review with the permission to read, and then apply exactly that."""

import json
import os
import re
from collections.abc import AsyncIterator

from tests.support.commands.changes import ImportCase, Terminal
from twistedkv.agent import supervisor
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.plans.executor import PlanExecutor
from twistedkv.pb.auth_pb2 import Permission


class DeployCase(ImportCase):
    def setUp(self) -> None:
        super().setUp()
        for name in ("same", "changed", "pruned"):
            self.revision = self.put(f"app/{name}", "old")
        self.command = self.command_for({"same": "old", "changed": "new", "created": "new"})

    def command_for(self, content: object) -> tuple[str, ...]:
        return "import", self.file(content), "--to=app/", "--prune"

    def status(self, *arguments: str) -> int:
        status: int = self.run_command(*arguments).return_value
        return status


class ReadOnlyTests(DeployCase):
    def setUp(self) -> None:
        super().setUp()
        self.member.add_user("ada", Permission(key=b"app/", range_end=b"app0"))
        self.cluster.require_login()

    def channel(self) -> Channel:
        return super().channel(user="ada", password="pw")

    def test_dry_run_shows_all_changes(self) -> None:
        """That includes more keys than a plan may skip, and requests whose size has to be tried."""
        command = self.command_for({"same": "old", **{f"k{number}": "x" * 600 for number in range(300)}})
        shown = self.tkv_json(*command, "--dry-run")
        self.assertEqual((len(shown["changes"]), shown["skipped"]), (302, {}))
        self.assertEqual(self.status(*command, "--dry-run", "--exit-code"), 1)

    def test_dry_run_of_a_revert(self) -> None:
        result = self.run_command("revert", "--prefix", "app/", f"--to={self.revision - 1}", "--dry-run")
        self.assertEqual((result.return_value, result.stdout.splitlines()[0]), (0, "- app/pruned  old"))

    def test_unreadable_keys_are_a_failure(self) -> None:
        command = "import", self.file({"app/same": "old", "other/a": "1"}), "--dry-run"
        self.assertEqual(self.status(*command), 1)
        self.assertEqual(self.refusal(*command, "--exit-code").status, 2)
        self.assertEqual(self.tkv_json(*command)["skipped"], {"forbidden": {"count": 1, "keys": ["other/a"]}})


class OutputTests(DeployCase):
    def test_json(self) -> None:
        """A dry run and the import print the same changes."""
        changes = [
            {"key": "app/pruned", "action": "deleted", "before": "old"},
            {"key": "app/changed", "action": "changed", "before": "old", "after": "new"},
            {"key": "app/created", "action": "created", "after": "new"},
        ]
        expected = {"revision": self.revision, "changes": changes, "unchanged": 1, "skipped": {}}
        self.assertEqual(self.tkv_json(*self.command, "--dry-run"), {**expected, "applied_revision": None})
        self.assertEqual(self.tkv_json(*self.command, "--yes"), {**expected, "applied_revision": self.revision + 1})

    def test_json_hides_secrets(self) -> None:
        command = "import", self.file({"password": "hunter2"}), "--dry-run"
        self.assertIsNone(self.tkv_json(*command)["changes"][0]["after"])
        self.assertEqual(self.tkv_json(*command, "--show-secrets")["changes"][0]["after"], "hunter2")

    def test_revision_of_an_empty_file(self) -> None:
        self.assertEqual(self.tkv_json("import", self.file([]), "--dry-run")["revision"], self.revision)

    def test_exit_code(self) -> None:
        drift = "--dry-run", "--exit-code"
        self.assertEqual(self.status(*self.command, *drift), 1)
        self.assertEqual(self.refusal(*self.command, "--yes", "--exit-code").status, 2)
        self.tkv(*self.command, "--yes")
        self.assertEqual(self.status(*self.command, *drift), 0)
        for file in (self.file("{"), self.file("") + ".missing", "/"):
            self.assertEqual(self.refusal("import", file, *drift).status, 2)

    def test_skipped_key_is_a_difference(self) -> None:
        self.grant(7)
        self.put("a", "old", 7)
        command = "import", self.file({"a": "new"}), "--dry-run", "--exit-code"
        self.assertEqual((self.status(*command), self.status(*command, "--without-leases")), (1, 0))

    def test_all_deletions_are_listed(self) -> None:
        keys = [f"app/k{number:03}" for number in range(130)]
        for key in keys:
            self.put(key, "")
        said = self.run_command(*self.command, "--yes").stderr
        self.assertEqual(re.findall(r"app/\w+", said), [*keys, "app/pruned"])


class UnchangedSinceTests(DeployCase):
    def apply(self) -> tuple[str, ...]:
        return *self.command, f"--if-unchanged-since={self.revision}"

    def assert_stopped_by(self, *keys: str) -> None:
        before = self.data()
        for flag in ("--yes", "--dry-run"):
            self.assertEqual(re.findall(r"app/\w+", str(self.refusal(*self.apply(), flag))), list(keys))
        self.assertEqual(self.data(), before)

    def test_printed_revision_applies(self) -> None:
        """Changes to keys that the import leaves alone do not stop it, and it can be repeated."""
        (option,) = re.findall(r"--if-unchanged-since=\d+", self.tkv(*self.command, "--dry-run"))
        self.put("other", "1")
        self.put("app/same", "old")
        for _ in range(2):
            self.assertEqual(self.status(*self.command, option, "--yes"), 0)
        self.assertEqual(set(self.data()), {"other", "app/same", "app/changed", "app/created"})

    def test_written_since(self) -> None:
        keys = "app/added", "app/changed", "app/created", "app/pruned", "app/same"
        for key in keys:
            self.put(key, "theirs")
        self.assert_stopped_by(*keys)

    def test_deleted_since(self) -> None:
        self.delete("app/same")
        self.assert_stopped_by("app/same")

    def test_key_has_got_a_lease(self) -> None:
        self.grant(7)
        self.put("app/changed", "theirs", 7)
        self.assert_stopped_by()

    def test_future_revision(self) -> None:
        self.revision += 1
        self.assert_stopped_by()

    def test_compacted_revision(self) -> None:
        """The history is needed only for keys that the import creates."""
        self.compact(self.put("other", "1"))
        self.assert_stopped_by()
        self.command = self.command_for({"same": "old", "changed": "new"})
        self.assertEqual(self.status(*self.apply(), "--yes"), 0)

    def test_change_in_a_later_transaction(self) -> None:
        """A change after the plan was made stops the import before its first transaction."""
        self.command = self.command_for({"same": "old", **{f"k{number:03}": "x" for number in range(200)}})
        before = self.data()
        user = Terminal(b"y\n", meanwhile=lambda: self.put("app/k199", "theirs"))
        self.assertIn("app/k199", str(self.refusal(*self.apply(), stdin=user)))
        self.assertEqual(self.data(), {**before, "app/k199": ("theirs", 0)})

    def test_change_between_transactions(self) -> None:
        """The key is not overwritten."""
        self.command = self.command_for({"same": "old", **{f"k{number:03}": "x" for number in range(200)}})
        transactions = PlanExecutor.transactions

        async def interleaved(executor: PlanExecutor) -> AsyncIterator[None]:
            async for _ in transactions(executor):
                self.put("app/k199", "theirs")
                yield

        self.patch(PlanExecutor, "transactions", interleaved)
        self.assertIn("app/k199", str(self.refusal(*self.apply(), "--yes")))
        self.assertEqual(self.data()["app/k199"], ("theirs", 0))


class SelectionTests(DeployCase):
    def test_exclude(self) -> None:
        """A pattern protects keys and folders from --prune. The keys of the file are still written."""
        kept = {"app/secrets/a/b", "app/tls/key", "app/db/password", "app/password", "app/é"}
        for key in (*kept, "app/tls2"):
            self.put(key, "1")
        patterns = ("secrets/", "tls", "*/password", "?", "changed")
        self.tkv(*self.command, "--yes", *(f"--exclude={pattern}" for pattern in patterns))
        self.assertEqual(set(self.data()), {*kept, "app/same", "app/changed", "app/created"})
        self.assertEqual(self.data()["app/changed"], ("new", 0))

    def test_options_that_would_protect_nothing(self) -> None:
        for option in ("--exclude=", "--exclude=app/pruned", "--exclude=/pruned", "--exclude=./pruned", "--check="):
            self.assertEqual(self.refusal(*self.command, "--yes", option).status, 128)

    def test_check_gets_no_locks(self) -> None:
        """It gets a key with a lease only if the file has that key."""
        self.grant(7)
        for key in ("app/lock/7", "app/same"):
            self.put(key, "old", lease=7)
        given = []

        async def run_step(reactor, what, arguments, timeout_s, streams):
            given.append(json.loads(os.read(streams[0], 1000)))

        self.patch(supervisor, "run_step", run_step)
        self.tkv(*self.command, "--dry-run", "--check=true")
        self.assertEqual(given, [{"same": "old", "changed": "new", "created": "new"}])

    def test_layers(self) -> None:
        self.tkv(*self.command, self.file("changed: top", "prod.yaml"), "--yes")
        self.assertEqual(self.data(), {"app/same": ("old", 0), "app/changed": ("top", 0), "app/created": ("new", 0)})

    def test_layer_without_overrides(self) -> None:
        alone = self.tkv(*self.command, "--dry-run")
        for text, name in [("{}", "prod.yaml"), ("# none\n", "prod.yaml"), ("{}", "prod.json"), ("# none", "prod.env")]:
            self.assertEqual(self.tkv(*self.command, self.file(text, name), "--dry-run"), alone)

    def test_bad_layer_is_named(self) -> None:
        before = self.data()
        for text in ("a: [", ""):
            layer = self.file(text, "prod.yaml")
            said = str(self.refusal(*self.command, layer, "--yes"))
            self.assertEqual((layer in said, self.command[1] in said, self.data()), (True, False, before))
