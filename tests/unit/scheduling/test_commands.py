"""Commands with a time limit."""

import os
import subprocess
from pathlib import Path
from select import select
from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.scheduling.commands import run_command


class RunCommandTests(SynchronousTestCase):
    def test_result(self) -> None:
        """The status is returned, and the output if it is wanted."""
        for keeps_output, output in ((True, b"a\n"), (False, b"")):
            done = run_command(["sh", "-c", "echo a; exit 3"], timeout_s=30, keeps_output=keeps_output)
            self.assertEqual((done.returncode, done.stdout), (3, output))

    def test_timeout_kills_descendants(self) -> None:
        """At the time limit, a program that the command has started is killed, too."""
        pipe = Path(self.mktemp())
        os.mkfifo(pipe)
        reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
        self.addCleanup(os.close, reader)
        arguments = ["sh", "-c", 'sleep 60 >"$0" & wait', str(pipe)]
        self.assertRaises(subprocess.TimeoutExpired, run_command, arguments, timeout_s=0.5)
        self.assertEqual(select([reader], [], [], 30)[0], [reader])  # the pipe has lost its writer

    def test_interruption(self) -> None:
        """An interruption ends the command before its time limit."""
        interrupted = Event()
        interrupted.set()
        self.assertRaises(subprocess.TimeoutExpired, run_command, ["sleep", "5"], timeout_s=60, interrupted=interrupted)
