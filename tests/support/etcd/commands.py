"""The commands and options of etcd's tools, read from their shell completion."""

import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

Surface = dict[str, frozenset[str]]
"""The options of each command, by its full name such as ``member add``. Those of all commands have the name ""."""

_HELP: Final = ("help", "--help")


def surface(binary: Path) -> Surface:
    """Ask ``etcdctl`` or ``etcdutl`` for all its commands and options."""
    found: Surface = {}
    level: list[tuple[str, ...]] = [()]
    with ThreadPoolExecutor(4) as pool:
        while level:
            answers = list(pool.map(lambda path: _inside(binary, path), level))
            for path, (commands, options) in zip(level, answers, strict=True):
                if path and not commands:
                    found[" ".join(path)] = options
            level = [(*path, name) for path, (names, _) in zip(level, answers, strict=True) for name in names]
    everywhere = frozenset.intersection(*found.values()) | _hidden(binary)
    return {"": everywhere, **{name: options - everywhere for name, options in sorted(found.items())}}


def _inside(binary: Path, path: tuple[str, ...]) -> tuple[list[str], frozenset[str]]:
    """Return the subcommands and options of a command."""
    words = [] if path[-1:] == ("completion",) else list(_completed(binary, *path, ""))
    required = [word for word in words if word.startswith("-")]  # only these are completed until they are there
    given = [f"{option}=x" for option in required]
    return [word for word in words if word not in required], frozenset(
        (*required, *_completed(binary, *path, *given, "--"))
    )


def _completed(binary: Path, *words: str) -> Iterator[str]:
    for line in _output(binary, "__complete", *words).splitlines():
        name, tab, _ = line.partition("\t")
        if tab and name not in _HELP:
            yield name


def _hidden(binary: Path) -> frozenset[str]:
    """The options of all commands, which etcdctl 3.7 does not complete."""
    return frozenset(re.findall(r"(?m)^ .*?(--[a-z-]+)", _output(binary, "options"))) - set(_HELP)


def _output(binary: Path, *arguments: str) -> str:
    """Return the output of a command; empty if it does not exist."""
    done = subprocess.run([binary, *arguments], capture_output=True, text=True, check=False)
    return "" if done.returncode else done.stdout
