"""Kubernetes' own tests of its storage pass unchanged at a follower of three members, with mutual TLS.

They are the tests of the Go package ``k8s.io/apiserver/pkg/storage/etcd3``, in the version of ``storage/go.mod``. They
start etcd through its package ``embed``. ``storage/embed`` replaces that package, and requests a new cluster from here.

``TestCompact`` allows 100 ms for a transaction and a compaction, so it can fail on a busy machine. So can the two
tests ``TestListContinuation*`` if they take more than a second, because they then also count a read of the compactor.
"""

import json
import os
import re
import shutil
import socket
import subprocess
from collections import Counter

from tests.kubernetes.programs import storage_tests
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess

# These numbers depend on the version of k8s.io/apiserver.
EXPECTED = {"tests": 78, "subtests": 839}
# Kubernetes' table of cases has no expected result for these, so it skips them with any server.
SKIPPED = {
    f"TestWatch/WatchResync/compact=0/{options},_sendInitialEvents=true,_RV=beforeResync"
    for options in (
        "allowWatchBookmarks=true",
        "allowWatchBookmarks=false",
        "indexed_field_selector,_allowWatchBookmarks=true",
    )
}


class KubernetesStorageTests(ServerCase):
    longest_s = 3600.0

    def setUp(self) -> None:
        super().setUp()
        self.program = storage_tests()
        self.clusters: dict[str, ClusterOfProcesses] = {}  # by the endpoint that the Go test uses

    def test_all_pass(self) -> None:
        """Every test passes, and none is missing or skipped because of the server."""
        names = subprocess.check_output([self.program, "-test.list=^Test"], text=True, timeout=HANG_S).split()
        results = {name: self.run_go_test(name) for name in names}
        failed = {name: result.stdout for name, result in results.items() if result.returncode}
        if failed:
            self.fail("\n".join([*failed.values(), f"These tests failed: {', '.join(failed)}"]))

        output = "".join(result.stdout for result in results.values())
        self.assertEqual(set(re.findall(r"--- SKIP: (\S+)", output)), SKIPPED, "Other tests were skipped.")
        passed = Counter("subtests" if "/" in name else "tests" for name in re.findall(r"--- PASS: (\S+)", output))
        self.assertEqual(dict(passed), EXPECTED, "The number of passed tests differs from the expected number.")

    def run_go_test(self, name: str) -> subprocess.CompletedProcess[str]:
        """Run a test and its subtests in a process of their own, so that a panic does not end the other tests."""
        command = [str(self.program), f"-test.run=^{name}$", "-test.v", "-test.timeout=5m"]
        log_path = self.directory / f"{name}.log"
        environment = os.environ | {"TMPDIR": str(self.directory)}  # After a panic, Go leaves its directories behind.
        ours, theirs = socket.socketpair()
        with theirs, log_path.open("wb") as log:
            process = subprocess.Popen(command, stdin=theirs.fileno(), stdout=log, stderr=log, env=environment)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        with ours, ours.makefile() as requests:
            for request in requests:
                ours.sendall(json.dumps(self.respond(json.loads(request))).encode() + b"\n")
        for endpoint in list(self.clusters):  # After a panic or a timeout, the Go test has not stopped its clusters.
            self.stop_cluster(endpoint)
        return subprocess.CompletedProcess(command, process.wait(HANG_S), log_path.read_text(errors="replace"))

    def respond(self, request: dict[str, str]) -> dict[str, str]:
        """Stop or start a cluster, as ``storage/embed`` requests."""
        if "stop" in request:
            self.stop_cluster(request["stop"])
            return {}
        options = [f"--watch-progress-notify-interval={request['progress_interval_ms']}ms"]  # 0 means the default
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=options)
        cluster.start()
        leader = cluster.leader()
        endpoint = next(member.endpoint for member in cluster.members if member is not leader)
        self.clusters[endpoint] = cluster
        tls = cluster.tls
        assert tls is not None
        return {"endpoint": endpoint, "ca": str(tls.ca), "cert": str(tls.client_cert), "key": str(tls.client_key)}

    def stop_cluster(self, endpoint: str) -> None:
        """Kill the members and remove their data at once, because each cluster preallocates about 200 MB."""
        cluster = self.clusters.pop(endpoint)
        cluster.kill_all()
        shutil.rmtree(cluster.directory)
