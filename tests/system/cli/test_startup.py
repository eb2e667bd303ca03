"""What tkv imports. It starts quickly only if it imports little; the time itself depends on the machine."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.servers.launchers.processes import TwistedkvProcess

_RUN = """
import sys
from twistedkv.cli.main import run
try:
    run(sys.argv[1:])
except SystemExit:
    print(*sys.modules, file=sys.stderr)
"""

# Prints the state of the garbage collector at the time when the command runs.
_COLLECTOR = """
import gc
from twistedkv.cli import local, main
local.version.callback = lambda **_: print(gc.isenabled(), gc.get_freeze_count() > 0)
main.run(["version"])
"""

_SLOW = {"twisted", "cryptography", "asyncio", "rich", "yaml", "encodings.idna"}


def _imported(*arguments: str, environment: dict[str, str] | None = None) -> list[str]:
    """The modules that a process has imported when the command ends."""
    command = [sys.executable, "-c", _RUN, *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    return done.stderr.splitlines()[-1].split()


class StartupTests(SynchronousTestCase):
    def test_help(self) -> None:
        """``--help`` imports little more than click."""
        modules = _imported("--help")
        self.assertIn("click", modules)
        self.assertEqual({"twisted", "google", "cryptography", "asyncio", "ssl"}.intersection(modules), set())
        self.assertLess(len(modules), 150)

    def test_failover(self) -> None:
        """If the first server fails, Twisted and its pyOpenSSL are imported, but nothing for other commands."""
        modules = _imported("get", "key", "--endpoints=127.0.0.1:1", "--dial-timeout=1ms")
        self.assertIn("twistedkv.client.transport.channel", modules)
        unneeded = {"sqlalchemy", "rich", "yaml", "twistedkv.server", "twistedkv.storage"}
        self.assertEqual(unneeded.intersection(modules), set())
        self.assertLess(len(modules), 610)

    def test_garbage_collector(self) -> None:
        """A command may run for months, so its garbage is collected. The imported modules are not scanned."""
        printed = subprocess.check_output([sys.executable, "-c", _COLLECTOR], text=True)
        self.assertEqual(printed.split(), ["True", "True"])


class ShortCommandTests(CommandCase):
    """Commands that make one call to a member with mutual TLS."""

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(TwistedkvProcess)

    def test_keys(self) -> None:
        """``put``, ``get`` and ``del`` import only what their call needs."""
        unneeded = _SLOW | {"hashlib", "shlex", "twistedkv.config", "twistedkv.gocompat.forms"}
        for command in ("put a b", "get a", "del a"):
            modules = _imported(*command.split(), environment=self.environment())
            self.assertIn("twistedkv.protocols.grpc.client", modules)
            self.assertEqual(unneeded.intersection(modules), set(), command)
            self.assertLessEqual(sum(name.startswith("twistedkv") for name in modules), 73, command)

    def test_lists(self) -> None:
        """Lists need no Twisted, and neither does saving the members for auto-sync."""
        for group in ("member", "user", "role", "lease", "alarm"):
            modules = _imported(group, "list", "--auto-sync", environment=self.environment())
            self.assertIn("twistedkv.protocols.grpc.client", modules)
            self.assertEqual(_SLOW.intersection(modules), set(), group)
