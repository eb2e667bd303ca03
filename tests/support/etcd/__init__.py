"""The binaries of etcd that tests compare with, built once from Go modules and kept outside the checkout.

Each version has a directory here with its ``go.mod`` and ``go.sum``. ``make etcd`` builds the versions that are
missing; the tests only use the result.
"""

import os
import subprocess
import sys
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from tests.support.install.cache import build_once, cached

REFERENCE: Final = "3.5.33"  # The default for comparisons: the last release with the v2 API.
V3_6: Final = "3.6.14"
V3_7: Final = "3.7.4"  # The release whose v3 API twistedkv implements.
VERSIONS: Final = (REFERENCE, V3_6, V3_7)

_MODULES: Final = ("go.etcd.io/etcd/server/v3", "go.etcd.io/etcd/etcdctl/v3", "go.etcd.io/etcd/etcdutl/v3")
_HERE: Final = Path(__file__).resolve().parent
_BUILD_TIMEOUT_S: Final = 1800
# etcd's releases have Go's first JSON encoder. The default of Go 1.27 writes invalid UTF-8 differently.
_EXPERIMENT: Final = "nojsonv2"


def etcd_binary(name: str = "etcd", version: str = REFERENCE) -> Path:
    """Return the path of ``etcd``, ``etcdctl`` or ``etcdutl`` of a version.

    Raises:
        FileNotFoundError: it is not built.
    """
    built = _directory(version) / name
    if not built.exists():
        raise FileNotFoundError(f"{name} {version} is not built: run `make etcd`, which needs Go")
    return built


def _build(version: str, directory: Path) -> None:
    """Build the three programs of a version with one command, which links them in parallel."""
    # The binaries are stripped, so the compiler need not write debug information. That does not change their code.
    flags = ("-trimpath", "-gcflags=all=-dwarf=false", "-ldflags=-s -w")
    subprocess.run(
        ["go", "build", *flags, "-o", directory, *_MODULES],
        cwd=_HERE / version,
        # With this GOGC, the compiler collects garbage less often.
        env={**os.environ, "CGO_ENABLED": "0", "GOEXPERIMENT": _EXPERIMENT, "GOGC": "400"},
        stdin=subprocess.DEVNULL,
        timeout=_BUILD_TIMEOUT_S,
        check=True,
    )
    (directory / "server").rename(directory / "etcd")


def _directory(version: str) -> Path:
    """The directory for the binaries of a version. It depends on the content of ``go.sum``."""
    sums = sha256((_HERE / version / "go.sum").read_bytes()).hexdigest()[:12]
    return cached(f"etcd-{version}-{_EXPERIMENT}-{sums}")


def main() -> None:
    """Build the versions that are missing, and print the directories of all versions."""
    for version in VERSIONS:
        try:
            build_once(_directory(version), partial(_build, version))
        except (OSError, subprocess.SubprocessError) as error:
            sys.exit(f"cannot build etcd {version}, which needs Go (https://go.dev/dl): {error}")
        sys.stdout.write(f"{_directory(version)}\n")
