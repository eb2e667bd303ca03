"""The headline benchmark counts only what has succeeded, and reports what it has measured."""

from __future__ import annotations

import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

from twisted.trial.unittest import SynchronousTestCase

from bench.headline.generators import EtcdBenchmark, H2load, Load, LoadFailed, Method, read_h2load
from bench.headline.report import Pairs, Ratio
from bench.headline.runs import SERVERS, Row, Run, Server, run
from bench.lightload import RATES
from tests import ROOT
from tests.support.servers.processes import TwistedkvProcess


class HeadlineTests(SynchronousTestCase):
    def test_a_short_run(self) -> None:
        """Each generator gets answers from both servers, and each row has a bar in the chart."""
        chart = Path(self.mktemp()).absolute()
        options = ("--loads=put-10x20,range-1x1", "--members=1", "--seconds=0.5", "--pairs=1", f"--chart={chart}")
        done = subprocess.run(
            [sys.executable, "-m", "bench.headline", *options], cwd=ROOT, capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        texts = [each.text for each in ElementTree.parse(chart).iter("{http://www.w3.org/2000/svg}text")]
        rows = [line.split(" | ") for line in done.stdout.splitlines() if line.startswith(("| h2load", "| benchmark"))]
        self.assertEqual(len(rows), 4)
        for title, rates, ratio, *_ in rows:
            theirs, ours = (int(each.replace(",", "")) for each in rates.split(" / "))
            self.assertApproximates(float(ratio.split()[0]), ours / theirs, 0.05)
            self.assertIn(title.removeprefix("| "), texts)

    def test_light_load(self) -> None:
        """Each rate has a row, and reads cost both servers more than being idle."""
        command = [sys.executable, "-m", "bench.lightload", "--seconds=2", "--pairs=1"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        rows = re.findall(r"(?m)^\| (\d+) \| ([\d.]+)% / ([\d.]+)% \| ([\d.]+) ", done.stdout)
        shares = {int(rate): tuple(map(float, figures)) for rate, *figures in rows}
        self.assertEqual(tuple(shares), RATES)
        for theirs, ours, ratio in shares.values():
            self.assertApproximates(ratio, ours / theirs, 0.05)
        for side in (0, 1):
            self.assertGreater(shares[max(RATES)][side], shares[0][side])

    def test_a_run_is_long_enough(self) -> None:
        """A run lasts the requested time, also with features enabled and a generator that has no time limit."""
        for name in ("encryption", "shipping"):
            done = run(Row(EtcdBenchmark(), Load(Method.PUT, 2, 2), 1), SERVERS[name], 1.5)
            self.assertGreaterEqual(done.seconds, 1.5)

    def test_refused_puts_are_not_counted(self) -> None:
        """A run fails if the server refuses the requests, although both generators end successfully."""
        full = Server("full", TwistedkvProcess, lambda _: ["--quota-backend-bytes=400000"])
        for generator in (H2load(), EtcdBenchmark()):
            with self.assertRaises(LoadFailed):
                run(Row(generator, Load(Method.PUT, 2, 2), 1), full, 1.0)

    def test_one_refused_range_is_noticed(self) -> None:
        """h2load counts it as a success, so only its missing bytes show it."""
        response = bytes(295)  # 300 with its prefix
        report = "1000 succeeded, 0 failed, 0 errored, 0 timeout\n({}) data"
        self.assertEqual(read_h2load(report.format(300_000), response, 1.0).requests, 1000)
        self.assertRaises(LoadFailed, read_h2load, report.format(299_700), response, 1.0)

    def test_ratios_are_those_of_pairs(self) -> None:
        """A machine that gets ten times as fast between two pairs does not widen the spread."""
        some = Run(rate=0, cpu_us=0, generator_share=0, seconds=0, p99_ms=None)
        pairs = Pairs(
            Row(H2load(), Load(Method.PUT, 1, 1), 1),
            baseline=[replace(some, rate=rate) for rate in (100, 1000, 200)],
            candidate=[replace(some, rate=rate) for rate in (300, 1500, 400)],
        )
        self.assertEqual(pairs.ratio(lambda each: each.rate), Ratio(median=2.0, lowest=1.5, highest=3.0))

    def test_rates_are_those_of_the_median_pair(self) -> None:
        """The quotient of the rates in the table is its ratio. The medians of the two sides would be 200 and 300."""
        some = Run(rate=0, cpu_us=0, generator_share=0, seconds=0, p99_ms=None)
        pairs = Pairs(
            Row(H2load(), Load(Method.PUT, 1, 1), 1),
            baseline=[replace(some, rate=rate) for rate in (100, 1000, 200)],
            candidate=[replace(some, rate=rate) for rate in (300, 2000, 220)],
        )
        self.assertEqual(pairs.figures(lambda each: each.rate, ".0f"), "1000 / 2000")
