"""tkv: commands that need no running member."""

import contextlib
import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.clirunner import CliRunner, Result
from twistedkv import __version__
from twistedkv.cli.failures import CommandError
from twistedkv.cli.main import main


class _Case(SynchronousTestCase):
    def run_command(self, *arguments: str) -> Result:
        return CliRunner().invoke(main, arguments)

    def reason(self, result: Result) -> str:
        """Why a command has failed, in one line."""
        self.assertIsInstance(result.exception, CommandError)
        self.assertEqual((result.output, str(result.exception).count("\n")), ("", 0))
        return str(result.exception)


class VersionTests(_Case):
    def test_option(self) -> None:
        """--version prints one line."""
        self.assertEqual(self.run_command("--version").output, f"twistedkvctl, version {__version__}\n")

    def test_command(self) -> None:
        """version prints its own version and the API's, like etcdctl."""
        result = self.run_command("version")
        self.assertEqual(result.output, f"twistedkvctl version: {__version__}\nAPI version: 3.7\n")


class CertsTests(_Case):
    def test_fills_a_directory(self) -> None:
        """certs creates four certificates and prints their paths; a second run keeps them."""
        directory = Path(self.mktemp())
        result = self.run_command("certs", str(directory), "--host", "db.example")
        self.assertEqual((result.exit_code, result.stdout.count("\n")), (0, 4))
        self.assertIn("created: ca, server, peer, client\n", result.stderr)
        client = (directory / "client.key").read_bytes()
        result = self.run_command("certs", str(directory), "--host", "db.example")
        self.assertTrue(result.stderr.startswith("kept: ca, server, peer, client\nhosts: localhost "), result.stderr)
        self.assertEqual((directory / "client.key").read_bytes(), client)

    def test_another_host(self) -> None:
        """certs adds new hosts to existing certificates. With renew, they replace the old ones."""
        directory = Path(self.mktemp())
        self.run_command("certs", str(directory / "ca"))
        member, authority = str(directory / "a"), f"--ca={directory / 'ca'}"
        for command, host, change, hosts in (
            ("create", "a.example", "created: ca, server, peer, client", "a.example"),
            ("create", "10.0.0.1", "replaced: server, peer\nkept: ca, client", "a.example 10.0.0.1"),
            ("create", "a.example", "kept: ca, server, peer, client", "a.example 10.0.0.1"),
            ("renew", "b.example", "replaced: server, peer, client\nkept: ca", "b.example"),
        ):
            result = self.run_command("certs", command, member, authority, "--host", host)
            self.assertEqual(result.stderr, f"{change}\nhosts: localhost 127.0.0.1 ::1 {hosts}\n")

    def test_misspelled(self) -> None:
        """A misspelled or guessed subcommand does not create a directory with that name."""
        root = Path(self.mktemp())
        root.mkdir()
        with contextlib.chdir(root):
            for typed, meant in (("shw", "show"), ("shwo", "show"), ("renw", "renew"), ("creat", "create")):
                result = self.run_command("certs", typed)
                self.assertEqual(result.exit_code, 2, typed)
                self.assertIn(f"Did you mean '{meant}'?", result.output)
            for line in (
                "rotate",
                "revok",
                "List",
                "help",
                "ren",
                "crl a",
                "sign --user a",
                "--ca ca creat",
                "init",
            ):
                result = self.run_command("certs", *line.split())
                self.assertEqual(result.exit_code, 2, line)
                self.assertIn("No such command", result.output)
            self.assertEqual(list(Path().iterdir()), [])
            Path("renw").mkdir()
            for line in (
                ["a"],
                ["new"],
                ["ca"],
                ["server"],
                ["renw"],
                ["c"],
                ["issuer"],
                ["./list"],
                ["b", "--host", "show"],
            ):
                self.assertEqual(self.run_command("certs", *line).exit_code, 0, line)
                self.assertTrue(Path(line[0], "server.crt").exists())

    def test_members_with_one_authority(self) -> None:
        """With --ca, a member's directory gets no CA key. If the CA does not exist, it is created."""
        root = Path(self.mktemp())
        for name, is_new in (("a", True), ("b", False)):
            result = self.run_command("certs", str(root / name), "--ca", str(root / "ca"), "--host", "db.example")
            self.assertEqual(f"Creating a new CA in {root / 'ca'}." in result.stderr, is_new)
            self.assertEqual((result.exit_code, result.stdout.count("\n")), (0, 4))
        self.assertEqual((root / "a" / "ca.crt").read_bytes(), (root / "b" / "ca.crt").read_bytes())
        self.assertFalse((root / "a" / "ca.key").exists())
        result = self.run_command("certs", str(root / "ca"))  # the operator's own pair
        self.assertEqual(result.exit_code, 0)
        self.run_command("certs", str(root / "other"))
        result = self.run_command("certs", str(root / "a"), "--ca", str(root / "other"))
        self.assertIn("has a CA of its own", self.reason(result))

    def test_hosts(self) -> None:
        """An invalid host is refused, because no client would accept the certificate."""
        directory = Path(self.mktemp())
        for wrong in ("https://a.example:2379", "a.example:2379", "10.0.0.1,10.0.0.2", ""):
            result = self.run_command("certs", str(directory), "--host", wrong)
            self.assertEqual(result.exit_code, 2, wrong)
            self.assertIn("is neither a host name nor an IP address", result.output)
        self.assertFalse(directory.exists())
        hosts = ("a_b.example", "*.example", "fd00::1", "B\xfccher.example")
        self.run_command("certs", str(directory), *(f"--host={host}" for host in hosts))
        shown = json.loads(self.run_command("certs", "show", str(directory / "server.crt"), "-w", "json").output)
        self.assertEqual(shown[0]["hosts"].split()[-4:], [*hosts[:3], "xn--bcher-kva.example"])

    def test_users(self) -> None:
        """A user's certificate is signed by the CA in the same directory, or by another one. A valid one is kept."""
        root = Path(self.mktemp())
        pki, alice = str(root / "pki"), str(root / "alice")
        self.assertIn("specify its directory with --ca", self.reason(self.run_command("certs", pki, "--user", "alice")))
        self.run_command("certs", pki)
        self.assertIn("created: alice\n", self.run_command("certs", pki, "--user", "alice").stderr)
        made = (root / "pki" / "alice.crt").read_bytes()
        self.assertIn("kept: alice\n", self.run_command("certs", pki, "--user", "alice").stderr)
        self.assertEqual((root / "pki" / "alice.crt").read_bytes(), made)
        self.assertEqual(self.run_command("certs", alice, "--user", "alice", "--ca", pki).exit_code, 0)
        self.assertEqual({each.name for each in Path(alice).iterdir()}, {"ca.crt", "alice.crt", "alice.key"})
        self.run_command("certs", str(root / "other"))
        result = self.run_command("certs", alice, "--user", "bob", "--ca", str(root / "other"))
        self.assertIn("has a CA of its own", self.reason(result))
        for wrong in ("ca", "../alice", "a" * 65):
            self.assertEqual(self.run_command("certs", pki, "--user", wrong).exit_code, 2, wrong)
        self.assertEqual(self.run_command("certs", pki, "--user", "bob", "--host", "b.example").exit_code, 2)

    def test_directory_that_cannot_be_made(self) -> None:
        """If the directory cannot be created, there is a one-line error, and the status is 1."""
        self.assertIn("/dev/null/pki", self.reason(self.run_command("certs", "/dev/null/pki")))


class ClusterTests(_Case):
    def test_directory_that_cannot_be_made(self) -> None:
        """If the directory of a cluster cannot be created, there is a one-line error."""
        result = self.run_command("cluster", "--directory", "/dev/null/cluster")
        self.assertEqual((result.exit_code, result.stdout, result.stderr.count("\n")), (1, "", 1))
        self.assertIn("/dev/null/cluster", result.stderr)


class UsageTests(_Case):
    def test_unknown_command(self) -> None:
        """An unknown command gives status 2."""
        self.assertEqual(self.run_command("nonsense").exit_code, 2)


class CertificateTests(_Case):
    def test_shows_and_renews(self) -> None:
        """renew creates certificates for the same hosts from the same CA, and show prints what they contain."""
        root = Path(self.mktemp())
        authority, member = root / "ca", root / "a"
        self.run_command("certs", str(authority))
        self.run_command("certs", str(member), "--ca", str(authority), "--host", "db.example")
        before = {name: (member / f"{name}.crt").read_bytes() for name in ("ca", "server", "client")}
        shown = json.loads(self.run_command("certs", "show", str(member), "-w", "json").output)
        self.assertEqual(
            [Path(each["where"]).name for each in shown], ["ca.crt", "client.crt", "peer.crt", "server.crt"]
        )
        self.assertEqual(shown[3]["hosts"], "localhost 127.0.0.1 ::1 db.example")

        refused = self.run_command("certs", "renew", str(member))
        self.assertIn("specify its directory with --ca", self.reason(refused))
        self.assertEqual(self.run_command("certs", "renew", str(member), "--ca", str(authority)).exit_code, 0)
        after = {name: (member / f"{name}.crt").read_bytes() for name in before}
        self.assertEqual([name for name in before if before[name] == after[name]], ["ca"])
        again = json.loads(self.run_command("certs", "show", str(member), "-w", "json").output)
        self.assertEqual(again, shown)

    def test_nothing_to_renew(self) -> None:
        """renew refuses a directory without certificates, and a CA that has not signed them."""
        root = Path(self.mktemp())
        for name in ("a", "b"):
            self.run_command("certs", str(root / name))
        self.assertIn(
            "are not from the CA",
            self.reason(self.run_command("certs", "renew", str(root / "a"), "--ca", str(root / "b"))),
        )
        self.assertIn("is missing", self.reason(self.run_command("certs", "renew", str(root / "c"))))
        self.assertFalse((root / "c").exists())
