"""The package etcd3 for Node.js, which npm installs once outside the checkout."""

import subprocess
from pathlib import Path
from typing import Final

from tests.support.install.cache import build_once, cached
from tests.support.programs import require
from tests.support.servers.launchers.processes import HANG_S

_PACKAGE: Final = "etcd3@1.1.2"


def node_modules() -> Path:
    """Return a directory ``node_modules`` that has the package."""
    build_once(directory := cached(_PACKAGE), _install)
    return directory / "node_modules"


def _install(directory: Path) -> None:
    command = [require("npm", package="npm"), "install", "--prefix", directory, "--no-audit", "--no-fund", "--silent"]
    subprocess.run([*command, _PACKAGE], stdin=subprocess.DEVNULL, timeout=HANG_S, check=True)
