"""The command that prints a database's password."""

from __future__ import annotations

from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql import passwords
from twistedkv.storage.sql.passwords import run_password_command


class PasswordCommandTests(SynchronousTestCase):
    def test_output(self) -> None:
        """The password is the line without its end, and no shell reads the command."""
        self.assertEqual(run_password_command("echo ' é' $HOME", Event()), " é $HOME")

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
