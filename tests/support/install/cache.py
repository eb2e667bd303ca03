"""Programs that are built or installed once for the tests, and kept outside the checkout."""

import fcntl
import os
import shutil
from collections.abc import Callable
from pathlib import Path


def cached(name: str) -> Path:
    """Return the path of a directory in the user's cache. The directory exists when its content is complete."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "twistedkv" / name


def build_once(directory: Path, build: Callable[[Path], object]) -> None:
    """Create ``directory`` unless it exists. ``build`` fills an empty directory, which is then renamed."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with open(directory.with_name(directory.name + ".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several checkouts may share the cache
        if directory.exists():
            return
        unfinished = directory.with_name(directory.name + ".new")
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir()
        build(unfinished)
        unfinished.rename(directory)
