"""The storage plugins in ``docs/plugins.md`` work. ``make test-install`` also installs the first as the page says."""

from __future__ import annotations

import os
import subprocess
import sys
from random import Random

from tests.support.load.crash import FAST_ELECTION, CrashTest
from tests.support.pluginpage import TEST_MODULE, write_files
from tests.support.servers.case import ServerCase
from tests.support.servers.processes import HANG_S, TwistedkvProcess


class PluginTests(ServerCase):
    """Installs the plugin into a directory beside the packages of this environment, which need not be copied."""

    def install(self, section: str) -> None:
        """Install the package in this section of the page."""
        self.project, self.packages = self.directory / "project", self.directory / "packages"
        write_files(self.project, section)
        offline = ("--no-deps", "--no-index", "--no-build-isolation")
        self.run_python("-m", "pip", "install", "--quiet", *offline, f"--target={self.packages}", ".")

    def run_python(self, *arguments: str) -> str:
        """Run a program in the plugin's directory, which must succeed, and return its output."""
        path = os.pathsep.join([str(self.packages), *sys.path])
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.project,
            env={**os.environ, "PYTHONPATH": path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=HANG_S,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def test_plugin(self) -> None:
        """The plugin for LMDB works."""
        self.install("An example: LMDB")
        self.assert_works(TEST_MODULE, f"lmdb://{self.directory}/lmdb")
        self.assertTrue((self.directory / "lmdb" / "data.mdb").exists())

    def test_sql_plugin(self) -> None:
        """A dialect with nothing but the portable defaults works."""
        self.install("An SQL database")
        self.assert_works("test_twistedkv_tinysql", f"tinysql:///{self.directory}/tiny.db")
        self.assertTrue((self.directory / "tiny.db").exists())

    def assert_works(self, test_module: str, url: str) -> None:
        """The plugin passes the contract's tests. A member on it keeps every acknowledged write when it is killed."""
        self.assertIn("PASSED", self.run_python("-m", "twisted.trial", test_module))
        packages = str(self.packages)

        class PluginMember(TwistedkvProcess):
            def _environment(self) -> dict[str, str]:
                environment = super()._environment()
                return {**environment, "PYTHONPATH": os.pathsep.join([packages, environment["PYTHONPATH"]])}

        options = (*FAST_ELECTION, f"--storage={url}")
        crash_test = CrashTest(*self.start(PluginMember, options=options), Random(1))
        crash_test.round(0)
        self.assertGreaterEqual(crash_test.auditor.acknowledged, 20)
