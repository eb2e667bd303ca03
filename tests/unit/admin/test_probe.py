"""Reading the metrics and the clock of a server."""

from datetime import UTC, datetime

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.admin.probe import ScrapedMetrics, skew_s


class MetricsTests(SynchronousTestCase):
    def test_names_and_labels(self) -> None:
        """A name matches only itself. Labels may contain any text, and a timestamp is not the value."""
        metrics = ScrapedMetrics('# TYPE a counter\na 1 1700000000000\r\na_total 2\nb{x="1 \\"}",y=""} 3e2\n')
        self.assertEqual([metrics.get(name, None) for name in ("a", "a_total", "b", "c")], [1, 2, None, None])
        self.assertEqual([(each.labels, each.value) for each in metrics.samples("b")], [({"x": '1 "}', "y": ""}, 300)])

    def test_invalid_lines(self) -> None:
        """Invalid lines, such as those of a proxy's error page, are ignored."""
        lines = ["<html>", "a", "a b", "a{", 'a{x="', 'a{x="1"}', "a 7", 'h_bucket{le="x"} 1']
        metrics = ScrapedMetrics("\n".join(lines))
        self.assertEqual([each.value for each in metrics.samples("a")], [7])
        self.assertIsNone(metrics.quantile_s("h", 0.5))


class ClockTests(SynchronousTestCase):
    def test_invalid_date(self) -> None:
        """A missing or invalid date says nothing about the clock."""
        now = datetime(2026, 1, 2, tzinfo=UTC)
        self.assertEqual([skew_s(date, now, now) for date in (None, "now")], [None, None])
