"""The benchmarks run, and notice what they are meant to notice."""

import json
import subprocess
import sys
from base64 import b64decode
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from bench import polls
from bench.large.deployment import SQLITE, Deployment, Environment, Figures
from bench.large.keys import Cluster
from bench.large.probe import Probe
from bench.large.report import Results
from bench.load import Job, key_of, requests
from tests import ROOT
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TLSFiles
from twistedkv.pb import rpc_pb2 as pb


class BenchTests(SynchronousTestCase):
    def test_a_short_run(self) -> None:
        """A run prints a line for each row, with rates of etcd and twistedkv above zero."""
        options = ("--rows=put-1x1,range-1x1", "--seconds=0.2", "--passes=1", "--keys=100")
        done = subprocess.run(
            [sys.executable, "-m", "bench", *options], cwd=ROOT, capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        for method in ("put", "range"):
            self.assertRegex(done.stdout, rf"(?im)^\|[^|]*\b{method}\b[^|]*(\| *[1-9][\d,]* *){{2}}\|")

    def test_rows_of_the_http_api(self) -> None:
        """etcd answers the same load through the APIs that it has."""
        options = ("--rows=http-fanout,http-put,http-get", "--seconds=1", "--passes=1", "--keys=100")
        done = subprocess.run(
            [sys.executable, "-m", "bench", *options], cwd=ROOT, capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        for title in ("HTTP wait", "HTTP PUT", "HTTP GET"):
            self.assertRegex(done.stdout, rf"(?m)^\| {title}[^|]*(\| *[1-9][\d,]* *){{2}}\|")

    def test_keys_in_turn(self) -> None:
        """The HTTP API and the gateway get each key once and in the same order, so no request head is repeated."""
        job = Job("h", 1, [], None, "http", "get", 1, 1, keys=500, value_bytes=8, seconds=1, in_turn=True)
        ours = [each.split()[1].removeprefix(b"/kv/") for each in requests(job, Random(0))]
        bodies = requests(replace(job, api="gateway-h2", method="range"), Random(0))
        self.assertEqual([b64decode(json.loads(each)["key"]) for each in bodies], ours)
        self.assertEqual(sorted(ours), [key_of(each) for each in range(500)])


class PollsTests(SynchronousTestCase):
    def test_polls_wait_and_get_their_change(self) -> None:
        """The polls of both APIs take memory and get the final change, also those that have been sent again."""
        for row in polls.ROWS:
            cost = polls.measure(replace(row, wait_s=1), 200, is_secure=True, idle_s=0.5)
            self.assertGreater(cost.poll_bytes, 1000, row.name)


class InterfacesTests(SynchronousTestCase):
    def test_small_run_gives_the_expected_answers(self) -> None:
        """Each interface and its peer give the expected answers. Only the locks have no row for the larger input."""
        command = [sys.executable, "-m", "bench.interfaces", "--size=0.005", "--rounds=1"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual([done.stdout.count(f" | {keys} | ") for keys in (10, 100)], [48, 41])


class LargeTests(SynchronousTestCase):
    def test_small_run_gives_the_expected_answers(self) -> None:
        """Both servers give the expected answers, also in rows whose predecessors are left out."""
        options = ("--rows=page-after,replay,hash,v2-delete", "--servers=etcd,sqlite", "--size=0.002")
        command = [sys.executable, "-m", "bench.large", *options, f"--results={Path(self.mktemp()).absolute()}"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(len([line for line in done.stdout.splitlines() if line.startswith("| ")]), 2 + 4)

    def test_directories(self) -> None:
        """All rows about directories of the HTTP API get the expected answers."""
        options = ("--rows=flat,folders", "--servers=sqlite", "--size=0.002")
        command = [sys.executable, "-m", "bench.large", *options, f"--results={Path(self.mktemp()).absolute()}"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(len([line for line in done.stdout.splitlines() if line.startswith("| ")]), 2 + 10)

    def test_election_and_lost_leases(self) -> None:
        """A new leader and the end of the probe's leases are counted, and fail the run."""
        tls, figures = TLSFiles.make(Path(self.mktemp()).absolute()), Figures()
        with closing(Probe(tls)) as probe, Deployment(Environment(tls, probe, {}, ""), SQLITE, 3, 0, False) as three:
            three.start()
            leader = three.leader()
            follower = next(each for each in three.members if each is not leader)
            with three.measuring("test", figures, writes=True, starting=None):
                for lease in three.client(leader).call(pb.LeaseLeasesRequest()).leases:
                    three.client(leader).call(pb.LeaseRevokeRequest(ID=lease.ID))
                term = three.status(follower).raftTerm
                leader.pause()
                until("there is an election", lambda: three.status(follower).raftTerm > term)
                leader.resume()
        self.assertGreater(figures.elections, 0)
        self.assertEqual(figures.expired_leases, 3)
        path = Path(self.mktemp())
        Results(path, keep=False).add(1, Cluster.rows[0], SQLITE, figures)
        self.assertEqual(len(list(Results(path, keep=True).failures(Cluster.rows))), 1)
