"""Creates virtual environments, and installs packages into them."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase


def interpreters(*more: Path) -> dict[tuple[int, ...], str]:
    """The Pythons on this machine that can create virtual environments, by version: (3, 14)."""
    named = [path for minor in range(14, 40) if (path := shutil.which(f"python3.{minor}"))]
    found = {}
    for path in more or (*Path.home().glob(".pyenv/versions/*/bin/python3"), *named, sys.executable):
        ask = "import sys, venv; print(*sys.version_info[:2])"
        # -E, because trial's workers have the standard library of their own Python in PYTHONPATH.
        done = subprocess.run([path, "-E", "-c", ask], capture_output=True, text=True, check=False)
        if done.returncode == 0:  # what pyenv puts in the PATH may be nothing but a message
            found[tuple(map(int, done.stdout.split()))] = str(path)
    return found


class InstallCase(SynchronousTestCase):
    """Installs into new environments, in a directory outside the checkout whose name has a space in it."""

    def setUp(self) -> None:
        scratch = tempfile.TemporaryDirectory(prefix="twistedkv-install-")
        self.addCleanup(scratch.cleanup)
        self.directory = Path(scratch.name) / "with space"
        self.directory.mkdir()

    def make_environment(self, interpreter: str) -> None:
        """Create an empty environment, for which :meth:`pip` installs."""
        self.run_in(interpreter, "-m", "venv", "--clear", "--without-pip", "venv")
        self.python = str(self.directory / "venv" / "bin" / "python")

    def run_in(self, *command: str) -> str:
        clean = {name: text for name, text in os.environ.items() if name not in ("PYTHONPATH", "VIRTUAL_ENV")}
        result = subprocess.run(
            command, cwd=self.directory, env=clean, capture_output=True, text=True, timeout=900, check=False
        )
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return result.stdout + result.stderr

    def pip(self, *arguments: str) -> str:
        """Use the pip of this environment for the new one, because it takes seconds to install another."""
        command = (sys.executable, "-m", "pip", "--python", self.python, "--disable-pip-version-check")
        return self.run_in(*command, *arguments)
