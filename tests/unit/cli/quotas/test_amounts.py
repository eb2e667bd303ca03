"""Limits as people type them."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.admin.amounts import parse_count, parse_rate, parse_size


class AmountTests(SynchronousTestCase):
    def test_sizes(self):
        """Units are decimal unless they have an i, in any case, with or without a space."""
        for text, size_bytes in (
            *((each, 10**8) for each in ("100MB", "100mb", " 100 MB ", "100M", "0.1GB", "100,000kB", "100_000_000")),
            *((each, 3 << 29) for each in ("1.5GiB", "1.5gib", "1.5Gi", "1,536 MiB")),
            ("1.1KiB", 1126),
            ("12 bytes", 12),
            ("0", 0),
        ):
            self.assertEqual(parse_size(text), size_bytes, text)

    def test_counts_and_rates(self):
        """Thousands can be written in several ways. A leading zero does not mean octal."""
        for text in ("10000", "10k", "10K", "10,000", "0.01M", "+10000", "010000"):
            self.assertEqual((parse_count(text), parse_rate(text), parse_rate(f"{text}/S")), (10_000,) * 3, text)

    def test_no_limit(self):
        """Only a word lifts a limit."""
        for parse in (parse_size, parse_count, parse_rate):
            self.assertEqual([parse(each) for each in ("none", "None", "unlimited", "off")], [None] * 4)

    def test_refusals(self):
        """What could be taken for another amount is refused with its cause."""
        for parse, text, cause in (
            (parse_size, "", "empty"),
            (parse_size, "-1", "negative"),
            (parse_size, "1,5GB", "comma"),
            (parse_size, "0,500GB", "comma"),
            (parse_size, "100 megs", "unit"),
            (parse_size, "0.0001kB", "whole"),
            (parse_size, "9300000TB", "large"),
            (parse_size, "9" * 5000, "amount"),
            (parse_count, "10.000", "whole"),
            (parse_count, "1.2345k", "whole"),
            (parse_count, "10MB", "unit"),
            (parse_count, "many", "amount"),
            (parse_rate, "500/min", "second"),
        ):
            self.assertIn(cause, str(self.assertRaises(ValueError, parse, text)), text)
