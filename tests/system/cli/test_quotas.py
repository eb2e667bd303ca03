"""``quota``, ``top --users`` and the refusals in other commands, with real members."""

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess

_ROOT = ("--user", "root:pw")
_SHOP = ("--user", "shop:pw")


class QuotaTests(CommandCase):
    def add_users(self) -> None:
        for command in (
            *("user add root:pw", "user add shop:pw", "role add shop", "user grant-role shop shop"),
            *("role grant-permission shop readwrite shop/ --prefix", "auth enable"),
        ):
            self.tkv(*command.split())

    def completed(self, line: str) -> list[str]:
        return self.run_command(
            _TWISTEDKVCTL_COMPLETE="bash", COMP_TEXT=f"tkv {line}", COMP_TAIL=line.split(" ")[-1]
        ).stdout.split()

    def test_refusals_have_a_hint_and_an_exit_status(self) -> None:
        """Each refusal by a quota has a hint, and the exit status that the manual gives.

        The global --user option logs in, and the command's own --user option names the user who gets the quota.
        """
        (self.server,) = self.start(TwistedkvProcess, options=["--bcrypt-cost=4"], plaintext=True)
        self.refusal("top", "--users", "--count=1")  # without authentication
        self.add_users()
        self.tkv(*_ROOT, "quota", "set", "--user", "shop", "--watches", "0", "--leases", "0", "--writes", "500")
        self.tkv(*_ROOT, "quota", "set", "shop/", "--keys", "0")
        self.refusal(*_SHOP, "quota", "remove", "--user", "shop")
        for command, status in (("put shop/a 1", 1), ("lease grant 60", 1), ("watch shop/a", 5)):
            self.assertIn("tkv quota list", self.run_command(*_SHOP, *command.split(), status=status).stderr)
        users = {each["user"]: each for each in self.tkv_json(*_ROOT, "top", "--users", "--count=1")}
        self.assertEqual(users["shop"]["refused"], 2)
        self.assertRegex(
            self.tkv(*_SHOP, "top", "--users", "--count=2", "--interval=0.1s"), r"(?s)(shop .* of 500.*){2}"
        )
        self.assertEqual(self.completed("--user root:pw quota set --user s"), ["shop"])
        self.assertEqual(self.completed("--user root:pw quota remove "), ["shop/"])

    def test_cluster(self) -> None:
        """The list, top and doctor see what a user does at another member, and say which member they have not seen."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, TwistedkvProcess)
        cluster.start()
        self.server, second, third = cluster.members
        self.add_users()
        self.tkv(*_ROOT, "quota", "set", "--user=shop", "--leases=1")
        self.tkv(*_SHOP, f"--endpoints={second.endpoint}", "lease", "grant", "600")
        self.refusal(*_SHOP, f"--endpoints={second.endpoint}", "lease", "grant", "600")
        (quota,) = self.tkv_json(*_ROOT, "quota", "list")["quotas"]
        self.assertEqual((quota["use"]["leases"], quota["refused"]), (1, 1))
        self.assertRegex(self.tkv(*_ROOT, "doctor"), 'warning .*"shop".*100%')
        users = {each["user"]: each for each in self.tkv_json(*_ROOT, "top", "--users", "--count=1")}
        self.assertEqual((users["shop"]["total"]["leases"], users["shop"]["refused"]), (1, 1))
        third.stop()
        until("m3 is missing", lambda: "m3" in "".join(self.tkv_json(*_ROOT, "quota", "list")["notes"]))
        self.assertIn("m3", self.tkv(*_ROOT, "top", "--users", "--count=1"))
