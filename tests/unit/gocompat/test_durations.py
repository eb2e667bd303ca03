"""Durations as Go reads and prints them."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.gocompat.durations import duration_text, parse_duration_s, parse_whole_seconds, parse_wire_duration_s


class ParseDurationTests(SynchronousTestCase):
    def test_syntax(self) -> None:
        """Durations have Go's syntax, with both letters that look like a micro sign."""
        for text, seconds in (
            ("0", 0),
            ("300ms", 0.3),
            ("1.5s", 1.5),
            ("2h45m", 9900),
            ("1d12h", 129_600),
            (".5s", 0.5),
            ("10us", 1e-5),
            ("10µs", 1e-5),
            ("10μs", 1e-5),
        ):
            self.assertAlmostEqual(parse_duration_s(text), seconds)
        for text in ("", "5", "s", "1M", "1 month", "1 5m", "1y", "-1s", "1s2", "٣s"):
            self.assertRaises(ValueError, parse_duration_s, text)

    def test_wire_format_has_no_weeks_words_or_spaces(self) -> None:
        self.assertEqual(
            [parse_wire_duration_s(text) for text in ("0", "1m.5s", "500ms", "1d")], [0, 60.5, 0.5, 86_400]
        )
        for text in ("", "5", "1w", "1h 5m", "5min", "5S", "1..5s"):
            self.assertRaises(ValueError, parse_wire_duration_s, text)

    def test_whole_seconds(self) -> None:
        self.assertEqual([parse_whole_seconds(text) for text in ("90", "1m30s", "0.7d", "0")], [90, 90, 60_480, 0])
        for text in ("1.5s", "1.5", "", "9" * 400 + "d"):
            self.assertRaises(ValueError, parse_whole_seconds, text)


class DurationTextTests(SynchronousTestCase):
    def test_units(self) -> None:
        """The largest unit that gives a whole part, and no zeros at the end."""
        texts = {
            0.0: "0s",
            0.000000015: "15ns",
            0.0000025: "2.5µs",
            0.002345183: "2.345183ms",
            0.1: "100ms",
            1.0: "1s",
            5.001: "5.001s",
            62.5: "1m2.5s",
            3600.0: "1h0m0s",
        }
        self.assertEqual({each: duration_text(each) for each in texts}, texts)

    def test_nanoseconds(self) -> None:
        """The unit is the largest in which there is something before the point; below a second there is one only."""
        for ns, text in {
            -5: "0s",
            0: "0s",
            1: "1ns",
            1_100: "1.1µs",
            29_069_703: "29.069703ms",
            999_999_999: "999.999999ms",
            1_000_000_000: "1s",
            6_112_600_522: "6.112600522s",
            59_999_999_999: "59.999999999s",
            60_000_000_000: "1m0s",
            3_600_000_000_000: "1h0m0s",
            90_061_500_000_000: "25h1m1.5s",
        }.items():
            self.assertEqual(duration_text(ns / 1e9), text)
