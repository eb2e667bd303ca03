"""Parses times as people type them, such as ``1 hour ago``, ``90m``, ``yesterday 14:00`` and ``2026-12-17T14:00Z``.

::

    time     = "now" | duration ["ago"] | day | [day ("T" | " ")] clock
    duration = number unit {number unit}
    day      = "today" | "yesterday" | YYYY-MM-DD
    clock    = HH:MM[:SS] ["Z" | "UTC" | (+|-)HH[:MM]]

A duration counts back from now. A day alone is its first second. Without a zone, a time is local by default.
"""

import re
from datetime import UTC, datetime, timedelta, timezone
from typing import Final

from twistedkv.gocompat.durations import DURATION_UNITS_S

TIME_EXAMPLES: Final = '"1 hour ago", 90m, 14:00, yesterday or 2026-12-17T14:00'

_NUMBER: Final = r"\d{1,9}|\d{0,9}\.\d{1,9}|an?"
_STEP: Final = re.compile(rf"({_NUMBER}) ?({'|'.join(DURATION_UNITS_S)})(?![a-z]) ?", re.ASCII)
_DATE_AND_CLOCK: Final = re.compile(
    r"""(?:(?P<day>today|yesterday|\d{4}-\d\d?-\d\d?) (?:[t\ ](?=\d)|$))?
    (?:(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,]\d{1,9})?)?
       \ ?(?P<zone>z|utc|[+-]\d\d(?::?\d\d)?)?)?""",
    re.ASCII | re.VERBOSE,
)


class FutureTimeError(ValueError):
    """A time is valid, but has not come yet."""


def parse_time(text: str, now: datetime, default_zone: timezone | None = None) -> datetime:
    """The time that ``text`` means.

    Args:
        now: the current time, with a time zone.
        default_zone: the zone of a time that names none; None for the local zone.

    Raises:
        ValueError: with a message for the user; ``text`` is not a time, or is in the future.
    """
    words = " ".join(text.lower().split())
    try:
        found = now if words == "now" else _parse_duration(words, now)
        found = found or _parse_date_and_clock(words, now, default_zone)
        is_past = found is None or found <= now
    except ValueError, OverflowError:  # Examples are 2026-02-30, 25:00 and 999999 weeks ago.
        found = None
    if found is None:
        raise ValueError(f"{text!r} is not a time such as {TIME_EXAMPLES}")
    if not is_past:
        raise FutureTimeError(f"{text!r} is in the future; use a past time such as {TIME_EXAMPLES}")
    return found


def time_text(time: datetime) -> str:
    """A time in the local zone, as :func:`parse_time` accepts it.

    When clocks are set back, an hour occurs twice. Times in the second one have the offset from UTC.
    """
    local = time.astimezone()
    is_repeated = local.replace(tzinfo=None).astimezone() != local
    return local.isoformat(" ", "seconds") if is_repeated else f"{local:%Y-%m-%d %H:%M:%S}"


def _parse_duration(words: str, now: datetime) -> datetime | None:
    seconds = 0.0
    at = 0
    while step := _STEP.match(words, at):
        number, unit = step.groups()
        seconds += (1 if number.startswith("a") else float(number)) * DURATION_UNITS_S[unit]
        at = step.end()
    return now - timedelta(seconds=seconds) if at and words[at:] in ("", "ago") else None


def _parse_date_and_clock(words: str, now: datetime, default_zone: timezone | None) -> datetime | None:
    match = _DATE_AND_CLOCK.fullmatch(words)
    if match is None or not words:
        return None
    day, hour, minute, second, zone = match.groups()
    offset = _zone(zone) or default_zone
    date = now.astimezone(offset).date()  # "today" is the current date in the given zone.
    if day == "yesterday":
        date -= timedelta(days=1)
    elif day not in (None, "today"):
        date = date.replace(*map(int, day.split("-")))
    clock = int(hour or 0), int(minute or 0), int(second or 0)
    return datetime(date.year, date.month, date.day, *clock, tzinfo=offset).astimezone(offset)


def _zone(text: str | None) -> timezone | None:
    """Parse a time zone. None stands for the local zone, as in :meth:`datetime.astimezone`."""
    if text is None:
        return None
    if text in ("z", "utc"):
        return UTC
    digits = text[1:].replace(":", "").ljust(4, "0")
    offset = timedelta(hours=int(digits[:2]), minutes=int(digits[2:]))
    return timezone(-offset if text[0] == "-" else offset)
