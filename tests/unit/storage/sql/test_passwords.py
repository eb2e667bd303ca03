"""The command that prints a database's password."""

import contextlib
import os
import shlex
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

from sqlalchemy import NullPool, create_engine, event
from sqlalchemy.exc import OperationalError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql import passwords
from twistedkv.storage.sql.passwords import KEEP_S, PasswordCommand, run_password_command
from twistedkv.storage.sql.remote.connectretry import FREE_ATTEMPTS, PAUSE_S, ConnectRetry


class PasswordCommandTests(SynchronousTestCase):
    def test_output(self) -> None:
        """The password is the line without its end, and no shell reads the command."""
        self.assertEqual(run_password_command("echo ' é' $HOME", Event()), " é $HOME")

    def test_home_directory_is_expanded_only_for_local_files(self) -> None:
        self.patch(os, "environ", {**os.environ, "HOME": "/"})
        self.assertEqual(run_password_command("echo ~/etc '~/usr' ~/remote", Event()), "/etc ~/usr ~/remote")

    def test_failures(self) -> None:
        """A command that fails, hangs or prints no single line is an error without its arguments or its output."""
        self.patch(passwords, "TIMEOUT_S", 0.3)
        scripts = ("echo secret; echo secret >&2; exit 3", "echo secret; sleep 600", "echo secret; echo b", ": secret")
        for command in (*(f"sh -c '{each}'" for each in scripts), "/no/such/secret", "echo 'secret", " "):
            self.assertNotIn("secret", str(self.assertRaises(ValueError, run_password_command, command, Event())))

    def test_without_a_server(self) -> None:
        """A database without passwords refuses the command."""
        for url in ("memory:", "sqlite:///file.db"):
            self.assertRaises(BackendError, open_backend, url, "echo a")


class OutageTests(SynchronousTestCase):
    """The command prints a file, and the server is played by a listener of the engine."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.file, self.calls = Path(self.mktemp()).absolute(), Path(self.mktemp()).absolute()
        self.file.write_text("first")
        self.command = shlex.join(["sh", "-c", 'echo >>"$0"; cat "$1"', str(self.calls), str(self.file)])
        self.passwords = PasswordCommand(self.command, self.clock.seconds)
        self.refusal = ""
        self.sent: list[str] = []
        self.engine = create_engine("sqlite://", poolclass=NullPool)
        ConnectRetry(self.passwords, self.clock.seconds).watch(self.engine)
        event.listen(self.engine, "do_connect", self.log_in)

    def log_in(self, *_: object) -> None:
        self.sent.append(self.passwords.password(Event()))
        if self.refusal:
            raise sqlite3.OperationalError(self.refusal)

    def runs(self) -> int:
        return len(self.calls.read_text())

    def keep_trying(self, duration_s: int) -> None:
        for _ in range(duration_s * 20):
            with contextlib.suppress(OperationalError, ValueError):
                self.engine.connect().close()
            self.clock.advance(0.05)

    def test_server_is_down(self) -> None:
        """The command runs ever more rarely, attempts pause, and the first one after the pause succeeds."""
        self.refusal = "connection refused"
        self.keep_trying(20)
        self.assertIn(self.runs(), range(4, 8))
        self.assertLessEqual(len(self.sent), FREE_ATTEMPTS + 20 / PAUSE_S)
        self.assertIn("refused", str(self.assertRaises(OperationalError, self.engine.connect)))
        self.refusal = ""
        self.clock.advance(PAUSE_S)
        self.engine.connect().close()

    def test_rejected_password(self) -> None:
        """A rejected password is replaced by the next attempt, however long it would have been kept."""
        self.keep_trying(8)
        self.file.write_text("second")
        self.refusal = "Access denied for user"
        self.assertRaises(OperationalError, self.engine.connect)
        self.refusal = ""
        self.engine.connect().close()
        self.assertEqual(self.sent[-2:], ["first", "second"])

    def test_all_passwords_are_rejected(self) -> None:
        """The command runs ever more rarely."""
        self.refusal = "password authentication failed"
        self.keep_trying(20)
        self.assertIn(self.runs(), range(4, 10))

    def test_failing_command_is_run_ever_more_rarely(self) -> None:
        """A failing command runs ever more rarely, and is used again soon after it has recovered."""
        self.file.unlink()
        self.keep_trying(20)
        self.assertIn(self.runs(), range(4, 10))
        self.file.write_text("second")
        self.clock.advance(max(KEEP_S))
        self.assertEqual(self.passwords.password(Event()), "second")

    def test_threads_share_a_run(self) -> None:
        """Sessions that connect at the same time run the command once."""
        with ThreadPoolExecutor(4) as threads:
            found = list(threads.map(self.passwords.password, [Event()] * 4))
        self.assertEqual((found, self.runs()), (["first"] * 4, 1))

    def test_interruption_is_not_kept(self) -> None:
        """A backend that is stopped does not leave its failure to the others."""
        stopped = Event()
        stopped.set()
        for _ in range(4):
            self.assertRaises(ValueError, self.passwords.password, stopped)
        self.assertEqual(self.passwords.password(Event()), "first")

    def test_backends_share_the_command(self) -> None:
        """All backends of a process use one password."""
        self.patch(passwords, "KEEP_S", (3600.0,))
        for url in ("mysql://kv@db.invalid/kv", "postgresql://kv@db.invalid/kv"):
            self.assertEqual(open_backend(url, self.command).dialect.fresh_password(), "first")
        self.assertEqual(self.runs(), 1)

    def test_member_is_stopping(self) -> None:
        """The command is not blamed for an interruption."""
        dialect = open_backend("mysql://kv@db.invalid/kv", "sleep 600").dialect
        dialect.interrupt()
        self.assertIn("stopping", str(self.assertRaises(BackendError, dialect.fresh_password)))
