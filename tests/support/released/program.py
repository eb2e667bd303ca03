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

# The commit of each release that later releases are tested against.
COMMITS: Final = {
    "0.1.0": "7b2782e",
    "0.1.1": "ac89dbc",
    "0.8.0": "27f6853e",
    "0.15.0": "ac89e85f",
    "1.0.0": "4d4a38c1",
    "1.1.0": "ae6109bc",
    "1.2.0": "367bc753",
    "1.5.0": "3233a5e5",
}
_EXTRAS: Final = ("mysql", "postgres")  # pip only warns of one that a release lacks.
_INSTALL_TIMEOUT_S: Final = 900


class EarlierProcess(TwistedkvProcess):
    """A member that runs an earlier release until :meth:`upgrade`."""

    release = "0.1.0"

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


class Release011Process(EarlierProcess):
    """A member that runs 0.1.1 until :meth:`upgrade`."""

    release = "0.1.1"


class Release080Process(EarlierProcess):
    """A member that runs 0.8.0 until :meth:`upgrade`. It has encryption, changes in backups, and revocations."""

    release = "0.8.0"


class Release0150Process(EarlierProcess):
    """A member that runs 0.15.0 until :meth:`upgrade`. Its backups also have trust files."""

    release = "0.15.0"


class Release100Process(EarlierProcess):
    """A member that runs 1.0.0 until :meth:`upgrade`. It also has quotas."""

    release = "1.0.0"


class Release110Process(EarlierProcess):
    """A member that runs 1.1.0 until :meth:`upgrade`. Its database also has the position of the last compaction."""

    release = "1.1.0"


class Release120Process(EarlierProcess):
    """A member that runs 1.2.0 until :meth:`upgrade`. Its agents also store nodes, flags, sessions and locks."""

    release = "1.2.0"


class Release130Process(EarlierProcess):
    """A member that runs 1.3.0 until :meth:`upgrade`. Its agents also store boot IDs, and the capitals of nodes."""

    release = "1.3.0"


class Release140Process(EarlierProcess):
    """A member that runs 1.4.0 until :meth:`upgrade`. Its users can also be workloads, named by their SPIFFE ID."""

    release = "1.4.0"


class Release150Process(EarlierProcess):
    """A member that runs 1.5.0 until :meth:`upgrade`. It stores nothing that 1.4.0 does not."""

    release = "1.5.0"


PROCESSES: Final = {kind.release: kind for kind in (EarlierProcess, *EarlierProcess.__subclasses__())}


@dataclass(frozen=True, slots=True)
class EarlierTkv:
    """The ``tkv`` of an earlier release, for :func:`tests.support.clients.programs.run`."""

    release: str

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


def main() -> None:
    """Install the releases that are missing."""
    for release in COMMITS:
        try:
            build_once(_directory(release), partial(_install, release))
        except (OSError, subprocess.SubprocessError) as error:
            sys.exit(f"cannot install twistedkv {release}, which needs a clone with the whole history: {error}")


if __name__ == "__main__":
    main()
