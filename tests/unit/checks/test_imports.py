"""The modules that a member imports at its start, and the names that other programs import."""

import os
import subprocess
import sys
from importlib import import_module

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
    "twisted.names": "for --discovery-srv",
    "twisted.web": "for nothing: both HTTP versions are our own",
    "twistedkv.cli": "a program of its own",
    "wsproto": "for WebSockets",
}

# What the documentation and the samples of earlier releases import, and where it is today.
_FORMER = {
    "configload": ("config.load", "load_config"),
    "interfaces": ("storage.interfaces", "IStoragePlugin"),
    "service": ("app.service", "MemberService", "use_monotonic_time"),
    "tap": ("app.tap", "Options", "makeService"),
}

# The exports that have moved or were renamed since release 0.15.
_FORMER_EXPORTS = {
    "cli.programs": "KILL_AFTER_S STOP_SIGNALS Program SignalInbox find_program reaping_orphans run_program run_until "
    "signal_group_option",
    "cli.services.templates": "Find Functions Read Template",
    "keyspace.records": "Format",
    "storage.wal.files": "Recovered",
    "client.concurrency.checks": "Check Health in_thread",
    "client.concurrency.registration": "Checks Offer Registration Registrations",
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

    def test_former_paths(self) -> None:
        """Import paths of earlier releases lead to the same objects as the current ones."""
        for former, (today, *names) in _FORMER.items():
            old, new = (import_module(f"twistedkv.{name}") for name in (former, today))
            for name in names:
                self.assertIs(getattr(old, name), getattr(new, name))

    def test_former_packages(self) -> None:
        """A package that has moved still has all its exports under its former name."""
        for former, names in _FORMER_EXPORTS.items():
            self.assertLessEqual(set(names.split()), set(vars(import_module(f"twistedkv.{former}"))))
