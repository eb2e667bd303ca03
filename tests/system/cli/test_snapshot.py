"""``snapshot save``."""

import signal
import socket
import subprocess
import sys

from tests.support.clients.twistedkvctl import CommandCase, environment_at
from tests.support.commands.operations import SnapshotScenarios
from tests.support.security.encryption import MARKER, OLD, files_with, write_keys
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from tests.support.servers.launchers.production import ENCRYPTION


class SnapshotTests(SnapshotScenarios, CommandCase):
    kind = TwistedkvProcess

    def test_standard_output(self) -> None:
        """A snapshot written to standard output has no other output mixed in, and creates no file."""
        self.put_all({"a": "1"})
        for name in ("-", "/dev/stdout"):
            saved = self.run_binary("snapshot", "save", name)
            self.assertEqual((saved.status, saved.stderr), (0, b""))
            self.path("piped.db").write_bytes(saved.stdout)
            self.assertEqual(self.revision("piped.db"), 2)
        self.assertEqual([each.name for each in self.home.iterdir()], ["piped.db"])

    def test_failures(self) -> None:
        """If a snapshot fails, the exit status is etcdctl's, and no partial file is left."""
        self.refusal("snapshot", "save", "copy.db", f"--endpoints={self.dead}", "--command-timeout=1s", status=5)
        self.refusal("snapshot", "save", "missing/copy.db", status=5)
        self.refusal("snapshot", "save", "/dev/full", status=5)
        self.assertIn("is a directory", self.refusal("snapshot", "save", ".", status=5))
        self.assertEqual(list(self.home.iterdir()), [])

    def test_hangup(self) -> None:
        """If the terminal is closed while the command waits for a server, no partial file is left."""
        with socket.create_server(("127.0.0.1", 0)) as silent:
            silent.settimeout(HANG_S)
            patience = (f"--dial-timeout={HANG_S}s", f"--command-timeout={HANG_S}s")
            options = (f"--endpoints=http://127.0.0.1:{silent.getsockname()[1]}", *patience)
            command = ["env", "--default-signal=HUP", sys.executable, "-m", "twistedkv.cli", "snapshot", "save", "a.db"]
            saving = subprocess.Popen([*command, *options], cwd=self.home, env=environment_at(self.home, None))
            self.addCleanup(saving.kill)
            with silent.accept()[0]:
                saving.send_signal(signal.SIGHUP)
                status = saving.wait(HANG_S)
        self.assertEqual((status, list(self.home.iterdir())), (-signal.SIGHUP, []))


class EncryptedStoreTests(CommandCase):
    not_preset = (ENCRYPTION,)

    def setUp(self) -> None:
        super().setUp()
        self.key = write_keys(self.directory / "keys", OLD)
        (self.server,) = self.start(TwistedkvProcess, options=(self.key,), plaintext=True)
        self.put_all({"a": MARKER})

    def test_without_key(self) -> None:
        """Nothing is written to any kind of destination. An empty variable does not ask for plaintext."""
        for arguments in (("a.db",), ("-",), (".", "--keep=1"), ("a.db", "--encryption-key-command=")):
            self.assertIn("--encryption-key-file", self.refusal("snapshot", "save", *arguments, status=5))
        empty = {f"{prefix}_ENCRYPTION_KEY_FILE": "" for prefix in ("TWISTEDKV", "TWISTEDKVCTL")}
        self.run_command("snapshot", "save", "a.db", status=5, **empty)
        self.assertEqual(list(self.home.iterdir()), [])

    def test_with_key(self) -> None:
        self.tkv("snapshot", "save", "a.db", self.key)
        self.run_command("snapshot", "save", ".", "--keep=1", TWISTEDKV_ENCRYPTION_KEY_FILE=self.key.partition("=")[2])
        self.assertEqual(files_with(self.home, MARKER), [])

    def test_plaintext_on_request(self) -> None:
        self.tkv("snapshot", "save", "a.db", "--encryption-key-file=")
        self.assertEqual(files_with(self.home, MARKER), [str(self.home / "a.db")])
