"""Clients are served during a snapshot and during a defragmentation. ``bench/worstcases.py`` measures their waits."""

import threading
from concurrent.futures import ThreadPoolExecutor

from tests.support.clients.etcdctl import EtcdctlCommand, run
from tests.support.clients.snapshots import buckets_of
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb


class SnapshotTests(ServerCase):
    def test_writes_go_on_meanwhile(self) -> None:
        """A snapshot made during writes contains all of them up to one revision."""
        (server,) = self.start(TwistedkvProcess, plaintext=True)
        client, writer = self.client(server), self.client(server)
        for start in range(0, 20_000, 100):
            puts = [
                pb.RequestOp(request_put=pb.PutRequest(key=b"k%06d" % n, value=b"v" * 100))
                for n in range(start, start + 100)
            ]
            client.call(pb.TxnRequest(success=puts))
        stop = threading.Event()

        def write() -> list[int]:
            codes: list[int] = []
            while not stop.is_set():
                codes.append(writer.call(pb.PutRequest(key=b"counter", value=b"%d" % len(codes))).code)
            return codes

        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(write)
            try:
                found = [buckets_of(server, client) for _ in range(3)]
            finally:
                stop.set()
            self.assertEqual(set(writing.result()), {0})
        for buckets in found:
            counted = [value for value in buckets[b"key"].values() if b"counter" in value]
            self.assertEqual(len(buckets[b"key"]), 20_000 + len(counted))
            last = max(int.from_bytes(key[:8], "big") for key in buckets[b"key"])
            self.assertEqual(last, 201 + len(counted))  # no revision is missing


class DefragmentTests(ServerCase):
    """``etcdctl defrag``."""

    def test_space_returns_while_clients_are_served(self) -> None:
        """The files shrink, and all puts and gets of other clients succeed."""
        (server,) = self.start(TwistedkvProcess, plaintext=True)
        client, other = self.client(server), self.client(server)
        for number in range(600):
            client.call(pb.PutRequest(key=b"key%d" % (number % 3), value=bytes(100_000)))
        client.call(pb.CompactionRequest(revision=600, physical=True))
        data = server.directory / "data"
        full = sum(file.stat().st_size for file in data.glob("*.db*"))
        stop = threading.Event()

        def use() -> list[int]:
            codes: list[int] = []
            while not stop.is_set():
                codes.append(other.call(pb.PutRequest(key=b"other", value=b"%d" % len(codes))).code)
                codes.append(other.call(pb.RangeRequest(key=b"other")).code)
            return codes

        with ThreadPoolExecutor(1) as pool:
            using = pool.submit(use)
            try:
                self.assertIn("Finished defragmenting", run(server, EtcdctlCommand(("defrag",))).stdout)
            finally:
                stop.set()
            self.assertEqual(set(using.result()), {0})
        self.assertLess(sum(file.stat().st_size for file in data.glob("*.db*")), full // 4)
        status = client.call(pb.StatusRequest()).message
        assert isinstance(status, pb.StatusResponse)
        self.assertLess(status.dbSize, full // 4)
