"""How twistedkvctl finds its connection settings: saved profiles, and members on this machine."""

import contextlib
import json
import os
import pty
import re
import shlex
import stat
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TLSFiles, TwistedkvProcess
from twistedkv.client.config.certificates import uses_tls


class ProcessWithOptions(CommandProcess):
    """A member whose options can be read in the process's command line."""

    is_warm = False


class OwnMemberTests(CommandCase):
    def test_certificates_of_a_member_on_this_machine(self) -> None:
        """Certificates that a local member has created are found automatically."""
        server = OwnCertificatesProcess(self.directory / "member")
        self.addCleanup(server.kill9)
        server.start()
        self.assertEqual(self.tkv("--endpoints", server.address, "put", "a", "b"), "OK\n")
        self.assertEqual(self.tkv("--endpoints", server.endpoint, "get", "a"), "a\nb\n")

    def test_a_port_without_tls(self) -> None:
        """The certificates are found even if one client port has TLS, another has none, and peers use other
        certificates."""
        options = (
            *("--data-dir=@D", "--listen-peer-urls=https://127.0.0.1:@P"),
            "--listen-client-urls=http://127.0.0.1:@C,https://127.0.0.1:@M",
            *("--cert-file=@K/peer.crt", "--key-file=@K/peer.key", "--trusted-ca-file=@K/ca.crt"),
        )
        server = ProcessWithOptions(self.directory / "member", options)
        self.addCleanup(server.kill9)
        server.start()
        self.assertTrue((server.directory / "data" / "pki" / "client.crt").exists())
        for port in (server.port, server.metrics_port):
            self.assertEqual(self.tkv("--endpoints", f"127.0.0.1:{port}", "put", "a", "b"), "OK\n")

    def test_member_that_is_starting(self) -> None:
        """A command that starts before its member waits for it, and then finds the certificates."""
        options = (
            *("--data-dir=@D", "--listen-peer-urls=https://127.0.0.1:@P"),
            "--listen-client-urls=http://127.0.0.1:@C,https://127.0.0.1:@M",
        )
        server = ProcessWithOptions(self.directory / "member", options)
        self.addCleanup(server.kill9)
        address = f"127.0.0.1:{server.metrics_port}"
        patient = ("--dial-timeout=1m", "--command-timeout=1m")
        commands = [
            subprocess.Popen(
                [sys.executable, "-m", "twistedkv.cli", *arguments, *patient],
                env=self.environment(),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            for arguments in (
                ("put", "a", "b", "--endpoints", address),
                ("put", "a", "b", "--endpoints", f"https://{address}"),
                ("snapshot", "save", str(self.path("saved")), "--endpoints", address),
            )
        ]
        server.start()
        said = [each.communicate(timeout=HANG_S)[0] for each in commands]
        self.assertEqual(said[:2], ["OK\n", "OK\n"])
        self.assertIn("Snapshot saved", said[2])


class ProfileTests(CommandCase):
    def started(self) -> ServerProcess:
        """Start a server. Its certificates are not found automatically under the host name that the tests use."""
        (server,) = self.start(TwistedkvProcess)
        return server

    def test_login_asks_for_what_is_missing(self) -> None:
        """login asks for CA, certificate and key, saves them in a private file, and uses them."""
        server = self.started()
        tls = server.tls
        assert tls is not None
        # A host name of 127.0.0.1 that is not recognised as this machine; the certificate does not have it.
        url = f"https://127.1:{server.port}"
        answers = f"nonsense\n{tls.ca}\n"
        said = self.run_command("login", url, stdin=answers, status=1).stderr
        self.assertIn("nonsense: no such file", said)
        self.assertIn("another name", said)

        answers = f"{tls.client_cert}\n\n"  # the key beside it is the default
        done = self.run_command("login", url, "--insecure-skip-tls-verify", "--profile=mine", stdin=answers)
        self.assertIn("Connected to a cluster of one member. Saved as profile mine", done.stdout)
        file = self.path("twistedkv/profiles.json")
        self.assertEqual(stat.S_IMODE(file.stat().st_mode), 0o600)
        self.assertEqual(json.loads(file.read_text())["profiles"]["mine"]["key"], str(tls.client_key))
        self.assertEqual(self.tkv("put", "a", "b"), "OK\n")

        file.chmod(0o644)
        self.assertIn("chmod 600", self.refusal("get", "a", status=6))

    def test_variables_that_override_it(self) -> None:
        """login and profile use name the variables with which commands ignore the default profile."""
        (self.server,) = self.start(TwistedkvProcess)
        said = self.run_command("login", self.server.endpoint).stderr
        self.assertIn("Run `unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_ENDPOINTS ETCDCTL_KEY` to use it", said)
        self.server = None
        self.assertEqual(self.run_command("profile", "use", "local").stderr, "")
        said = self.run_command("profile", "use", "local", TWISTEDKVCTL_CERT="a.crt").stderr
        self.assertIn("unset TWISTEDKVCTL_CERT`", said)

    def test_nobody_answers(self) -> None:
        """If the server does not respond, login suggests the option that would help, and saves nothing."""
        server = self.started()
        said = self.run_command("login", f"https://127.1:{server.port}", status=128).stderr
        self.assertIn("specify its CA file (--cacert)", said)
        self.assertEqual(self.tkv("profile", "list"), "   NAME   ENDPOINTS     USER\n*  local  this machine\n")

    def test_choosing(self) -> None:
        """A profile can be chosen for one command or for all. Options override it."""
        first, second = self.start(TwistedkvProcess, TwistedkvProcess, plaintext=True)
        self.tkv("login", f"127.0.0.1:{first.port}", "--profile=first")
        self.tkv("login", second.endpoint, "--profile=second")
        self.tkv("put", "name", "second")
        self.tkv("--profile=first", "put", "name", "first")
        self.tkv("profile", "use", "first")
        self.assertEqual(self.tkv("get", "name"), "name\nfirst\n")
        self.assertEqual(self.tkv("get", "name", "--endpoints", second.address), "name\nsecond\n")
        self.assertEqual([each["name"] for each in self.tkv_json("profile", "list")], ["local", "first", "second"])
        self.tkv("profile", "remove", "first")
        self.assertIn("there is no profile 'first'", self.refusal("profile", "use", "first", status=128))

    def test_new_endpoints(self) -> None:
        """A profile follows its cluster to other addresses, with the same certificates. An invalid URL is not saved."""
        files = TLSFiles.make(self.directory / "pki")
        old, new = (TwistedkvProcess(self.directory / name, files) for name in ("old", "new"))
        for server in (old, new):
            self.addCleanup(server.kill9)
            server.start()
        options = (f"--cacert={files.ca}", f"--cert={files.client_cert}", f"--key={files.client_key}")
        self.tkv("login", old.endpoint, "--profile=prod", *options)
        self.tkv("put", "site", "old")
        self.tkv("profile", "set-endpoints", "prod", new.address)
        for name, url in (("prod", "https://kv:x"), ("prod", ""), ("local", old.endpoint), ("test", old.endpoint)):
            self.refusal("profile", "set-endpoints", name, url, status=128)
        self.assertEqual(self.tkv("get", "site"), "")


class DocumentedUserTests(CommandCase):
    def type_in(self, line: str, answer: str) -> str:
        """Run a command on a terminal, and enter ``answer`` at each prompt for a password. Returns the output."""
        ours, theirs = pty.openpty()
        command = [sys.executable, "-m", "twistedkv.cli", *shlex.split(line)[1:]]
        shown = b""
        with subprocess.Popen(
            command, env=self.environment(), stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True
        ) as running:
            os.close(theirs)
            with contextlib.suppress(OSError):  # the end of the other side
                while data := os.read(ours, 4096):
                    shown += data
                    if re.search(rb"(?i)password[^\n]*: $", shown):
                        os.write(ours, f"{answer}\n".encode())
        os.close(ours)
        self.assertEqual(running.returncode, 0, (line, shown))
        return shown.decode()

    def test_documented_commands(self) -> None:
        """The commands for users in docs/security.md work in their order, exactly as written."""
        server = OwnCertificatesProcess(self.directory / "member")
        self.addCleanup(server.kill9)
        server.start()
        variables = {**self.environment(), "TWISTEDKVCTL_ENDPOINTS": server.address}
        self.patch(self, "environment", lambda: variables)
        page = (ROOT / "docs" / "security.md").read_text().partition("## Encrypt data at rest")[0]
        lines = [line for block in re.findall(r"(?s)```sh\n(.*?)```", page) for line in block.splitlines()]
        self.assertGreater(len(lines), 8)
        shown = {}
        for line in lines:
            if " login " in line:
                del variables["TWISTEDKVCTL_ENDPOINTS"]  # which would go before what is saved
            shown[line] = self.type_in(line.replace("127.0.0.1:2379", server.address), "secret")
        self.assertEqual(shown["tkv user list"].split(), ["ann", "root"])


class URLTests(SynchronousTestCase):
    def test_urls_of_a_member(self) -> None:
        """A port has TLS unless the member's URL begins with http://. Advertised URLs only count if there are no
        others."""
        for expected, listened, advertised in (
            (True, "", ""),
            (False, "", "http://10.0.0.1:2379"),
            (True, "", "https://10.0.0.1:2379"),
            (False, "http://0.0.0.0:2379/", "https://example.com"),
            (False, "https://10.0.0.1:2381, http://127.0.0.1:2379", ""),
            (True, "https://127.0.0.1:2379,http://127.0.0.1:2381", "http://127.0.0.1:2381"),
            (True, "https://127.0.0.1:2379,http://127.0.0.1:2379", ""),
        ):
            self.assertIs(uses_tls(2379, listened, advertised), expected, (listened, advertised))
