"""``make`` finds a Python and gets pip on a new machine, or names the command that installs what is missing."""

import os
import re
import shlex
import shutil
import subprocess
import sys

from tests import ROOT
from tests.support.install.installing import InstallCase

# With this module, the interpreters of add_python() are what their variables say.
_SITECUSTOMIZE = """
import os, sys
if "sys.version_info" in sys.orig_argv[-1]:
    sys.version_info = (3, int(os.environ["MINOR"]))
if sys.prefix == sys.base_prefix:
    sys.modules["pip"] = None
sys.modules.update(dict.fromkeys(os.environ.get("WITHOUT", "").split()))
"""


class MachineCase(InstallCase):
    """A checkout on a machine that has only make and the programs that a test adds."""

    def setUp(self):
        super().setUp()
        for name in (".python-version", "Makefile", "pyproject.toml", "constraints", "tap", "tools"):
            (self.directory / name).symlink_to(ROOT / name)
        (self.directory / "bin").mkdir()
        for name in ("make", "sh", "awk", "cat", "env", "sed", "touch", "uname"):
            (self.directory / "bin" / name).symlink_to(shutil.which(name))
        (self.directory / "bin/sitecustomize.py").write_text(_SITECUSTOMIZE)
        usual = {name: text for name, text in os.environ.items() if not name.startswith(("PYTHON", "MAKE"))}
        self.variables = usual | dict.fromkeys(("PATH", "PYTHONPATH"), str(self.directory / "bin"))

    def add_program(self, name, script=""):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
        return str(path)

    def add_python(self, name, minor=14, without=""):
        variables = f'NAME="$0" MINOR={minor} WITHOUT={without}'
        return self.add_program(name, f'{variables} exec {shlex.quote(sys.executable)} "$@"')

    def call(self, *command, status=0):
        done = subprocess.run(
            command, cwd=self.directory, env=self.variables, capture_output=True, text=True, timeout=300, check=False
        )
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stderr if status else done.stdout.strip()


class InterpreterTests(MachineCase):
    """These tests download nothing, and are part of the CI gate."""

    def chosen(self):
        return self.call("sh", "tools/python.sh", "-c", "import os; print(os.environ['NAME'])")

    def refusal(self, *variables):
        message = self.call("make", "serve", *variables, status=2)
        self.assertFalse((self.directory / ".venv").exists())
        return message

    def test_prefers_the_version_of_the_project_to_a_newer_one(self):
        for name, minor in (("python3", 15), ("python3.14", 14)):
            better = self.add_python(f"bin/{name}", minor)
            self.assertEqual(self.chosen(), better)

    def test_skips_an_incomplete_python(self):
        complete = self.add_python("bin/python3", 15)
        for module in ("sqlite3", "ssl", "venv"):
            self.add_python("bin/python3.14", without=module)
            self.assertEqual(self.chosen(), complete)

    def test_variable_chooses_unless_it_is_empty(self):
        usual, other = self.add_python("bin/python3"), self.add_python("opt/python")
        for value, expected in ((other, other), ("", usual)):
            self.variables["PYTHON"] = value
            self.assertEqual(self.chosen(), expected)

    def test_wrong_variable_is_named(self):
        self.add_python("bin/python3")
        for value in ("missing", self.add_python("opt/python", minor=13)):
            self.assertIn(f"PYTHON={value}", self.refusal(f"PYTHON={value}"))

    def test_command_that_installs_python(self):
        self.add_python("bin/python3", minor=13)
        self.assertIn("uv python install 3.14", self.refusal())

    def test_command_that_installs_ensurepip(self):
        """It is shown if there is neither uv nor pip, and also if they fail."""
        self.add_python("bin/python3", without="ensurepip")
        command = f"apt install python3.{sys.version_info.minor}-venv"
        self.assertIn(command, self.refusal())
        for name in ("uv", "pip3"):
            self.add_program(f"bin/{name}", '[ "$1" = --version ]')
        self.assertIn(command, self.refusal())

    def test_failure_keeps_an_existing_environment(self):
        self.run_in(sys.executable, "-m", "venv", "--without-pip", ".venv")
        self.variables["WITHOUT"] = "ensurepip"
        self.assertIn("apt install", self.call("make", "serve", status=2))
        self.assertTrue((self.directory / ".venv/bin/python").exists())

    def test_environment_whose_python_was_removed(self):
        self.add_python("bin/python3")
        (self.directory / ".venv/bin").mkdir(parents=True)
        (self.directory / ".venv/bin/python").symlink_to("removed")
        message = self.call("make", "serve", status=2)
        self.assertIn("make clean", message)
        self.assertNotIn("apt install", message)

    def test_variable_of_an_including_makefile(self):
        (self.directory / "GNUmakefile").write_text("PYTHON := missing\ninclude Makefile\n")
        self.assertIn("PYTHON=missing", self.refusal())

    def test_help_needs_no_python(self):
        self.assertIn("make serve", self.call("make"))

    def test_help_has_one_rule_for_benchmarks(self):
        self.assertEqual(re.findall(r"make (bench\S*)", self.call("make")), ["bench-NAME"])

    def test_unknown_benchmark(self):
        """The error has the names that bench/README.md lists."""
        described = re.findall(r"(?m)^\| `([a-z-]+)` \|", (ROOT / "bench/README.md").read_text())
        names = re.search("no benchmark 'missing'.*: (.*)", self.call("make", "bench-missing", status=2))[1]
        self.assertEqual(sorted(names.split()), sorted(described))


class PipTests(MachineCase):
    def check_pinned_pip(self):
        self.call("make", ".venv/.pip", "PYTHONSAFEPATH=1", "PIP_REQUIRE_VIRTUALENV=1")
        version = self.call("sh", "-c", ". .venv/bin/activate && pip --version").split()[1]
        self.assertIn(f"pip=={version}", (ROOT / "constraints/dev.txt").read_text().split())

    def test_with_uv(self):
        self.make_environment(sys.executable)
        self.pip("install", "--group=lock")
        (self.directory / "bin/uv").symlink_to(self.directory / "venv/bin/uv")
        self.add_python("bin/python3", without="ensurepip")
        self.check_pinned_pip()

    def test_with_the_pip_of_another_python(self):
        self.add_program("bin/pip3", f'exec {shlex.quote(sys.executable)} -m pip "$@"')
        self.add_python("bin/python3", without="ensurepip")
        self.check_pinned_pip()

    def test_completes_what_a_failed_venv_command_has_left(self):
        self.run_in(sys.executable, "-m", "venv", "--without-pip", ".venv")
        (self.directory / ".venv/bin/activate").unlink()
        self.check_pinned_pip()
