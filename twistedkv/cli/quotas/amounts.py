"""Limits as people type them: ``100MB``, ``1.5GiB``, ``10k``, ``10,000``, ``500/s`` and ``none``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from fractions import Fraction
from typing import Final

NONE: Final = "none"

_NO_LIMIT: Final = (NONE, "unlimited", "off")
_MAX_LIMIT: Final = 2**63 - 1  # The fields of Quota are int64.
_MAX_LENGTH: Final = 60
_AMOUNT: Final = re.compile(r"(?P<number>[0-9][0-9,_]*(?:\.[0-9]+)?|\.[0-9]+)\s*(?P<unit>[a-z]*)")
_THOUSANDS: Final = re.compile(r"[1-9][0-9]{0,2}(,[0-9]{3})+(\.[0-9]+)?")
_PER_SECOND: Final = re.compile(r"\s*/\s*(s|sec|second)$")
_COUNT_UNITS: Final = {"": 1, "k": 10**3, "m": 10**6}
_SIZE_UNITS: Final = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    letter + ending: base**power
    for power, letter in enumerate("kmgt", start=1)
    for ending, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
}


def parse_size(text: str) -> int | None:
    """A number of bytes, or None for no limit. MB and M are decimal, and MiB and Mi are binary.

    Raises:
        ValueError: with the cause.
    """
    return _parse(text, _SIZE_UNITS, "B, kB, MB, GB, TB, KiB, MiB, GiB or TiB", "100MB", rounds=True)


def parse_count(text: str) -> int | None:
    """A number of keys, watches or leases; see :func:`parse_size`."""
    return _parse(text, _COUNT_UNITS, "k for thousands or M for millions", "10000", rounds=False)


def parse_rate(text: str) -> int | None:
    """A number of requests in a second; see :func:`parse_size`."""
    count = _PER_SECOND.sub("", text.strip().lower())
    if "/" in count:
        raise ValueError("a rate is the number of requests in one second, such as 500 or 500/s")
    return parse_count(count)


def _parse(text: str, units: Mapping[str, int], known: str, example: str, *, rounds: bool) -> int | None:
    """Parse an amount.

    With ``rounds``, an amount with a unit may be fractional, such as 1.1KiB, and is rounded down.
    """
    text = text.strip().lower()
    if text in _NO_LIMIT:
        return None
    if not text:  # An unset variable in the user's script must not lift the limit.
        raise ValueError(f"it is empty; give an amount such as {example}, or {NONE} to lift the limit")
    if text.startswith("-"):
        raise ValueError(f"a limit cannot be negative; {NONE} lifts it")
    found = _AMOUNT.fullmatch(text.removeprefix("+")) if len(text) <= _MAX_LENGTH else None
    if found is None:
        raise ValueError(f"expected an amount such as {example}, or {NONE}")
    number, factor = found["number"], units.get(found["unit"])
    if factor is None:
        raise ValueError(f"unknown unit; use {known}")
    if "," in number and not _THOUSANDS.fullmatch(number):
        raise ValueError("a comma only separates thousands, as in 10,000; write a fraction with a point, as in 1.5")
    amount = Fraction(re.sub("[,_]", "", number)) * factor
    if "." in number and factor == 1:  # In many countries, 10.000 is ten thousand.
        raise ValueError("expected a whole number; write thousands as 10000 or 10,000")
    if amount.denominator != 1 and not (rounds and amount >= 1):
        raise ValueError("expected a whole number")
    if amount > _MAX_LIMIT:
        raise ValueError(f"it is too large; {NONE} lifts the limit")
    return int(amount)
