"""Standard streams that are closed or full end a command in an orderly way."""

import os
import signal
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

_PROGRAM = (sys.executable, "-m", "twistedkv.cli")


class StreamTests(SynchronousTestCase):
    def test_the_reader_is_gone(self) -> None:
        """If the reader has closed the pipe, as in ``| head``, the command ends by SIGPIPE without a message."""
        reader, writer = os.pipe()
        os.close(reader)
        self.addCleanup(os.close, writer)
        for arguments in (("--help",), ("member",), (), ("completion", "bash")):
            ended = subprocess.run([*_PROGRAM, *arguments], stdout=writer, stderr=subprocess.PIPE, check=False)
            self.assertEqual((ended.returncode, ended.stderr), (-signal.SIGPIPE, b""), arguments)

    def test_the_disk_is_full(self) -> None:
        """If the disk is full, there is a one-line error, and the status shows that the output is incomplete."""
        with open("/dev/full", "wb") as full:
            ended = subprocess.run([*_PROGRAM, "version"], stdout=full, stderr=subprocess.PIPE, check=False)
        self.assertEqual((ended.returncode, ended.stderr), (6, b"Error: no space left on device\n"))

    def test_closed_streams(self) -> None:
        """If standard output is closed, as by ``>&-``, output is discarded, and no file gets its number."""
        done = subprocess.run(
            ["sh", "-c", '"$0" -m twistedkv.cli options <&- >&-', sys.executable], capture_output=True, check=False
        )
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, b"", b""))
