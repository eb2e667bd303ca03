"""With encryption, no plain value reaches a file, the database or the bucket, not even for a moment."""

import os
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.simulation.checks.truth import Violation
from tests.support.security.encryption import MARKER

_DESCRIPTORS = Path("/proc/self/fd")


def check_secrecy(world: Any) -> None:
    """Search all that is stored for the marker, which is in each value.

    Raises:
        Violation: it was found.
    """
    for name, content in _stored(world):
        if MARKER in content:
            raise Violation(f"{name} has a plain value")


def _stored(world: Any) -> Iterator[tuple[str, bytes]]:
    for name, content in world.bucket.items():
        yield f"the backup {name}", content
        with suppress(zlib.error):  # compression would hide the marker
            yield f"the backup {name}", zlib.decompress(content, wbits=zlib.MAX_WBITS | 32)
    for machine in world.cluster.everything():
        yield f"the database of {machine.name}", machine.database.in_memory()
    for folder, _, names in os.walk(world.directory):
        for name in names:
            yield f"{folder}/{name}", Path(folder, name).read_bytes()
    yield from _without_names(world.directory)


def _without_names(directory: Path) -> Iterator[tuple[str, bytes]]:
    """The open temporary files, which are on the disk although no directory lists them."""
    for descriptor in _DESCRIPTORS.iterdir():
        with suppress(FileNotFoundError):  # that of the listing itself
            name = os.readlink(descriptor)
            if name.startswith(str(directory)) and name.endswith(" (deleted)") and descriptor.is_file():
                yield name, descriptor.read_bytes()
