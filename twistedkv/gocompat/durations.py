"""Durations as Go reads and prints them, with the additional units that all of our options accept."""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

_NS_PER_S: Final = 1_000_000_000
_SMALL_UNITS: Final = ((1_000_000, "ms"), (1_000, "µs"), (1, "ns"))
_PART: Final = re.compile(r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+) ?([^0-9. ]+) ?")
_WIRE_SYNTAX: Final = re.compile(r"0|([0-9.]+([nuµμm]?s|[mhd]))+")

DURATION_UNITS_S: Final[Mapping[str, float]] = {
    "ns": 1e-9,
    **dict.fromkeys(("us", "µs", "μs"), 1e-6),
    "ms": 1e-3,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86_400),
}


def parse_duration_s(text: str) -> float:
    """Parse a duration without a sign: ``1h30m``, ``1.5s`` and ``0`` as in Go, and also ``4w`` or ``2 days``.

    Units can be in either case, except for ``M``: it often means months, and must not be taken for minutes.

    Raises:
        ValueError: ``text`` is not a duration.
    """
    if text == "0":
        return 0.0
    parts_s, at = [], 0
    while part := _PART.match(text, at):
        number, unit = part.groups()
        if unit == "M" or unit.lower() not in DURATION_UNITS_S:
            raise ValueError
        parts_s.append(float(number) * DURATION_UNITS_S[unit.lower()])
        at = part.end()
    if not parts_s or at < len(text):
        raise ValueError
    return sum(parts_s)


def parse_wire_duration_s(text: str) -> float:
    """Like :func:`parse_duration_s`, for Consul's API: it accepts only Go's ``time.ParseDuration``, and ``d``."""
    if not _WIRE_SYNTAX.fullmatch(text):
        raise ValueError
    return parse_duration_s(text)


def parse_whole_seconds(text: str, parse_number: Callable[[str], int] = int) -> int:
    """Parse a number of seconds, or a duration of whole seconds: ``90``, ``1m30s``, ``1d``.

    Raises:
        ValueError: ``text`` is neither. The error is the one that ``parse_number`` raises.
    """
    with suppress(ValueError):
        if (seconds := round(parse_duration_s(text), 6)).is_integer() and seconds < 2**63:
            return int(seconds)
    return parse_number(text)


def duration_text(duration_s: float) -> str:
    """A duration such as ``1m2.5s`` or ``2.345183ms`` (Go's ``time.Duration.String``); ``0s`` if it is negative."""
    total_ns = round(duration_s * _NS_PER_S)
    if total_ns <= 0:
        return "0s"
    if total_ns < _NS_PER_S:
        unit_ns, unit = next(unit for unit in _SMALL_UNITS if total_ns >= unit[0])
        return _decimal(total_ns, unit_ns) + unit
    minutes, rest_ns = divmod(total_ns, 60 * _NS_PER_S)
    hours, minutes = divmod(minutes, 60)
    seconds = _decimal(rest_ns, _NS_PER_S) + "s"
    if hours:
        return f"{hours}h{minutes}m{seconds}"
    return f"{minutes}m{seconds}" if minutes else seconds


def _decimal(value: int, unit: int) -> str:
    """``value`` in ``unit``, a power of ten, without zeros at the end."""
    whole, rest = divmod(value, unit)
    digits = f"{rest:0{len(str(unit)) - 1}d}".rstrip("0") if rest else ""
    return f"{whole}.{digits}" if digits else str(whole)
