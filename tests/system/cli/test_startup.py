"""What tkv imports. It starts quickly only if it imports little; the time itself depends on the machine."""

from __future__ import annotations

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

_RUN = """
import sys
from twistedkv.cli.main import run
try:
    run(sys.argv[1:])
except SystemExit:
    print(*sys.modules, file=sys.stderr)
"""


def _imported(*arguments: str) -> list[str]:
    """The modules that a process has imported when the command ends."""
    command = [sys.executable, "-c", _RUN, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    return done.stderr.splitlines()[-1].split()


class StartupTests(SynchronousTestCase):
    def test_help(self) -> None:
        """``--help`` imports little more than click."""
        modules = _imported("--help")
        self.assertIn("click", modules)
        self.assertEqual({"twisted", "google", "cryptography", "asyncio", "ssl"}.intersection(modules), set())
        self.assertLess(len(modules), 150)

    def test_get(self) -> None:
        """``get`` imports what a call needs, which is less than Twisted."""
        needed = "import sys, twistedkv.cli.kv.keys, twistedkv.cli.connections.oneshot; print(*sys.modules)"
        done = subprocess.run([sys.executable, "-c", needed], capture_output=True, text=True, check=True)
        modules = done.stdout.split()
        self.assertIn("twistedkv.protocols.grpc.client", modules)
        self.assertEqual({"twisted", "cryptography", "asyncio", "rich", "yaml"}.intersection(modules), set())
        self.assertLess(len(modules), 260)

    def test_failover(self) -> None:
        """If the first server fails, Twisted and its pyOpenSSL are imported, but nothing for other commands."""
        modules = _imported("get", "key", "--endpoints=127.0.0.1:1", "--dial-timeout=1ms")
        self.assertIn("twistedkv.client.transport.channel", modules)
        unneeded = {"sqlalchemy", "rich", "yaml", "twistedkv.server", "twistedkv.storage"}
        self.assertEqual(unneeded.intersection(modules), set())
        self.assertLess(len(modules), 610)
