"""What a member and the client library import at their start."""

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT

_START = """
import sys
import twisted.scripts.twistd, twistedkv.app.tap, twistedkv.app.member.assembly
from twistedkv.app.data.urls import open_backend
open_backend("sqlite:///unused")
print(*sys.modules)
"""

# Prints the number of collections during the import of the client, and the state of the collector after it.
_COLLECTOR = """
import gc, twistedkv.client
gc.collect()
{setup}
frozen, collections = gc.get_freeze_count(), []
gc.callbacks.append(lambda *_: collections.append(None))
twistedkv.client.BlockingClient
print(len(collections) < 10, gc.isenabled(), gc.get_freeze_count() > 0, gc.get_freeze_count() <= frozen)
"""

# Each takes from 15 to 60 ms of CPU, with what it imports itself, and few members ever need it.
_LATER = {
    "sqlalchemy.dialects.postgresql": "for --storage=postgresql:…",
    "dns": "for --discovery-srv",
    "twisted.names": "for the agent's DNS server",
    "twisted.web": "for nothing: both HTTP versions are our own",
    "twistedkv.cli": "a program of its own",
    "wsproto": "for WebSockets",
}


class ImportTests(SynchronousTestCase):
    def test_client_leaves_the_collector_as_it_was(self) -> None:
        """The garbage collector pauses while the client is imported, and keeps the settings of the program."""
        for setup, state in (("", "True False"), ("gc.disable()", "False False"), ("gc.freeze()", "True True")):
            command = [sys.executable, "-c", _COLLECTOR.format(setup=setup)]
            printed = subprocess.check_output(command, cwd=ROOT, text=True, timeout=60)
            self.assertEqual(printed.strip(), f"True {state} True", setup)

    def test_start_imports_no_more_than_it_needs(self) -> None:
        """An embedded member on SQLite starts without the modules that only some members or some requests need."""
        done = subprocess.run(
            [sys.executable, "-c", _START],
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        )
        imported = set(done.stdout.split())
        self.assertIn("twistedkv.server.member", imported)
        self.assertEqual({name: why for name, why in _LATER.items() if name in imported}, {})
