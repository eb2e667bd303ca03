"""Times as people type them."""

import os
import time
from datetime import UTC, datetime, timedelta

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.keyspace.timeparse import parse_time, time_text


class TimeTests(SynchronousTestCase):
    """It is 15:30:10 on 17 December 2026 in Berlin, an hour ahead of UTC."""

    now = datetime(2026, 12, 17, 14, 30, 10, tzinfo=UTC)

    def setUp(self) -> None:
        before = os.environ.get("TZ")
        self.addCleanup(self.set_zone, before)
        self.set_zone("CET-1CEST,M3.5.0,M10.5.0/3")  # The name Europe/Berlin would need the package tzdata.

    def set_zone(self, name: str | None) -> None:
        if name is None:
            os.environ.pop("TZ", None)
        else:
            os.environ["TZ"] = name
        time.tzset()

    def parsed(self, text: str) -> str:
        return f"{parse_time(text, self.now).astimezone(UTC):%Y-%m-%d %H:%M:%S}"

    def test_durations(self) -> None:
        """A duration counts back from now, with or without "ago"."""
        for text, ago in {
            "1 hour ago": timedelta(hours=1),
            "an hour ago": timedelta(hours=1),
            "90m": timedelta(minutes=90),
            "1h30m": timedelta(minutes=90),
            "1.5h": timedelta(minutes=90),
            "2 days 3 hours ago": timedelta(days=2, hours=3),
            "  3   WEEKS  Ago ": timedelta(weeks=3),
            "10 secs": timedelta(seconds=10),
            "0s": timedelta(),
            "now": timedelta(),
        }.items():
            self.assertEqual(parse_time(text, self.now), self.now - ago, text)

    def test_dates_and_clocks(self) -> None:
        """Without a zone, a time is local. A day alone is its first second."""
        for text, expected in {
            "yesterday": "2026-12-15 23:00:00",
            "Today": "2026-12-16 23:00:00",
            "yesterday 23:59": "2026-12-16 22:59:00",
            "14:00": "2026-12-17 13:00:00",
            "14:00Z": "2026-12-17 14:00:00",
            "9:05:07": "2026-12-17 08:05:07",
            "2026-07-01": "2026-06-30 22:00:00",
            "2026-7-1t14:00": "2026-07-01 12:00:00",
            "2026-12-17T14:00": "2026-12-17 13:00:00",
            "2026-12-17 14:00:05.25": "2026-12-17 13:00:05",
            "2026-12-17T14:00:05Z": "2026-12-17 14:00:05",
            "2026-12-17 14:00 UTC": "2026-12-17 14:00:00",
            "2026-12-17T14:00-0030": "2026-12-17 14:30:00",
            "2026-12-17T14:00+05:30": "2026-12-17 08:30:00",
            "2026-12-17T14:00+02": "2026-12-17 12:00:00",
        }.items():
            self.assertEqual(self.parsed(text), expected, text)

    def test_today_depends_on_the_zone(self) -> None:
        """A clock with a zone is that of today in that zone."""
        self.assertEqual(self.parsed("00:10+10:00"), "2026-12-17 14:10:00")

    def test_nonsense(self) -> None:
        """What is not a time is refused with examples."""
        for text in (
            *("", "ago", "a", "5", "5 ago", "1 month ago", "hour", "90mago", "90mo", "-5m", "1h x"),
            *("2026", "2026-02-30", "2026-12-17T", "2026-12-17T14", "17.12.2026", "0000-01-01", "0001-01-01"),
            *("25:00", "14:60", "14:00:61", "14:00+99:99", "1400", "tomorrow", "today14:00", "١٤:00", "14:00\0"),
            *("999999999 weeks ago", "9" * 400 + "s"),
        ):
            with self.assertRaisesRegex(ValueError, 'is not a time such as "1 hour ago"'):
                parse_time(text, self.now)

    def test_future(self) -> None:
        """A time in the future is refused with examples of past ones."""
        for text in ("15:31", "2026-12-18", "2026-12-17T14:31Z", "9999-12-31T23:59-23:59"):
            with self.assertRaisesRegex(ValueError, "is in the future; use a past time such as"):
                parse_time(text, self.now)

    @settings(max_examples=200)
    @given(st.integers(0, int(now.timestamp())))
    def test_printed_times(self, second: int) -> None:
        """A printed time means the same second when it is typed."""
        moment = datetime.fromtimestamp(second, UTC)
        self.assertEqual(parse_time(time_text(moment), self.now), moment)

    def test_clocks_set_back(self) -> None:
        """In the hour that a clock shows twice, the second time is printed with its offset."""
        first = datetime(2026, 10, 25, 0, 30, tzinfo=UTC)
        for moment, expected in (
            (first, "2026-10-25 02:30:00"),
            (first + timedelta(hours=1), "2026-10-25 02:30:00+01:00"),
            (first + timedelta(hours=2), "2026-10-25 03:30:00"),
        ):
            self.assertEqual(time_text(moment), expected)
            self.assertEqual(parse_time(expected, self.now), moment)
