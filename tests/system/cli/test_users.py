"""Commands that log in as a user, or show who a user is."""

import json

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.commands.operations import LoginScenarios
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv import testing
from twistedkv.cli.failures import ExitStatus

ROOT = {"role": "root", "perm": []}  # The role root has all permissions without listing them.


class UserTests(LoginScenarios, CommandCase):
    kind = TwistedkvProcess

    def test_certificates_of_users(self) -> None:
        """With --client-cert-auth, a certificate that `certs` has created for a user identifies it."""
        self.tkv("certs", "pki")
        for name in ("root", "alice", "bob"):
            made = self.tkv("certs", "create", "pki", "--user", name)
            self.assertEqual(made, f"{name}: pki/{name}.crt pki/{name}.key\n")
        pki = self.path("pki")
        options = {"cert_file": pki / "server.crt", "key_file": pki / "server.key", "trusted_ca_file": pki / "ca.crt"}
        with testing.server(**options, client_cert_auth=True) as etcd:

            def connection(user: str) -> tuple[str, ...]:
                files = ("--cacert=pki/ca.crt", f"--cert=pki/{user}.crt", f"--key=pki/{user}.key")
                return f"--endpoints={etcd.url}", *files

            shown = json.loads(self.tkv("whoami", "-w", "json", *connection("alice")))
            self.assertEqual((shown["user"], shown["roles"], shown["certificate"]), ("", [], "alice"))
            for command in (
                *("user add root:secret", "user grant-role root root", "auth enable"),
                *("role add reader", "role grant-permission reader read /a"),
                *("user add alice --no-password", "user grant-role alice reader"),
            ):
                self.tkv(*command.split(), *connection("root"))
            lines_of_alice = self.tkv("whoami", *connection("alice")).splitlines()
            self.assertEqual([line.split()[1] for line in lines_of_alice], ["alice", "reader", "alice", etcd.url])
            self.assertIn(
                "bob, which is not a user of the cluster\nroles:       none", self.tkv("whoami", *connection("bob"))
            )
            users = self.tkv("user", "list", "--detail", *connection("root"))
            self.assertEqual(
                users,
                "User: alice\n\nRole reader\nKV Read:\n\t/a\nKV Write:\n\n"
                "User: root\n\nRole root\nKV Read:\n\t[, <open ended>\nKV Write:\n\t[, <open ended>\n",
            )
            found = json.loads(self.tkv("user", "list", "--detail", "-w", "json", *connection("root")))
            reader = {"role": "reader", "perm": [{"key": "L2E="}]}
            self.assertEqual(found, [{"user": "alice", "roles": [reader]}, {"user": "root", "roles": [ROOT]}])
            lines = self.tkv("whoami", "--user=root:secret", *connection("alice")).splitlines()
            self.assertEqual([line.split()[1] for line in lines], ["root", "root", "alice", etcd.url])

            self.assertIn("whoami", self.refusal("get", "a", *connection("client")))
            watch = self.run_command("watch", "a", *connection("client"), status=ExitStatus.INTERRUPTED)
            self.assertIn("whoami", watch.stderr)
            self.tkv("login", etcd.url, *connection("alice")[1:])  # needs no password
            self.assertEqual(self.tkv("whoami").splitlines()[:2], lines_of_alice[:2])

    def test_a_password_without_a_terminal(self) -> None:
        """Without a terminal, the password is read from standard input, as in etcdctl."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.tkv("user", "add", "root:secret")
        self.tkv("auth", "enable")
        self.tkv("put", "a", "1", "--user=root:secret")
        found = self.run_command("get", "a", "--user=root", "-w", "json", stdin="secret\n")
        self.assertEqual((json.loads(found.stdout)["count"], found.stderr), (1, ""))
        self.assertIn("authentication failed", self.refusal("get", "a", "--user=root", status=2))

    def test_new_passwords(self) -> None:
        """A password is never empty, and each way to log in takes the whole line."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        for arguments, stdin in (
            ("root --interactive=false", "\r\n"),
            ("root --interactive=false", ""),
            ("root:", ""),
            ("root --new-user-password= --interactive=false", "unused\n"),
            ("root --new-user-password=unused --no-password", ""),
            ("spiffe://example.org/web", ""),
        ):
            self.refusal("user", "add", *arguments.split(), stdin=stdin, status=ExitStatus.BAD_ARGUMENTS)
        self.assertEqual(self.tkv("user", "list"), "")
        password = " two: words "
        self.run_command("user", "add", "root", "--interactive=false", stdin=f"{password}\r\n")
        self.tkv("user", "add", "shop", "--no-password")
        self.refusal("user", "passwd", "shop", "--interactive=false", stdin="new\n")
        self.tkv("auth", "enable")
        self.tkv("user", "list", f"--user=root:{password}")
        self.tkv("user", "list", "--user=root", f"--password={password}")
        self.run_command("user", "list", "--user=root", stdin=password)
        self.run_command("txn", "--user=root", stdin=f"\n\n\n{password}\r\n")
        self.run_command("login", f"http://{self.server.address}", stdin=f"root\r\n{password}\r\n")

    def test_a_password_after_a_transaction(self) -> None:
        """In any other place, it makes the transaction invalid, and is not printed."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.tkv("user", "add", "root:s3cret")
        self.tkv("auth", "enable")
        for text in ("\nput a 1\n\n\ns3cret\n", "\r\nput a 1\r\n\r\n\r\ns3cret\r\n", "\nput a 1\n\n\ns3cret"):
            done = self.run_command("txn", "--user=root", stdin=text)
            self.assertEqual((done.stdout.split(), done.stderr), (["SUCCESS", "OK"], ""))
        for number, text in ((1, "s3cret\n\nput a 2\n\n\n"), (4, "\nput a 2\n\ns3cret\n")):
            refusal = self.refusal("txn", "--user=root", stdin=text, status=3)
            self.assertEqual(("s3cret" in refusal, f"line {number} " in refusal), (False, True))
        self.assertIn("typo", self.refusal("txn", "--user=root:s3cret", stdin="typo\n\n\n\n", status=3))
