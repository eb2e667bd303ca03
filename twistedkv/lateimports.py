"""Lets a long-running process import at its start what its functions would import later.

An upgrade replaces the files under a running process. A module that is imported after that belongs to another release
than the rest, or no longer exists.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

# These patterns rely on the project's formatter. Parsing all modules would double the time of a start.
_FOR_TYPES: Final = re.compile(r"\nif (?:\w+\.)?TYPE_CHECKING:.*(?:\n(?: .*)?(?=\n))*")
_LATE_IMPORT: Final = re.compile(r"\n ++(?:import ([\w.]+)(?= as |  #|\n)|from ([\w.]+) import (\([^)]*|[\w, ]+))")


def import_ahead(*modules: str, without: Collection[str] = ()) -> None:
    """Import ``modules``, and whatever a function in one of our loaded modules imports, directly or not.

    This installs the default reactor if there is none.

    Args:
        without: modules or top-level packages that this process will not need.
    """
    wanted: list[tuple[str, list[str]]] = [(module, []) for module in modules]
    searched: set[str] = set()
    while (ours := {name for name in list(sys.modules) if name.startswith("twistedkv.")} - searched) or wanted:
        searched |= ours
        for name in sorted(ours):
            wanted += _late_imports(name)
        for module, names in wanted:
            if module not in without and module.partition(".")[0] not in without:
                with suppress(Exception):  # An extra may be missing or broken. The code that needs it reports that.
                    __import__(module, fromlist=[name for name in names if f"{module}.{name}" not in without])
        wanted = []


def _late_imports(module: str) -> list[tuple[str, list[str]]]:
    """The modules that the functions of a loaded module import, each with the names that they take from it."""
    path = Path(getattr(sys.modules[module], "__file__", None) or "")
    try:  # The source of a compiled module is beside it.
        source = path.with_name(f"{path.name.partition('.')[0]}.py").read_text("utf-8")
    except (OSError, ValueError):  # The installation has no source files.
        return []
    statements = _LATE_IMPORT.findall(_FOR_TYPES.sub("", source))
    return [(plain or parent, re.findall(r"\w+", names)) for plain, parent, names in statements]
