"""The modules that a member imports at its start."""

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
