"""Creates a virtual environment with pip, or adds pip to one that lacks it: ``python tools/environment.py DIRECTORY``.

``python -m venv`` needs the module ensurepip, which Debian and Ubuntu have in a separate package. Without it, uv or the
system's pip downloads pip. Nothing is installed outside the environment.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import venv
from pathlib import Path
from typing import Final

_OLDEST: Final = (3, 14)
_VERSION: Final = f"{sys.version_info[0]}.{sys.version_info[1]}"


def _succeeds(*command: str | Path, is_silent: bool = False) -> bool:
    """Run a command if it is installed. Only its errors are shown, unless it is silent."""
    errors = subprocess.DEVNULL if is_silent else None
    return bool(shutil.which(command[0])) and subprocess.call(command, stdout=subprocess.DEVNULL, stderr=errors) == 0


def _has_module(python: Path, name: str) -> bool:
    return _succeeds(python, "-c", f"import {name}", is_silent=True)


def _install_with_system_pip(python: Path) -> bool:
    """Download pip's wheel, and let it install itself. Ubuntu 22.04's pip is too old for the option --python."""
    commands = ([f"{sys.base_prefix}/bin/python{_VERSION}", "-m", "pip"], ["pip3"], ["pip"])
    pip = next((command for command in commands if _succeeds(*command, "--version", is_silent=True)), None)
    with tempfile.TemporaryDirectory() as downloads:
        options = ("--disable-pip-version-check", "--no-deps", f"--python-version={_VERSION}", f"--dest={downloads}")
        if pip is None or not _succeeds("env", "PIP_REQUIRE_VIRTUALENV=0", *pip, "download", *options, "pip"):
            return False
        (wheel,) = Path(downloads).iterdir()
        return _succeeds(python, wheel / "pip", "install", "--no-index", wheel)


def _install_pip(python: Path) -> bool:
    return (
        (_has_module(python, "ensurepip") and _succeeds(python, "-m", "ensurepip", "--default-pip"))
        or _succeeds("uv", "pip", "install", "--quiet", f"--python={python}", "pip")
        or _install_with_system_pip(python)
    )


def _advice() -> str:
    sudo = "sudo " if os.geteuid() else ""
    return (
        f"Cannot install pip for {sys.executable}: ensurepip, uv and the system's pip are missing or failed.\n"
        "On Debian and Ubuntu, run this command, and then make again:\n\n"
        f"    {sudo}apt update && {sudo}apt install python{_VERSION}-venv\n\n"
        "Elsewhere, install pip or uv. For another interpreter, run `make clean`, and then add PYTHON=/path/to/python."
    )


def main(directory: Path) -> None:
    python, is_new = directory / "bin" / "python", not directory.exists()
    # In an existing .venv, its own interpreter runs this module, whatever its version.
    if sys.version_info < _OLDEST or (python.is_symlink() and not python.exists()):
        sys.exit(f"The Python of {directory} is too old or has been removed. Run `make clean`, and then make again.")
    if not (python.exists() and python.with_name("activate").exists()):  # A failed `python -m venv` leaves no scripts.
        venv.create(directory, symlinks=True)
    if not (_has_module(python, "pip") or _install_pip(python)):
        if is_new:
            shutil.rmtree(directory)  # The next attempt may use another interpreter.
        sys.exit(_advice())


if __name__ == "__main__":
    main(Path(sys.argv[1]))
