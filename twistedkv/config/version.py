"""Says which version and which build of twistedkv this is."""

from importlib.machinery import ExtensionFileLoader
from typing import Final

import twistedkv
from twistedkv.pb import encode

# Either all of the hot path is compiled, or none of it.
IS_COMPILED: Final = isinstance(encode.__spec__.loader, ExtensionFileLoader)


def described_version() -> str:
    """The version for people to read, such as ``0.2.0`` or ``0.2.0 (compiled)``."""
    return f"{twistedkv.__version__} (compiled)" if IS_COMPILED else twistedkv.__version__
