"""Expands ``~`` in paths. A shell does not do so in ``--option=~/path``, and nothing does in a configuration file."""

import os

_SQLITE = "sqlite:///"


def expand_home(path: str) -> str:
    """Replace ``~`` or ``~user`` at the beginning of a path, or of the path in an SQLite URL, with the home directory.

    A path that exists as it is written stays unchanged, because releases before 1.1 created a directory named ``~``.
    """
    if path.startswith(_SQLITE):
        return _SQLITE + expand_home(path.removeprefix(_SQLITE))
    return os.path.expanduser(path) if path.startswith("~") and not os.path.lexists(path) else path
