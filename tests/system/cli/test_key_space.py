"""Commands that work on many keys."""

import contextlib
import json
import os
import pty
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.commands.keyspace import KEYS, KeySpaceScenarios
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess


class KeySpaceTests(KeySpaceScenarios, CommandCase):
    kind = TwistedkvProcess

    def test_export_on_a_terminal(self) -> None:
        """On a terminal, the progress bar does not overwrite exported keys."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.put_all(KEYS)
        ours, theirs = pty.openpty()
        command = [sys.executable, "-m", "twistedkv.cli", "export"]
        environment = {**self.environment(), "TERM": "xterm"}
        with subprocess.Popen(command, env=environment, stdin=theirs, stdout=theirs, stderr=theirs):
            os.close(theirs)
            shown = b""
            with contextlib.suppress(OSError):  # the end of the other side
                while data := os.read(ours, 4096):
                    shown += data
        os.close(ours)
        self.assertIn(b'"/config/theme"', shown)
        self.assertNotIn(b"Exporting", shown)

    def test_incomplete_import(self) -> None:
        """Nothing of a damaged file is imported, and an import that skips keys unasked fails."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        everything = "".join(f'{{"key": "{number:04}", "value": "x"}}\n' for number in range(140))
        self.refusal("import", "--yes", stdin=everything[:-10], status=3)
        self.assertEqual(self.tkv("get", "0000"), "")
        leased = '{"key": "a", "value": "x", "lease": 7}'
        self.run_command("import", "--yes", stdin=leased, status=1)
        self.tkv("import", "--yes", "--without-leases", stdin=leased)
        self.run_command("import", "--yes", "--format=env", stdin=f"a={'x' * 3_000_000}", status=1)
        self.assertEqual(self.tkv("get", "a"), "")

    def test_import_check(self) -> None:
        """The check gets the keys as they will be. If it fails or hangs, nothing is imported."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.put_all({"app/db/pool": "1", "app/old": "1", "app/key": b"\xff", "other": "1"})
        self.path("app.yaml").write_text("db: {pool: 5}\ncity: 杭州", encoding="utf-8")
        command = "import", "app.yaml", "--to=app/", "--prune", "--exclude=key"
        self.refusal(*command, "--yes", "--check=exit 3")
        self.refusal(*command, "--yes", "--check=exec tail -f /dev/null", "--check-timeout=50ms")
        self.refusal(*command, "--dry-run", "--exit-code", "--check=false", status=2)
        self.assertEqual(self.tkv("get", "app/city"), "")
        done = self.run_command(*command, "--yes", "--check=cat", "-w", "json")
        self.assertEqual(len(json.loads(done.stdout)["changes"]), 3)
        self.assertEqual(json.loads(done.stderr.splitlines()[0]), {"city": "杭州", "db/pool": "5", "key": "\udcff"})

    def test_interrupted_revert(self) -> None:
        """Ctrl-C at the question changes nothing, and ends the process by that signal."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.put_all({"a": "new"})
        ours, theirs = pty.openpty()
        command = [sys.executable, "-m", "twistedkv.cli", "revert", "a", "--to=1"]
        self.addCleanup(os.close, ours)
        process = subprocess.Popen(command, env=self.environment(), stdin=theirs, stdout=theirs, stderr=theirs)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        os.close(theirs)
        shown = b""
        while b"[y/N]" not in shown:
            shown += os.read(ours, 4096)

        def has_ended() -> bool:
            process.send_signal(signal.SIGINT)  # again if Python was not yet waiting for the answer
            return process.poll() is not None

        until("the process ends", has_ended)
        self.assertEqual(process.returncode, -signal.SIGINT)
        self.assertEqual(self.tkv("get", "a"), "a\nnew\n")

    def test_editor_that_cannot_be_started(self) -> None:
        """The message names the value of $EDITOR."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        for editor, reason in (("/missing", "No such file"), ('vi "', "No closing quotation")):
            done = self.run_command("edit", "a", status=1, EDITOR=editor, VISUAL="")
            self.assertIn(f"Error: cannot start the editor {editor!r}: {reason}", done.stderr)

    def test_conflicting_edit(self) -> None:
        """edit does not overwrite a concurrent change, and keeps the edited text in a file."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.put_all({"a": "old"})
        put = f"{shlex.quote(sys.executable)} -m twistedkv.cli put a theirs"
        said = self.edit(f"{put}; echo ours > $1", "a", status=1)
        self.assertIn("    - old\n    + theirs\n", said)
        self.assertEqual(self.tkv("get", "a"), "a\ntheirs\n")
        kept = Path(said.partition("Your text has been kept in ")[2].partition(".txt")[0] + ".txt")
        self.addCleanup(kept.unlink)
        self.assertEqual(kept.read_text(), "ours\n")
