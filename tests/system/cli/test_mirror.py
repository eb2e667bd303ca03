"""``make-mirror``."""

import signal
import subprocess
import sys

from tests import ROOT
from tests.support.clients.etcdctl import environment_for
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.commands.operations import ctl
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess


class MirrorTests(CommandCase):
    def test_mirror(self) -> None:
        """All keys with the prefix are copied, and then every change, until Ctrl-C."""
        source, destination = self.start(TwistedkvProcess, TwistedkvProcess, plaintext=True)
        for name in ("from/0", "from/1", "from/2", "other"):
            ctl(source, "put", name, "x")
        arguments = ["make-mirror", "--prefix=from/", "--dest-prefix=to/", "--max-txn-ops=2", destination.endpoint]
        command = [sys.executable, "-m", "twistedkv.cli", *arguments]
        mirror = subprocess.Popen(command, env=environment_for(source), cwd=ROOT, stdout=subprocess.DEVNULL)
        self.addCleanup(mirror.wait)
        self.addCleanup(mirror.kill)
        until("the keys are copied", lambda: self.keys(destination) == ["to/0", "to/1", "to/2"])
        ctl(source, "del", "from/1")
        ctl(source, "put", "from/3", "x")
        until("the changes are copied", lambda: self.keys(destination) == ["to/0", "to/2", "to/3"])
        mirror.send_signal(signal.SIGINT)
        self.assertEqual(mirror.wait(HANG_S), -signal.SIGINT)

    def keys(self, server: ServerProcess) -> list[str]:
        """Return all keys of a server."""
        return ctl(server, "get", "", "--prefix", "--keys-only").stdout.decode().split()
