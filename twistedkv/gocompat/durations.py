"""Durations as Go reads and prints them. Unlike Go, the parser also accepts days, which have 24 hours."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

_NS_PER_S: Final = 1_000_000_000
_SMALL_UNITS: Final = ((1_000_000, "ms"), (1_000, "µs"), (1, "ns"))
_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86_400}
_PART: Final = re.compile(rf"([0-9]+\.?[0-9]*|\.[0-9]+)({'|'.join(_UNITS_S)})")


def parse_duration_s(text: str) -> float:
    """Parse a duration like Go's ``time.ParseDuration``, but without a sign: ``1h30m``, ``1.5s``, ``7d``, ``0``.

    Raises:
        ValueError: ``text`` is not a duration.
    """
    if text == "0":
        return 0.0
    parts = list(_PART.finditer(text))
    if not parts or "".join(part[0] for part in parts) != text:
        raise ValueError
    return sum(float(part[1]) * _UNITS_S[part[2]] for part in parts)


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
