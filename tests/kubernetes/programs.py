"""The programs of Kubernetes: from the directory in ``TWISTEDKV_KUBERNETES``, from conda-forge, or on the ``PATH``.

``python -m tests.kubernetes.programs`` installs those of conda-forge outside the checkout if any program is missing. It
needs ``micromamba``, ``mamba`` or ``conda``. It also builds Kubernetes' tests of its storage, which needs Go.
"""

import os
import shutil
import subprocess
import sys
from hashlib import sha256
from pathlib import Path
from typing import Final

from tests.support.install.cache import build_once, cached
from tests.support.install.conda import install
from tests.support.programs import require

VERSION: Final = "1.34.3"
_NAMES: Final = ("kube-apiserver", "kube-controller-manager", "kubectl", "kubeadm")
_INSTALLED: Final = cached(f"kubernetes-{VERSION}")
_STORAGE_MODULE: Final = Path(__file__).parent / "storage"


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


def storage_tests() -> Path:
    """Return the path of the program with Kubernetes' tests of its storage. It is built once for each ``storage/``."""
    sources = sorted(filter(Path.is_file, _STORAGE_MODULE.rglob("*")))
    digest = sha256(b"".join(map(Path.read_bytes, sources))).hexdigest()[:12]

    def build(directory: Path) -> None:
        # These are the flags of `make etcd`, so Go reuses the packages that it has compiled there.
        flags = ("-trimpath", "-gcflags=all=-dwarf=false", "-ldflags=-s -w")
        go = require("go", package="golang-go")
        command = [go, "test", "-c", *flags, "-o", str(directory), "k8s.io/apiserver/pkg/storage/etcd3"]
        subprocess.run(command, cwd=_STORAGE_MODULE, env=os.environ | {"CGO_ENABLED": "0"}, timeout=1800, check=True)

    build_once(directory := cached(f"kubernetes-storage-tests-{digest}"), build)
    return directory / "etcd3.test"


def _find(name: str) -> str | None:
    if directory := os.environ.get("TWISTEDKV_KUBERNETES"):
        return shutil.which(name, path=directory)
    return shutil.which(name, path=_INSTALLED / "bin") or shutil.which(name)


def _install(directory: Path) -> None:
    """Install the programs from conda-forge."""
    install(directory, *(f"{name}={VERSION}" for name in ("kubernetes-server", "kubernetes-client")))


if __name__ == "__main__":
    try:
        if not all(map(_find, _NAMES)) and "TWISTEDKV_KUBERNETES" not in os.environ:
            build_once(_INSTALLED, _install)
        storage_tests()
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"cannot install Kubernetes: {error}")
