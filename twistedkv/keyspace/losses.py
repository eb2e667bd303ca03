"""Finds the settings of a file that typed settings may read differently, because keys have neither types nor quotes."""

import json
import re
from collections import Counter
from collections.abc import Collection
from typing import Final

from twistedkv.keyspace.parsing import Unquoted, Warn
from twistedkv.text.printable import printable

_MAX_NAMED: Final = 20  # A warning names this many keys, and counts the others.

_JSON_START: Final = re.compile(r'\s*(?:[-"[{\d]|true|false|null|NaN|Inf)')  # Failed parsing is slow.
_READER: Final = "the Python client's settings loader (mirror_settings)"
_QUOTES: Final = f"quotes are not stored, so {_READER} needs the type str for"
_SPELLING: Final = f"{_READER} reads a value that is not JSON as a string, so it needs a declared type for"
_TRIMMED: Final = f"{_READER} removes the final line breaks or the byte order mark of"
_INDEXES: Final = f"names that count from 0 are stored like a list, so {_READER} needs the type dict for"
_SLASHES: Final = f"a slash separates names, so {_READER} may not restore the name of"


class ImportLosses:
    """Collects the affected keys of one file, for one warning of each kind."""

    def __init__(self) -> None:
        self._named: dict[str, list[str]] = {}
        self._counts = Counter[str]()

    def check_value(self, key: bytes, value: object) -> None:
        if isinstance(value, Unquoted):
            if not _is_json(value):
                self._add(_SPELLING, key)
        elif isinstance(value, str):
            if value.endswith(("\r", "\n")) or value.startswith("\N{BYTE ORDER MARK}"):
                self._add(_TRIMMED, key)
            if _is_json(value) or value.strip() in ("", "~"):
                self._add(_QUOTES, key)

    def check_names(self, folder: bytes, names: Collection[bytes]) -> None:
        if all(b"%d" % index in names for index in range(len(names))):
            self._add(_INDEXES, folder)
        for name in names:
            # A leading slash remains visible as a double slash, so the mirror restores the name or warns of it.
            if not name or name.find(b"/") > 0:
                self._add(_SLASHES, folder + name)

    def report(self, warn: Warn) -> None:
        for loss, named in self._named.items():
            others = self._counts[loss] - len(named)
            warn(f"{loss} {', '.join(named)}" + (f" and {others:,} more" if others else ""))

    def _add(self, loss: str, key: bytes) -> None:
        self._counts[loss] += 1
        if self._counts[loss] <= _MAX_NAMED:
            self._named.setdefault(loss, []).append(printable(key))


def _is_json(text: str) -> bool:
    if not _JSON_START.match(text):
        return False
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return False
    return True
