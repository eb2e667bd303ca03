"""The storage plugins in ``examples/plugins``, which ``docs/plugins.md`` describes."""

import shutil
from pathlib import Path
from typing import Final

from tests.support.manual.examplefiles import EXAMPLES

PLUGINS: Final = EXAMPLES / "plugins"


def source_of(name: str) -> str:
    """The text of a plugin's module."""
    return (PLUGINS / name / f"twistedkv_{name}.py").read_text()


def copy_plugin(name: str, directory: Path) -> None:
    """Copy a plugin's package, because building, importing or testing it leaves files beside it."""
    directory.mkdir(parents=True)
    for file in ("pyproject.toml", f"twistedkv_{name}.py", f"test_twistedkv_{name}.py"):
        shutil.copy(PLUGINS / name / file, directory)
