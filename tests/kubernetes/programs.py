"""The programs of Kubernetes: from the directory in ``TWISTEDKV_KUBERNETES``, from conda-forge, or on the ``PATH``.

``python -m tests.kubernetes.programs`` installs those of conda-forge outside the checkout if any program is missing. It
needs ``micromamba``, ``mamba`` or ``conda``.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.support.install.cache import build_once, cached
from tests.support.install.conda import install

VERSION: Final = "1.34.3"
_NAMES: Final = ("kube-apiserver", "kube-controller-manager", "kubectl", "kubeadm")
_INSTALLED: Final = cached(f"kubernetes-{VERSION}")


def program(name: str) -> Path:
    """Return the path of one of Kubernetes' programs.

    Raises:
        FileNotFoundError: it is not installed.
    """
    found = _find(name)
    if found is None:
        raise FileNotFoundError(
            f"this test needs {name}: name its directory in TWISTEDKV_KUBERNETES, "
            "or install micromamba and run `python -m tests.kubernetes.programs`"
        )
    return Path(found)


def _find(name: str) -> str | None:
    if directory := os.environ.get("TWISTEDKV_KUBERNETES"):
        return shutil.which(name, path=directory)
    return shutil.which(name, path=_INSTALLED / "bin") or shutil.which(name)


def _install(directory: Path) -> None:
    """Install the programs from conda-forge."""
    install(directory, *(f"{name}={VERSION}" for name in ("kubernetes-server", "kubernetes-client")))


if __name__ == "__main__" and not all(map(_find, _NAMES)) and "TWISTEDKV_KUBERNETES" not in os.environ:
    try:
        build_once(_INSTALLED, _install)
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"cannot install Kubernetes: {error}")
