"""Data moves from etcd to twistedkv and back, by snapshot or by import. Each server responds as the one before."""

import json
import shutil
from typing import Any
from urllib.request import Request, urlopen

from tests.support.comparison.moves import QUICK, MoveCase
from tests.support.etcd import REFERENCE, V3_7
from tests.support.servers.launchers.cluster import successor_of, until
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess
from tests.support.servers.launchers.production import ENCRYPTION


class BackupTests(MoveCase):
    not_preset = (ENCRYPTION,)

    def test_there_and_back(self) -> None:
        """A member restored from etcd's snapshot serves the same keys, history, hashes, leases, users and roles. So
        does an etcd restored from a snapshot of that member."""
        self.check_there_and_back(REFERENCE)


class ImportTests(MoveCase):
    def test_the_command(self) -> None:
        """A member of etcd 3.5 is killed. A member that gets its data by ``storage import`` takes its place."""
        self.check_import(self.cluster_of(EtcdProcess, options=("--snapshot-count=10", QUICK)), REFERENCE)

    def test_killed(self) -> None:
        """A member that is killed during an import starts it again. The keys of the v2 API are imported as well."""
        cluster = self.cluster_of(EtcdProcess, options=("--enable-v2", "--snapshot-count=10"))
        cluster.start()
        (etcd,) = cluster.members
        for number in range(25):  # some are in the last snapshot, and some only in the log
            self.ask_v2(etcd, "PUT", f"a/{number}?value={number}")
        expected = self.ask_v2(etcd, "GET", "a?recursive=true&sorted=true")
        cluster.kill_all()
        ours = successor_of(etcd)
        cluster.members = [ours]
        ours.spawn()
        database = ours.directory / "data" / "twistedkv.db"
        until("the import has begun", database.exists)
        ours.kill9()
        shutil.rmtree(ours.directory / "data" / "wal", ignore_errors=True)  # if it was quicker than we are
        database.write_bytes(b"")
        for name in ("wal", "shm"):
            database.with_name(f"{database.name}-{name}").unlink(missing_ok=True)
        ours.start()
        self.assertEqual(self.ask_v2(ours, "GET", "a?recursive=true&sorted=true"), expected)

    def ask_v2(self, server: ServerProcess, method: str, path: str) -> Any:
        """Send a request to the v2 API, and return the node in the response."""
        assert server.tls is not None
        request = Request(f"{server.endpoint}/v2/keys/{path}", method=method)
        with urlopen(request, context=server.tls.client_context()) as response:
            return json.load(response)["node"]

    def test_etcd_3_7_is_imported_at_the_first_start(self) -> None:
        """A member of etcd 3.7 is imported at the first start of its successor.

        The successor's data directory already has other files. The write-ahead log is where etcd keeps its own.
        """
        self.check_import(self.cluster_of(EtcdProcess, options=(QUICK,)), V3_7, at_start=True)
