"""Selections that are wider than they look: a prefix that lacks its final slash, and two keys."""

import io

from tests.support.commands.changes import ChangeCase
from twistedkv.cli import session
from twistedkv.cli.admin import users
from twistedkv.cli.failures import CommandError
from twistedkv.cli.keyspace import mirror, transfer
from twistedkv.cli.kv import keys
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import AuthRoleGrantPermissionResponse
from twistedkv.protocols.rpc import ServerMethod


class PrefixTests(ChangeCase):
    commands = (keys, transfer)

    def setUp(self) -> None:
        super().setUp()
        for module in (session, keys):
            self.patch(module, "ask_first_server", lambda method, request: None)

    def fill(self) -> None:
        for key in ("shop", "shop/a", "shop-eu/a", "job1", "job2", "blog", "blog/a"):
            self.put(key, "1")

    def test_reads_warn(self) -> None:
        """The warning names a key outside the folder. There is none if the keys show that the prefix is meant."""
        for command in (
            "get --print-value-only --prefix",
            "get --count-only -w fields --prefix",
            "export",
        ):
            for prefix in ("shop", "shop/", "shop-", "job", "blog"):
                self.fill()
                result = self.run_command(*command.split(), prefix)
                self.assertEqual("shop-eu/a" in result.stderr, prefix == "shop", (command, prefix))
                self.assertEqual("Warning" in result.stderr, prefix == "shop", (command, prefix))
                self.assertNotIn("Warning", result.stdout)

    def test_changes_are_refused(self) -> None:
        """Nothing changes without --partial-name, unless the keys show that the prefix is meant."""

        def in_txn(line: str) -> None:
            self.run_command("txn", stdin=io.BytesIO(f"\n{line}\n\n\n".encode()))

        def directly(line: str) -> None:
            self.run_command(*line.split())

        for run, command in ((directly, "del"), (in_txn, "del"), (directly, "revert --to=1 --yes")):
            self.fill()
            before = self.data()
            self.assertRaises(CommandError, run, f"{command} --prefix shop")
            self.assertEqual(self.data(), before)
            for words, deleted in (
                ("shop --partial-name", {"shop", "shop/a", "shop-eu/a"}),
                ("shop/", {"shop/a"}),
                ("shop-", {"shop-eu/a"}),
                ("job", {"job1", "job2"}),
                ("blog", {"blog", "blog/a"}),
            ):
                self.fill()
                run(f"{command} --prefix {words}")
                self.assertEqual(before.keys() - self.data().keys(), deleted, (command, words))

    def test_other_folder_after_a_plain_key(self) -> None:
        for key in ("shop-a", "shop-eu/a"):
            self.put(key, "1")
        self.assertRaises(CommandError, self.run_command, "del", "--prefix", "shop")
        self.assertEqual(len(self.data()), 2)

    def test_two_keys_need_range(self) -> None:
        """A range is not checked like a prefix, even if it has the same keys."""
        self.fill()
        self.refusal("del", "shop", "shoq")
        self.assertEqual(self.tkv("del", "--range", "shop", "shoq"), "3\n")

    def test_keys_that_cannot_be_read(self) -> None:
        self.fill()
        self.cluster.replace(ServerMethod(RANGE, lambda call: call.fail(PermissionDeniedError())))
        self.refusal("del", "--prefix", "shop")
        self.assertEqual(self.tkv("del", "--prefix", "shop", "--partial-name"), "3\n")

    def test_keys_that_come_back(self) -> None:
        past = self.put("shop-eu/a", "1")
        self.delete("shop-eu/a")
        self.refusal("revert", "--prefix", "shop", f"--to={past}", "--yes")
        self.assertEqual(self.data(), {})

    def test_later_keys(self) -> None:
        """A permission is refused before there are any keys."""
        grants = []  # This member has no Auth service.
        self.patch(users, "run_connected", lambda work: grants.append(work) or AuthRoleGrantPermissionResponse())
        command = ("role", "grant-permission", "r", "read", "--prefix")
        for prefix in ("shop", "café"):
            self.assertIn(f'"{prefix}/"', self.refusal(*command, prefix).hint)
        self.assertEqual(grants, [])
        for words in ("shop/", "shop:", "", "shop --partial-name"):
            self.tkv(*command, *words.split(" "))
        self.assertEqual(len(grants), 4)

    def test_mirror(self) -> None:
        self.patch(mirror, "run_connected", lambda work: None)
        for flags in "--prefix=a", "--prefix=a/ --dest-prefix=b", "--dest-prefix=b --prune":
            self.assertRaises(CommandError, self.run_command, "make-mirror", *flags.split(), "127.0.0.1:1")
            self.run_command("make-mirror", *flags.split(), "--partial-name", "127.0.0.1:1")
        self.assertEqual(self.run_command("make-mirror", "--prefix=a/", "--dest-prefix=b/", "127.0.0.1:1").stderr, "")
