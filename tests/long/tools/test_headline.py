"""The headline benchmark counts only what has succeeded, and reports what it has measured."""

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from xml.etree import ElementTree

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from bench.headline.bursts import Burst
from bench.headline.clusters import SERVERS, Server, Setup, started_cluster
from bench.headline.failover import CLIENTS, Failover, longest_gap_s
from bench.headline.fleet import RollingRestart, Storm
from bench.headline.generators import VALUE, EtcdBenchmark, H2load, Load, LoadFailed, Method, read_h2load
from bench.headline.neighbours import Neighbours
from bench.headline.report import Pairs, Ratio, cell
from bench.headline.runs import LoadTest
from bench.headline.storages import LOADS, Storage
from bench.headline.tables import Column
from tests import ROOT
from tests.support.clients.v3 import GrpcioClient
from tests.support.etcd.clients import benchmark_binary
from tests.support.released.program import PREVIOUS
from tests.support.servers.faults.network import can_create_namespaces, run_in_new_network
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb.rpc_pb2 import AuthUserListRequest

PERMISSION_DENIED = 7
FIGURE = Column("figure", float, ".0f")


class HeadlineTests(SynchronousTestCase):
    def test_a_short_run(self) -> None:
        """Each generator gets answers from both servers, and the chart has the figures of each row."""
        chart = Path(self.mktemp()).absolute()
        options = ("--tables", "single", "saturated", "--seconds=0.5", "--pairs=1", f"--chart={chart}")
        done = subprocess.run(
            [sys.executable, "-m", "bench.headline", *options], cwd=ROOT, capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        texts = [each.text for each in ElementTree.parse(chart).iter("{http://www.w3.org/2000/svg}text")]
        rows = re.findall(r"(?m)^\| (.*?) \| ([\d,]+) / ([\d,]+) \| ([\d.]+) ", done.stdout)
        self.assertEqual(len(rows), 3)
        for title, *rates, ratio in rows:
            theirs, ours = (int(each.replace(",", "")) for each in rates)
            self.assertApproximates(float(ratio), ours / theirs, 0.05)
            self.assertEqual(texts[texts.index(title) + 1 :][:2], rates)

    def test_saved_pairs_are_reused(self) -> None:
        """Only missing pairs are measured. Those of another baseline, here an earlier release, do not count."""
        command = [sys.executable, "-m", "bench.headline", "--tables=saturated", "--seconds=0.5"]
        command.append(f"--results={Path(self.mktemp()).absolute()}")
        for options, measured in (
            (["--pairs=1"], ["1", "1"]),
            (["--pairs=2"], ["2", "2"]),
            (["--pairs=1", f"--baseline={PREVIOUS}"], ["1", "1"]),
        ):
            done = subprocess.run([*command, *options], cwd=ROOT, capture_output=True, text=True, check=False)
            self.assertEqual((done.returncode, re.findall(r"(?m)^pair (\d)", done.stderr)), (0, measured), done.stderr)

    def test_light_load(self) -> None:
        """Each rate has a row, and reads cost both servers more than being idle."""
        command = [sys.executable, "-m", "bench.headline", "--tables=light-load", "--seconds=2", "--pairs=1"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        rows = re.findall(r"(?m)^\| .*: (\d+) reads per second \| ([\d.]+)% / ([\d.]+)% \| ([\d.]+) ", done.stdout)
        shares = {int(rate): tuple(map(float, figures)) for rate, *figures in rows}
        self.assertEqual(tuple(shares), (200, 10, 0))
        for theirs, ours, ratio in shares.values():
            self.assertApproximates(ratio, ours / theirs, 0.05)
        for side in (0, 1):
            self.assertGreater(shares[200][side], shares[0][side])

    def test_storages(self) -> None:
        """An earlier release and this code run each load, and the writes reach the database server."""
        for name in (PREVIOUS, "twistedkv"):
            results = Storage("postgresql", ("--log-in-storage",)).run(SERVERS[name], 0.5)
            self.assertEqual(list(results), list(LOADS))
            self.assertGreater(min(written.database_cpu_us for written in results.values()), 0)

    def test_a_noisy_neighbour(self) -> None:
        """Both clients get answers."""
        waits = Neighbours(Setup(1), "500 puts in flight").run(SERVERS["twistedkv"], 1.0)
        self.assertGreater(min(waits.noisy_rate, *waits.p99_ms.values()), 0)

    def test_a_run_is_long_enough(self) -> None:
        """A run lasts the requested time, although the generator has no time limit."""
        done = LoadTest(Setup(1), Load(Method.PUT, 2, 2)).run(SERVERS["twistedkv"], 1.5)
        self.assertGreaterEqual(done.sent.seconds, 1.5)

    def test_busy_processes(self) -> None:
        """They run as long as the cluster, and no longer."""

        def busy() -> int:
            children = Path("/proc/thread-self/children").read_text().split()
            return sum(b"while os.getppid()" in Path(f"/proc/{pid}/cmdline").read_bytes() for pid in children)

        with started_cluster(Setup(1, busy_processes=2), SERVERS["twistedkv"]):
            until("both run", lambda: busy() == 2)
        self.assertEqual(busy(), 0)

    def test_production(self) -> None:
        """Both servers check the permissions of the clients, and twistedkv also encrypts and makes backups."""
        for name in ("etcd", "twistedkv"):
            with started_cluster(Setup(1, is_production=True), SERVERS[name]) as cluster:
                with closing(GrpcioClient(cluster.leader())) as client:
                    self.assertEqual(client.call(AuthUserListRequest()).code, PERMISSION_DENIED)
                if name == "twistedkv":
                    until("there is a backup", lambda: any(map(Path.is_file, cluster.directory.glob("backups/**/*"))))
                cluster.kill_all()
                files = filter(Path.is_file, cluster.directory.rglob("*"))
                self.assertEqual(any(VALUE in each.read_bytes() for each in files), name == "etcd")

    def test_a_server_must_keep_up_with_a_fixed_rate(self) -> None:
        test = LoadTest(Setup(1), Load(Method.PUT, 1, per_second=1_000_000))
        error = self.assertRaises(LoadFailed, test.run, SERVERS["etcd"], 0.5)
        self.assertIn("1000000", str(error))

    def test_refused_puts_are_not_counted(self) -> None:
        """A run fails if the server refuses the requests, although both generators end successfully."""
        full = Server("full", TwistedkvProcess, (lambda _: "--quota-backend-bytes=400000",))
        for generator in (H2load(), EtcdBenchmark()):
            test = LoadTest(Setup(1, demands_certificate=False), Load(Method.PUT, 2, 2), generator=generator)
            self.assertRaises(LoadFailed, test.run, full, 1.0)

    def test_one_refused_range_is_noticed(self) -> None:
        """h2load counts it as a success, so only its missing bytes show it."""
        response = bytes(295)  # 300 with its prefix
        report = "1000 succeeded, 0 failed, 0 errored, 0 timeout\n({}) data"
        self.assertEqual(read_h2load(report.format(300_000), response, 1.0).requests, 1000)
        self.assertRaises(LoadFailed, read_h2load, report.format(299_700), response, 1.0)

    def test_ratios_are_those_of_pairs(self) -> None:
        """A machine that gets ten times as fast between two pairs does not widen the spread."""
        pairs = Pairs(baseline=[100, 1000, 200], candidate=[300, 1500, 400])
        self.assertEqual(pairs.ratio(FIGURE), Ratio(median=2.0, lowest=1.5, highest=3.0))

    def test_figures_are_those_of_the_median_pair(self) -> None:
        """The quotient of the figures in the table is its ratio. The medians of the two sides would be 200 and 300."""
        pairs = Pairs(baseline=[100, 1000, 200], candidate=[300, 2000, 220])
        self.assertEqual(cell(FIGURE, pairs.median(FIGURE)), "1000 / 2000")

    def test_a_figure_that_one_server_lacks(self) -> None:
        """The other server's median is shown, without a ratio."""
        pairs, column = Pairs(baseline=[None] * 3, candidate=[200, 300, 100]), Column("figure", lambda run: run, "d")
        self.assertEqual((cell(column, pairs.median(column)), pairs.ratio(column)), ("- / 200", None))

    def test_counts_of_zero(self) -> None:
        """If the candidate never has an error, the baseline's median is shown. The baseline may have none either."""
        self.assertEqual(Pairs(baseline=[6, 19, 14], candidate=[0, 0, 0]).median(FIGURE), (14, 0))
        self.assertEqual(Pairs(baseline=[0, 0, 5], candidate=[0, 1, 0]).ratio(FIGURE), Ratio(1, 0, float("inf")))
        self.assertEqual(Pairs(baseline=[0, 0, 84], candidate=[1, 41, 1471]).median(FIGURE), (0, 41))

    def test_a_pause_before_the_failure_is_no_outage(self) -> None:
        """A write that is acknowledged just after the failure does not end the outage either."""
        self.assertEqual(longest_gap_s([1, 9, 11, 10, 15, 16], since_s=10.5), 4)


class FleetTests(SynchronousTestCase):
    def test_no_handshake_of_a_storm_fails(self) -> None:
        self.assertEqual(Storm(Setup(1), 3000).run(SERVERS["twistedkv"], 0).failed, 0)

    def test_a_rolling_restart_ends_no_lease(self) -> None:
        self.assertEqual(RollingRestart(Setup(3), 600).run(SERVERS["twistedkv"], 0).lost_leases, 0)


class BurstTests(SynchronousTestCase):
    def test_a_small_burst_of_each_kind_succeeds(self) -> None:
        for kind in ("puts", "gets", "replays", "watches", "renewals", "retries"):
            result = Burst(Setup(3), kind, 20, 1000, connections=2).run(SERVERS["twistedkv"], 0)
            self.assertEqual((result.failed, result.error, result.is_lease_lost), (0, "", False), kind)

    def test_failed_calls_are_counted(self) -> None:
        """These values exceed the limit for a request."""
        result = Burst(Setup(3), "puts", 3, 1_800_000).run(SERVERS["twistedkv"], 0)
        self.assertEqual(result.failed, 3)
        self.assertIn("too large", result.error)


class DistanceTests(SynchronousTestCase):
    """The delays are lower limits, which also hold on a busy machine."""

    def setUp(self) -> None:
        if not can_create_namespaces():
            raise SkipTest("only root can create network namespaces")

    def test_a_put_waits_for_a_round_trip_and_a_sync(self) -> None:
        benchmark_binary()  # Go cannot download its modules in the new network.
        test = LoadTest(Setup(3, round_trip_ms=40, sync_ms=40), Load(Method.PUT, 1))
        for name in ("etcd", "twistedkv"):
            self.assertGreater(run_in_new_network(test.run, SERVERS[name], 1.0).sent.median_ms, 80)

    def test_a_leader_is_cut_off(self) -> None:
        """Both servers wait for the election timeout of a second, and only etcd loses the forwarded writes."""
        failover = Failover(Setup(3, round_trip_ms=20), is_killed=False)
        theirs, ours = (run_in_new_network(failover.run, SERVERS[name], 1.0) for name in ("etcd", "twistedkv"))
        self.assertGreater(min(theirs.seconds, ours.seconds), 0.7)
        self.assertIn(theirs.failed_clients, range(1, CLIENTS + 1))
        self.assertEqual(ours.failed_clients, 0)

    def test_a_leader_is_killed(self) -> None:
        """etcd waits for the election timeout, and twistedkv needs round trips for its election and the first write."""
        failover = Failover(Setup(3, round_trip_ms=20), is_killed=True)
        theirs, ours = (run_in_new_network(failover.run, SERVERS[name], 1.0) for name in ("etcd", "twistedkv"))
        self.assertGreater(theirs.seconds, 0.7)
        self.assertGreater(ours.seconds, 0.06)
        self.assertEqual(ours.failed_clients, 0)
