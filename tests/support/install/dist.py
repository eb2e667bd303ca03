"""Finds the packages that ``make dist`` has built."""

from pathlib import Path

import twistedkv
from tests import ROOT

_NAME = f"twistedkv-{twistedkv.__version__}"
SOURCE_ARCHIVE = f"{_NAME}.tar.gz"
PLAIN_WHEEL = f"{_NAME}-py3-none-any.whl"
COMPILED_WHEEL = f"{_NAME}-cp3*-manylinux*.whl"


def built(pattern: str) -> Path:
    """Return the package in ``dist/`` whose name matches ``pattern``."""
    for path in (ROOT / "dist").glob(pattern):
        return path
    raise FileNotFoundError(f"this test needs dist/{pattern}: run `make dist`")
