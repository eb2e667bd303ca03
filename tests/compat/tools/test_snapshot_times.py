"""A snapshot has the times of revisions, which etcd does not know."""

import json
import os
from pathlib import Path

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, Binary, Program, run
from tests.support.etcd import VERSIONS, etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, ServerProcess, TwistedkvProcess
from twistedkv.client import BlockingClient
from twistedkv.client.kv.times import NoTimesError
from twistedkv.pb.methods import HASH_KV
from twistedkv.pb.rpc_pb2 import HashKVRequest


class SnapshotTimesTests(ServerCase):
    def test_times_in_a_snapshot(self) -> None:
        """A restored member has the times of the saved one. Every etcd accepts the file, and has the same keys."""
        (server,) = self.start(TwistedkvProcess, plaintext=True)
        with BlockingClient(server.endpoint, timeout_s=HANG_S) as kv:
            revision = kv.put("k", "1")
            times, hashed = kv.times([revision]), kv.call(HASH_KV, HashKVRequest()).hash
        self.assertEqual(list(times), [revision])
        file = str(self.directory / "snapshot.db")
        self.run_program(TWISTEDKVCTL, f"--endpoints={server.endpoint}", "snapshot", "save", file)
        with self.restore(TWISTEDKVCTL, file, TwistedkvProcess(self.directory / "ours")) as kv:
            self.assertEqual(kv.times([revision]), times)
        for version in VERSIONS:
            tool = Binary(Path(str(etcd_binary("etcdutl", version))))
            status = json.loads(self.run_program(tool, "snapshot", "status", file, "-w", "json"))
            self.assertEqual(status["revision"], revision, version)
            etcd = EtcdProcess(self.directory / version)
            etcd.version = version
            with self.restore(tool, file, etcd) as kv:
                self.assertEqual(kv.call(HASH_KV, HashKVRequest()).hash, hashed, version)
                self.assertRaises(NoTimesError, kv.times, [revision])

    def run_program(self, program: Program, *arguments: str) -> bytes:
        """Run a command that must succeed, and return its output."""
        ended = run(program, arguments, os.environ, ROOT)
        self.assertEqual(ended.status, 0, ended.stderr)
        return ended.stdout

    def restore(self, program: Program, file: str, target: ServerProcess) -> BlockingClient:
        """Start ``target`` with the data of a snapshot, and return a client for it."""
        self.run_program(
            program,
            *("snapshot", "restore", file, "--name", target.name, "--data-dir", str(target.directory / "data")),
            *("--initial-cluster", f"{target.name}={target.peer_url}"),
            *("--initial-advertise-peer-urls", target.peer_url, "--bump-revision=0"),
        )
        self.addCleanup(target.kill9)
        target.start()
        return BlockingClient(target.endpoint, timeout_s=HANG_S)
