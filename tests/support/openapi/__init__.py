"""Other people's tools for OpenAPI. They are installed once, into an environment of their own in the tests' cache."""

import hashlib
import subprocess
import sys
from pathlib import Path

from tests.support.install.cache import build_once, cached

_REQUIREMENTS = Path(__file__).with_name("requirements.txt")
_INSTALL_TIMEOUT_S = 900


def python_with_tools() -> Path:
    """Return the interpreter that has the tools. Run them with ``-m``, because their scripts have an old path."""
    content = _REQUIREMENTS.read_bytes() + f"{sys.base_prefix} {sys.version}".encode()
    directory = cached(f"openapi-tools-{hashlib.sha256(content).hexdigest()[:12]}")
    build_once(directory, _install)
    return directory / "bin" / "python"


def _install(directory: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory], check=True)
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet", "--python", directory / "bin/python"]
    command = [*pip, "install", "--requirement", _REQUIREMENTS]
    subprocess.run(command, stdin=subprocess.DEVNULL, timeout=_INSTALL_TIMEOUT_S, check=True)
