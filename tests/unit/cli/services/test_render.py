"""The file that ``render`` writes."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.cli.services.output import Output


class OutputTests(SynchronousTestCase):
    def test_owner_is_not_mapped(self) -> None:
        """In a container that lacks the old file's owner, the file is replaced and keeps its mode."""

        def refuse(descriptor: int, user: int, group: int) -> None:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

        self.patch(os, "fchown", refuse)
        path = Path(self.mktemp())
        path.write_bytes(b"old")
        path.chmod(0o640)
        output = Output(path=path, reactor=MemoryReactorClock(), check="", reload=(), timeout_s=1)
        self.assertTrue(self.successResultOf(Deferred.fromCoroutine(output.write(b"new"))))
        self.assertEqual((path.read_bytes(), stat.S_IMODE(path.stat().st_mode)), (b"new", 0o640))
        self.assertEqual(list(path.parent.iterdir()), [path])
