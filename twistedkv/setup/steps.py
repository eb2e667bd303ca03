"""The kinds of steps, and how to run one."""

import os
import shlex
import subprocess
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

PREAMBLE: Final = "set -e\numask 077\n"  # Every script begins with these lines.

_CHECKSUM: Final = "# `tkv setup` does not replace this file once you have edited it. Checksum:"
_CLIENT_PREFIXES: Final = ("TWISTEDKVCTL_", "ETCDCTL_")  # These variables could send a command to another cluster.


class InstallError(Exception):
    """The member cannot be set up. The message says why, and ``hint`` says what to do."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


@dataclass(frozen=True, slots=True)
class Step:
    """One change to the machine."""

    title: str
    script: str
    is_done: Callable[[], bool]
    on_failure: Callable[[], str] = lambda: ""  # This may return a better message than the script's output.

    def run(self) -> None:
        """Run the script.

        Raises:
            InstallError: it has failed.
        """
        done = shell(self.script)
        if done.returncode:
            reason = self.on_failure() or done.stdout.strip()
            raise InstallError(f"this step has failed: {reason}", "correct that, and run the command again")


def shell(script: str) -> subprocess.CompletedProcess[str]:
    """Run a script. It is not an argument of the shell, because other users could read the secrets in it."""
    variables = {name: text for name, text in os.environ.items() if not name.startswith(_CLIENT_PREFIXES)}
    return subprocess.run(
        ["/bin/sh"],
        input=f"{PREAMBLE}{{\n{script}\n}} </dev/null",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=variables,
        encoding="utf-8",
        errors="surrogateescape",
        check=False,
    )


def succeeds(script: str) -> bool:
    """Run a script that changes nothing, and return whether its status is 0."""
    return shell(script).returncode == 0


def writing(path: Path, text: str, mode: int) -> Step:
    """A step that writes a file, unless it has this text or has been edited."""
    content, target, temporary = _with_checksum(text), shlex.quote(str(path)), shlex.quote(f"{path}.new")
    script = f"cat > {temporary} <<'EOF'\n{content}EOF\nchmod {mode:o} {temporary}\nmv {temporary} {target}"
    if not path.parent.is_dir():
        script = f"install -d {shlex.quote(str(path.parent))}\n{script}"
    return Step(f"Write {path}", script, lambda: is_edited(path) or _read(path) == content)


def is_edited(path: Path) -> bool:
    """Whether a file has content that :func:`writing` has not written, in this release or another one."""
    content = _read(path)
    return content is not None and content != _with_checksum(content.rpartition(f"\n{_CHECKSUM}")[0])


def _with_checksum(text: str) -> str:
    return f"{text}\n{_CHECKSUM} {zlib.crc32(text.encode(errors='surrogateescape')):08x}\n"


def _read(path: Path) -> str | None:
    with suppress(FileNotFoundError):
        return path.read_text("utf-8", "surrogateescape")
    return None
