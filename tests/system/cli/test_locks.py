"""``lock`` and ``elect``."""

import sys
from typing import Any

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from tests.system.client.programs import ProgramCase
from twistedkv.cli.failures import ExitStatus


class LockTests(CommandCase):
    def test_no_wait(self) -> None:
        """With --no-wait, a lock that another client has is refused, with a status of its own."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        attempt = (sys.executable, "-m", "twistedkv.cli", "lock", "door", "--no-wait")
        refused = self.run_command("lock", "door", "--", *attempt, status=ExitStatus.LOCKED)
        self.assertEqual(refused.stderr, "Error: another client has the lock door\n")
        done = self.run_command("lock", "door", "--no-wait", "--", "sh", "-c", "echo $ETCD_LOCK_KEY; exit 3", status=3)
        self.assertTrue(done.stdout.startswith("door/"), done.stdout)
        self.assertEqual(self.tkv("get", "--prefix", "door"), "")


class LostLockTests(ProgramCase):
    def tkv(self, *arguments: str) -> Any:
        """Start a command, and wait for its first line."""
        command = self.python("-m", "twistedkv.cli", f"--endpoints={self.server.endpoint}", *arguments)
        self.assertTrue(command.stdout.readline())
        return command

    def test_warning(self) -> None:
        """The warning comes while the program is running, and its success does not become the exit status."""
        command = self.tkv("lock", "job", "--no-stop-if-lost", "--", "sh", "-c", "echo running; read line")
        self.kv.delete_prefix("job/")
        self.assertIn("Warning", command.stderr.readline())
        command.communicate("end\n", timeout=HANG_S)
        self.assertEqual(command.returncode, ExitStatus.LOCK_LOST)

    def test_stop_in_an_outage(self) -> None:
        """The loss of the lock ends a script and the command that it waits for, which would keep the pipes open."""
        command = self.tkv("lock", "job", "--ttl=2", "--", "sh", "-c", "echo a; sleep 600; echo b")
        self.server.kill9()
        self.assertEqual((command.communicate(timeout=HANG_S)[0], command.returncode), ("", ExitStatus.LOCK_LOST))

    def test_program_that_ignores_sigterm(self) -> None:
        """--stop-if-lost kills a child of the program that outlives it."""
        script = "(trap '' TERM; echo running; sleep 600) & wait"
        command = self.tkv("lock", "job", "--stop-if-lost", "--", "sh", "-c", script)
        self.kv.delete_prefix("job/")
        command.communicate(timeout=HANG_S)
        self.assertEqual(command.returncode, ExitStatus.LOCK_LOST)

    def test_elect(self) -> None:
        """``elect`` ends when its key is deleted, because the next candidate leads then."""
        command = self.tkv("elect", "boss", "me")
        self.kv.delete_prefix("boss/")
        self.assertEqual(command.wait(HANG_S), ExitStatus.ERROR)
