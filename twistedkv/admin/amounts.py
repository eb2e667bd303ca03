"""Limits as people type them: ``100MB``, ``1.5GiB``, ``10k``, ``10,000``, ``500/s`` and ``none``."""

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from twistedkv.gocompat.sizes import parse_amount, parse_bytes

NONE: Final = "none"

_NO_LIMIT: Final = (NONE, "unlimited", "off")
_MAX_LIMIT: Final = 2**63 - 1  # The fields of Quota are int64.
_PER_SECOND: Final = re.compile(r"\s*/\s*(s|sec|second)$")
_COUNT_UNITS: Final = {"": 1, "k": 10**3, "m": 10**6}


def parse_size(text: str) -> int | None:
    """A number of bytes, or None for no limit.

    Raises:
        ValueError: with the cause.
    """
    return _parse(text, parse_bytes, "100MB")


def parse_count(text: str) -> int | None:
    """A number of keys, watches or leases; see :func:`parse_size`."""
    parse = partial(parse_amount, units=_COUNT_UNITS, known="k for thousands or M for millions", rounds=False)
    return _parse(text, parse, "10000")


def parse_rate(text: str) -> int | None:
    """A number of requests in a second; see :func:`parse_size`."""
    count = _PER_SECOND.sub("", text.strip().lower())
    if "/" in count:
        raise ValueError("a rate is the number of requests in one second, such as 500 or 500/s")
    return parse_count(count)


def _parse(text: str, parse: Callable[[str], int], example: str) -> int | None:
    text = text.strip().lower()
    if text in _NO_LIMIT:
        return None
    if not text:  # An unset variable in the user's script must not lift the limit.
        raise ValueError(f"it is empty; give an amount such as {example}, or {NONE} to lift the limit")
    if text.startswith("-"):
        raise ValueError(f"a limit cannot be negative; {NONE} lifts it")
    if text.isalpha():
        raise ValueError(f"expected an amount such as {example}, or {NONE}")
    amount = parse(text)
    if amount > _MAX_LIMIT:
        raise ValueError(f"it is too large; {NONE} lifts the limit")
    return amount
