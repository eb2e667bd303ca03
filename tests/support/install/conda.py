"""Programs from conda-forge."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

_TIMEOUT_S: Final = 1800


def install(directory: Path, *packages: str) -> None:
    """Install packages into an empty directory, with ``micromamba``, ``mamba`` or ``conda``."""
    installer = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
    if installer is None:
        raise FileNotFoundError("micromamba is not installed")
    directory.rmdir()  # the installer refuses a directory that exists
    subprocess.run(
        [installer, "create", "--yes", "--quiet", "--prefix", directory, "--channel", "conda-forge", *packages],
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        timeout=_TIMEOUT_S,
        check=True,
    )
