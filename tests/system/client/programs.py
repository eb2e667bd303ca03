"""The base class of tests that run programs beside a server."""

import contextlib
import os
import subprocess
import sys
from typing import Any

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.client import BlockingClient


class ProgramCase(ServerCase):
    """Each test has a server without TLS, and a blocking client of it."""

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.kv = BlockingClient(self.server.endpoint, timeout_s=HANG_S)
        self.addCleanup(self.kv.close)

    def python(self, *arguments: str, **options: Any) -> Any:
        """Start Python, and end it and its children with the test."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        process = subprocess.Popen([sys.executable, *arguments], text=True, start_new_session=True, **pipes | options)

        def end() -> None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, 9)
            process.__exit__(None, None, None)

        self.addCleanup(end)
        return process
