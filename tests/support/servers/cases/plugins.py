"""Installs a storage plugin of ``examples/plugins``, and uses it as its author would."""

import os
import subprocess
import sys
from random import Random

from tests.support.load.crash import FAST_ELECTION, CrashTest
from tests.support.manual.pluginpage import copy_plugin
from tests.support.security.encryption import NEW
from tests.support.servers.cases.encryption import EncryptionCase
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess


class PluginCase(EncryptionCase):
    """Installs the plugin into a directory beside the packages of this environment, which need not be copied."""

    def install(self, name: str) -> None:
        """Install the package in this directory of ``examples/plugins``."""
        self.project, self.packages = self.directory / "project", self.directory / "packages"
        copy_plugin(name, self.project)
        offline = ("--no-deps", "--no-index", "--no-build-isolation")
        self.run_python("-m", "pip", "install", "--quiet", *offline, f"--target={self.packages}", ".")

    def run_python(self, *arguments: str, **variables: str) -> str:
        """Run a program in the plugin's directory, which must succeed, and return its output."""
        path = os.pathsep.join([str(self.packages), *sys.path])
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.project,
            env={**os.environ, "PYTHONPATH": path, **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=self.longest_s,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def tkv(self, *arguments: object) -> str:
        return self.run_python("-c", "from twistedkv.cli.main import run; run()", *map(str, arguments))

    def start_member(self, url: str) -> ServerProcess:
        """Start a member that has the plugin."""
        packages = str(self.packages)

        class PluginMember(TwistedkvProcess):
            def _environment(self) -> dict[str, str]:
                environment = super()._environment()
                return {**environment, "PYTHONPATH": os.pathsep.join([packages, environment["PYTHONPATH"]])}

        (member,) = self.start(PluginMember, options=(*FAST_ELECTION, f"--storage={url}"))
        return member

    def assert_passes_contract(self, test_module: str, **variables: str) -> None:
        """The plugin's own tests pass."""
        self.assertIn("PASSED", self.run_python("-m", "twisted.trial", test_module, **variables))

    def assert_survives_kills(self, url: str, rounds: int = 1) -> ServerProcess:
        """A member keeps every acknowledged write when it is killed. Returns it while it runs."""
        member = self.start_member(url)
        crash_test = CrashTest(member, Random(1))
        for number in range(rounds):
            crash_test.round(number)
        self.assertGreaterEqual(crash_test.auditor.acknowledged, 20)
        return member

    def assert_can_be_managed(self, member: ServerProcess, url: str, empty_url: str) -> None:
        """The data of a running member can be encrypted, checked, and copied to another database of the plugin."""
        self.switch_on_and_change(member)
        member.stop()
        self.tkv("storage", "check", url, self.keys(NEW))
        self.tkv("storage", "copy", url, empty_url, self.keys(NEW))
        member.options = (*FAST_ELECTION, f"--storage={empty_url}", self.keys(NEW))
        member.start()
        self.assert_has(member, "plain", "old", "new")


def tinypg_url(server: Server, driver: str, database: str = "postgres") -> str:
    """The URL of a database for the plugin ``tinypg``."""
    if driver == "pg8000":
        return f"tinypg+pg8000://twistedkv@/{database}?unix_sock={server.directory}/.s.PGSQL.5432"
    return f"tinypg+psycopg2://twistedkv@/{database}?host={server.directory}"
