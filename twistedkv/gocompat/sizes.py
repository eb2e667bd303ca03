"""Sizes as etcd's tools print them, and as all of our options accept them."""

import re
from collections.abc import Mapping
from typing import Final

_UNITS: Final = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
_MAX_LENGTH: Final = 60
_AMOUNT: Final = re.compile(r"\+?(?P<number>[0-9][0-9,_]*(?:\.[0-9]+)?|\.[0-9]+)\s*(?P<unit>[a-z]*)")
_THOUSANDS: Final = re.compile(r"[1-9][0-9]{0,2}(,[0-9]{3})+(\.[0-9]+)?")

SIZE_UNITS: Final = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    letter + ending: base**power
    for power, letter in enumerate("kmgt", start=1)
    for ending, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
}


def parse_bytes(text: str) -> int:
    """Parse a size such as ``100MB`` or ``1.5GiB``. MB and M are decimal, and MiB and Mi are binary.

    Raises:
        ValueError: with the cause.
    """
    return parse_amount(text, SIZE_UNITS, "B, kB, MB, GB, TB, KiB, MiB, GiB or TiB", rounds=True)


def parse_amount(text: str, units: Mapping[str, int], known: str, *, rounds: bool) -> int:
    """Parse a decimal number with one of these units, in either case.

    Args:
        known: the units, as an error lists them.
        rounds: whether to round a fractional amount such as 1.1KiB down, instead of refusing it.

    Raises:
        ValueError: with the cause.
    """
    text = text.strip().lower()
    found = _AMOUNT.fullmatch(text) if len(text) <= _MAX_LENGTH else None
    if found is None:
        raise ValueError("an amount is a number that is not negative, with an optional unit")
    number, factor = found["number"], units.get(found["unit"])
    if factor is None:
        raise ValueError(f"unknown unit; use {known}")
    if "," in number and not _THOUSANDS.fullmatch(number):
        raise ValueError("a comma only separates thousands, as in 10,000; write a fraction with a point, as in 1.5")
    whole, _, fraction = re.sub("[,_]", "", number).partition(".")
    if fraction and factor == 1:  # In many countries, 10.000 is ten thousand.
        raise ValueError("it is not a whole number; write thousands as 10000 or 10,000")
    scale: int = 10 ** len(fraction)
    amount, rest = divmod(int(whole + fraction) * factor, scale)
    if rest and not (rounds and amount):
        raise ValueError("it is not a whole number")
    return amount


def size_text(size_bytes: int) -> str:
    """A size with two digits and a decimal unit, such as ``1.5 MB`` (Go's ``humanize.Bytes``)."""
    value, unit = float(size_bytes), 0
    while value >= 1000 and unit < len(_UNITS) - 1:
        value /= 1000
        unit += 1
    value = int(value * 10 + 0.5) / 10
    return f"{value:.1f} {_UNITS[unit]}" if unit and value < 10 else f"{value:.0f} {_UNITS[unit]}"
