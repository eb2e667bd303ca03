"""The programs of earlier releases, installed once from this repository's history and kept outside the checkout.

``make test-long`` installs them before the tests run (``python -m tests.support.released.program``); the tests only
use the result. Each has the dependencies that it declares.
"""

import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

from tests import ROOT
from tests.support.install.cache import build_once, cached
from tests.support.servers.launchers.processes import TwistedkvProcess
from tests.support.servers.launchers.warm import WarmProcess

PREVIOUS: Final = "1.5.0"  # Mixed clusters, standbys, agents and benchmarks are tested only with this release.
# The commit of that release, and one commit for each version of a stored format.
COMMITS: Final = {
    "0.1.0": "7b2782e",  # Schema 2, and log 1.
    "0.1.1": "ac89dbc",  # Schema 3, and the log in PostgreSQL.
    "0.8.0": "27f6853e",  # Schema 6, changes in backups, encryption, and the certificate registry.
    "0.15.0": "ac89e85f",  # Trust files in backups.
    "1.0.0": "4d4a38c1",  # Quotas, and feature level 4.
    "1.1.0": "ae6109bc",  # The position of the last compaction, and the definitions of Consul's services.
    "1.2.0": "367bc753",  # Consul's nodes, flags, sessions and locks.
    "1.5.0": "3233a5e5",  # Boot IDs of sessions, the capitals of nodes, and the users of workloads.
}
_ARCHIVED: Final = ("0.1.0", "0.1.1")  # The tests read the archives that these have written, and do not run them.
_EXTRAS: Final = ("mysql", "postgres")  # pip only warns of one that a release lacks.
_INSTALL_TIMEOUT_S: Final = 900


class EarlierProcess(TwistedkvProcess):
    """A member that runs an earlier release until :meth:`upgrade`."""

    release = PREVIOUS

    def __init__(self, *arguments: Any, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self.is_upgraded = False

    def upgrade(self) -> None:
        """Stop it if it is running, and start this release with the same data and ports."""
        self.stop()
        self.is_upgraded = True
        self.start()

    def _launch(self, output: BinaryIO, errors: BinaryIO) -> subprocess.Popen[bytes] | WarmProcess:
        if self.is_upgraded:
            return super()._launch(output, errors)
        packages = _installed(self.release)
        return subprocess.Popen(
            [*_command("twisted.scripts.twistd"), *self._arguments()],
            stdout=output,
            stderr=errors,
            stdin=subprocess.DEVNULL,
            env={**self._environment(), "PYTHONPATH": str(packages)},
            cwd=packages,
        )


@dataclass(frozen=True, slots=True)
class EarlierTkv:
    """The ``tkv`` of an earlier release, for :func:`tests.support.clients.programs.run`."""

    release: str = PREVIOUS

    def start(
        self, arguments: Sequence[str], environment: Mapping[str, str], directory: Path, streams: Sequence[int]
    ) -> subprocess.Popen[bytes]:
        """Start it with these file descriptors as standard input, standard output and standard error."""
        stdin, stdout, stderr = streams
        return subprocess.Popen(
            [*_command("twistedkv.cli.main"), *arguments],
            stdout=stdout,
            stderr=stderr,
            stdin=stdin,
            env={**environment, "PYTHONPATH": str(_installed(self.release))},
            cwd=directory,
        )


def _command(module: str) -> list[str]:
    """The command that calls ``run`` of a module, without the packages of this environment."""
    return [sys.executable, "-S", "-c", f"from {module} import run; run()"]


def _installed(release: str) -> Path:
    """The directory of the packages of a release, which must exist."""
    packages = _directory(release)
    if not packages.exists():
        raise FileNotFoundError(f"twistedkv {release} is not installed: run `python -m {__name__}`")
    return packages


def _install(release: str, directory: Path) -> None:
    """Install an earlier release with its dependencies."""
    sources = directory / "sources.tar.gz"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-warn-conflicts"]
    for command in (
        ["git", "archive", f"--prefix=twistedkv-{release}/", f"--output={sources}", COMMITS[release]],
        [*pip, f"--target={directory}", f"{sources}[{','.join(_EXTRAS)}]"],
    ):
        subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, timeout=_INSTALL_TIMEOUT_S, check=True)


def _directory(release: str) -> Path:
    """The directory of the installed packages, some of which are compiled for this version of Python."""
    return cached(f"twistedkv-{COMMITS[release]}-{'-'.join(_EXTRAS)}-{sys.implementation.cache_tag}")


def install(release: str) -> None:
    """Install a release if it is missing, or exit with the reason why that is not possible."""
    try:
        build_once(_directory(release), partial(_install, release))
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"cannot install twistedkv {release}, which needs a clone with the whole history: {error}")


if __name__ == "__main__":
    for each in sys.argv[1:] or [release for release in COMMITS if release not in _ARCHIVED]:
        install(each)
