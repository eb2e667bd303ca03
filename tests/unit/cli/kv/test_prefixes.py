"""A prefix that lacks its final slash gets a warning on standard error."""

import io

from tests.support.commands.changes import ChangeCase
from twistedkv.cli import session
from twistedkv.cli.admin import users
from twistedkv.cli.keyspace import mirror, transfer
from twistedkv.cli.kv import keys
from twistedkv.pb.rpc_pb2 import AuthRoleGrantPermissionResponse


class PrefixTests(ChangeCase):
    commands = (keys, transfer)

    def setUp(self) -> None:
        super().setUp()
        for module in (session, keys):
            self.patch(module, "ask_first_server", lambda method, request: None)

    def fill(self) -> None:
        for key in ("shop", "shop/a", "shop-eu/a", "job1", "job2", "blog", "blog/a"):
            self.put(key, "1")

    def test_existing_keys(self) -> None:
        """The warning names a key outside the folder. There is none if the keys show that the prefix is meant."""
        for command in (
            "del --prefix",
            "get --print-value-only --prefix",
            "get --count-only -w fields --prefix",
            "export",
            "revert --to=2 --dry-run --prefix",
        ):
            for prefix in ("shop", "shop/", "shop-", "job", "blog"):
                self.fill()
                result = self.run_command(*command.split(), prefix)
                self.assertEqual("shop-eu/a" in result.stderr, prefix == "shop", (command, prefix))
                self.assertEqual("Warning" in result.stderr, prefix == "shop", (command, prefix))
                self.assertNotIn("Warning", result.stdout)

    def test_deletion_is_that_of_etcdctl(self) -> None:
        self.fill()
        self.assertEqual(self.tkv("del", "--prefix", "shop"), "3\n")

    def test_transaction(self) -> None:
        self.fill()
        self.assertIn("shop-eu/a", self.run_command("txn", stdin=io.BytesIO(b"\ndel --prefix shop\n\n\n")).stderr)

    def test_keys_that_come_back(self) -> None:
        past = self.put("shop-eu/a", "1")
        self.delete("shop-eu/a")
        self.assertIn("shop-eu/a", self.run_command("revert", "--prefix", "shop", f"--to={past}", "--yes").stderr)

    def test_later_keys(self) -> None:
        """A permission gets the warning before there are any keys."""
        self.patch(
            users, "run_connected", lambda work: AuthRoleGrantPermissionResponse()
        )  # this member has no Auth service
        for prefix in ("shop", "shop/", "café", "shop:", ""):
            said = self.run_command("role", "grant-permission", "r", "read", "--prefix", prefix).stderr
            self.assertEqual(f'"{prefix}/"' in said, prefix in ("shop", "café"), prefix)

    def test_mirror(self) -> None:
        self.patch(mirror, "run_connected", lambda work: None)
        for flags, folder in (("--prefix=a", '"a/"'), ("--prefix=a/ --dest-prefix=b", '"b/"')):
            self.assertIn(folder, self.run_command("make-mirror", *flags.split(), "127.0.0.1:1").stderr)
        self.assertEqual(self.run_command("make-mirror", "--prefix=a/", "--dest-prefix=b/", "127.0.0.1:1").stderr, "")
