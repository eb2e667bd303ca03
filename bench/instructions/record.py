"""The recorded figures, and what to compare with where they do not hold.

A figure holds only for the same interpreter, libraries and processor. Anywhere else, the commit that has recorded the
figures is counted again, and takes their place.
"""

import json
import platform
import sqlite3
import ssl
import subprocess
import sys
import zlib
from dataclasses import asdict, dataclass
from enum import Enum
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory

FILE = Path("bench/instructions/recorded.json")  # The path is relative to a checkout.
MAX_RISE = 0.03
MAX_FALL = 0.05  # A recorded figure that is much too high would hide the next slowdown.

_LIBRARIES = ("twisted", "zope.interface", "protobuf", "sqlalchemy", "google-crc32c", "prometheus-client")
# The file names of the native libraries begin with these prefixes.
_NATIVE = ("libpython", "libc.so", "libssl", "libcrypto", "libsqlite3")


class NoReferenceError(Exception):
    """There are no figures to compare with."""


class Verdict(Enum):
    """How a count compares with its reference."""

    SAME = "ok"
    SLOWER = "SLOWER"
    FASTER = "FASTER"

    @classmethod
    def of(cls, counted: int, reference: int) -> Verdict:
        """Compare two counts of instructions."""
        if counted >= reference * (1 + MAX_RISE):
            return cls.SLOWER
        return cls.FASTER if counted <= reference * (1 - MAX_FALL) else cls.SAME


@dataclass(frozen=True, slots=True)
class Record:
    """The instructions of each operation, and all that they depend on besides twistedkv."""

    instructions: dict[str, int]
    environment: dict[str, str]

    @classmethod
    def read(cls, checkout: Path) -> Record:
        """The record in a checkout."""
        return cls(**json.loads((checkout / FILE).read_text()))

    def write(self, checkout: Path) -> None:
        """Replace the record in a checkout."""
        (checkout / FILE).write_text(json.dumps(asdict(self), indent=2) + "\n")


def this_environment() -> dict[str, str]:
    """See :class:`Record`. Distributions patch programs without changing their versions, so files have checksums."""
    valgrind = subprocess.run(["valgrind", "--version"], capture_output=True, text=True, check=True)
    mapped = {Path(line.split(maxsplit=5)[-1]) for line in Path("/proc/self/maps").read_text().splitlines()}
    programs = [Path(sys.executable), *sorted(path for path in mapped if path.name.startswith(_NATIVE))]
    features = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith(("flags", "Feat"))]
    return {
        "processor": f"{platform.machine()} {zlib.crc32(''.join(features[:1]).encode()):08x}",
        "valgrind": valgrind.stdout.strip(),
        "python": sys.version,
        "openssl": ssl.OPENSSL_VERSION,
        "sqlite": sqlite3.sqlite_version,
        "binaries": f"{zlib.crc32(b''.join(path.read_bytes() for path in programs)):08x}",
        **{name: metadata.version(name) for name in _LIBRARIES},
    }


def reference(checkout: Path, environment: dict[str, str]) -> dict[str, int]:
    """The instructions of each operation that the code should need in this environment.

    Raises:
        NoReferenceError: the figures were recorded elsewhere, and their commit cannot be counted here.
    """
    recorded = Record.read(checkout)
    if recorded.environment == environment:
        return recorded.instructions
    different = [name for name, value in environment.items() if recorded.environment.get(name) != value]
    print(f"The figures were recorded with another {', '.join(different)}; counting their commit here.", flush=True)
    try:
        return _count_commit(checkout, _recording_commit(checkout))
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoReferenceError(f"the commit of the recorded figures cannot be counted: {error}") from error


def _recording_commit(checkout: Path) -> str:
    if _git(checkout, "status", "--porcelain", "--", FILE):
        raise NoReferenceError(f"{FILE} is not committed")
    commit = _git(checkout, "log", "--max-count=1", "--format=%H", "--", FILE)
    is_shallow = _git(checkout, "rev-parse", "--is-shallow-repository") == "true"
    # The oldest commit of a shallow clone seems to add every file. Its code may be slower than the recorded one.
    if not commit or (is_shallow and not _git(checkout, "log", "--max-count=1", "--format=%P", commit)):
        raise NoReferenceError("this clone lacks the commit of the recorded figures; run `git fetch --unshallow`")
    return commit


def _count_commit(checkout: Path, commit: str) -> dict[str, int]:
    """Let the code of a commit record its own figures, in a temporary directory."""
    with TemporaryDirectory(prefix="twistedkv-reference-") as name:
        copy = Path(name)
        _git(checkout, "archive", f"--output={copy / 'code.tar'}", commit)
        for command in (["tar", "-xf", "code.tar"], [sys.executable, "-m", "bench.instructions", "--record"]):
            subprocess.run(command, cwd=copy, stdout=subprocess.DEVNULL, check=True)
        return Record.read(copy).instructions


def _git(checkout: Path, *arguments: str | Path) -> str:
    done = subprocess.run(["git", *map(str, arguments)], cwd=checkout, stdout=subprocess.PIPE, text=True, check=True)
    return done.stdout.strip()
