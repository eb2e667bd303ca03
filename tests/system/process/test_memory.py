"""Clients fill a real member under a memory limit, in each way and in mixtures."""

import contextlib
import re
import resource
import socket
import sys
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from random import Random
from unittest import skipUnless

from tests.support.clients.v3 import GrpcioClient, connect_http
from tests.support.servers.cases.lifecycle import LifecycleCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import LimitedProcess
from twistedkv.errors import MemoryFullError
from twistedkv.pb import rpc_pb2 as pb

MIB = 1 << 20
MARGIN_BYTES = 40 * MIB  # The process grows by at most this much more than the account, and by at least half of it.
# The other parts are caches, or hold the recent entries of the log.
RETURNING = ("keys", "v2", "leases", "users", "connections", "watches", "requests", "responses", "events")


@skipUnless(sys.platform == "linux", "only Linux enforces ulimit -d")
class FillTests(LifecycleCase):
    """Each method ``add_…`` makes the member grow by about a megabyte, and returns whether it was allowed to."""

    def setUp(self):
        super().setUp()
        _, most_files = before = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
        self.addCleanup(resource.setrlimit, resource.RLIMIT_NOFILE, before)
        self.member = LimitedProcess(self.directory / "server", None, ["--unsafe-no-fsync"])
        self.addCleanup(self.member.kill9)
        self.start()
        self.random, self.numbers = Random(171), count(1)
        self.open, self.undo = ExitStack(), []
        self.addCleanup(self.open.close)
        self.lease = self.ask(self.client, pb.LeaseGrantRequest(TTL=600)).ID
        self.ask(self.client, pb.PutRequest(key=b"first", lease=self.lease))
        self.http.request("GET", "/kv/fill/")
        with self.http.getresponse() as response:
            self.empty_tag, _ = response.headers["ETag"].encode(), response.read()
        self.add_v2()
        self.delete_v2()
        self.at_start, self.real_at_start = self.account(), self.real_bytes()

    def start(self):
        self.member.start()
        self.client = GrpcioClient(self.member)
        self.http, self.v2 = connect_http(self.member, 60), connect_http(self.member, 60)  # A v2 error ends the second.
        for client in (self.client, self.http, self.v2):
            self.addCleanup(client.close)

    def request(self, method, target, body=None):
        connection = self.v2 if target.startswith("/v2/") else self.http
        connection.request(method, target, body, {"Content-Type": "application/x-www-form-urlencoded"})
        response = connection.getresponse()
        return response.status, response.read().decode()

    def account(self):
        found = re.findall(
            r'^twistedkv_memory_used_bytes\{part="(\w+)"\} (.+)$', self.request("GET", "/metrics")[1], re.M
        )
        return {part: float(size) for part, size in found}

    def real_bytes(self):
        return int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{self.member.pid}/status").read_text())[1]) << 10

    def name(self, longest):
        return b"fill/%d/" % next(self.numbers) + b"n" * self.random.randrange(longest)

    def write(self, request):
        result = self.client.call(request)
        self.assertIn(result.text, ("", MemoryFullError.text))
        return not result.text

    def connect(self, data):
        connection = self.open.enter_context(socket.create_connection((self.member.host, self.member.port), 60))
        with contextlib.suppress(ConnectionError):
            connection.sendall(data)
        return connection

    def is_answered(self, connection):
        with contextlib.suppress(ConnectionError):
            return connection.recv(10_000).startswith(b"HTTP/1.1 200")
        return False

    # --- the ways ------------------------------------------------------------------------------------

    def add_keys(self, lease=0):
        puts = [pb.PutRequest(key=self.name(10_000), value=b"v" * 1000, lease=lease) for _ in range(128)]
        return self.write(pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))

    def add_leases(self):
        lease = next(self.numbers)
        if not self.write(pb.LeaseGrantRequest(ID=lease, TTL=600)):
            return False
        self.undo.append(pb.LeaseRevokeRequest(ID=lease))
        return self.add_keys(lease)

    def add_users(self):
        name = self.name(500_000).decode()
        if not self.write(pb.AuthUserAddRequest(name=name, options={"no_password": True})):
            return False
        self.undo.append(pb.AuthUserDeleteRequest(name=name))
        return True

    def add_v2(self):
        status, text = self.request("POST", "/v2/keys/fill?noValueOnSuccess=true", b"value=" + self.name(1_000_000))
        self.assertTrue(status == 201 or MemoryFullError.text in text, text)
        return status == 201

    def delete_v2(self):
        self.request("DELETE", "/v2/keys/fill?recursive=true")

    def add_watches(self):
        requests = SimpleQueue()
        responses = self.client.open("/etcdserverpb.Watch/Watch", iter(requests.get, None))
        self.open.callback(requests.put, None)
        self.open.callback(responses.cancel)
        for _ in range(500):
            requests.put(pb.WatchRequest(create_request={"key": self.name(2_000)}).SerializeToString())
        return not any(pb.WatchResponse.FromString(next(responses)).canceled for _ in range(500))

    def add_connections(self):
        return all(self.is_answered(self.connect(b"GET /version HTTP/1.1\r\nHost: kv\r\n\r\n")) for _ in range(150))

    def add_polls(self):
        before = self.account()["watches"]
        for _ in range(40):
            head = b"GET /kv/%b/?wait=300s HTTP/1.1\r\nHost: 127.0.0.1\r\nIf-None-Match: %b\r\n\r\n"
            self.connect(head % (self.name(12_000), self.empty_tag))
        self.request("GET", "/kv/first")
        return self.account()["watches"] > before

    def add_incomplete_requests(self):
        """These are not refused, but wait in their sockets."""
        for _ in range(30):
            head = b"PUT /kv/fill HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 100000\r\n\r\n"
            self.connect(head + bytes(self.random.randrange(90_000)))
        return next(self.numbers) < 150

    # --- the checks ----------------------------------------------------------------------------------

    def fill(self, *ways):
        """Use these ways in random order until all are refused. The member then serves, restarts, and is emptied."""
        ways = list(ways)
        for _ in range(800):
            if ways and not (way := self.random.choice(ways))():
                ways.remove(way)
        self.assertEqual(ways, [])
        counted = sum(self.account().values()) - sum(self.at_start.values())
        self.assertIn(self.real_bytes() - self.real_at_start, range(int(counted) // 2, int(counted) + MARGIN_BYTES))
        self.assertTrue(self.ask(self.client, pb.RangeRequest(key=b"first")).kvs)
        renewals = self.client.open(
            "/etcdserverpb.Lease/LeaseKeepAlive", iter([pb.LeaseKeepAliveRequest(ID=self.lease).SerializeToString()])
        )
        self.assertEqual(pb.LeaseKeepAliveResponse.FromString(next(renewals)).TTL, 600)
        renewals.cancel()
        self.open.close()
        if self.request("GET", "/health")[0] != 200:
            snapshot = self.client.open("/etcdserverpb.Maintenance/Snapshot", iter([b""]))
            self.assertGreater(sum(map(len, snapshot)), 10 * MIB)
            self.member.kill9()
            self.start()
        self.empty()

    def empty(self):
        for request in self.undo:
            self.ask(self.client, request)
        self.delete_v2()
        revision = self.ask(self.client, pb.DeleteRangeRequest(key=b"fill/", range_end=b"fill0")).header.revision
        self.ask(self.client, pb.CompactionRequest(revision=revision, physical=True))
        until(
            "an empty account",
            lambda: all(abs(self.account()[part] - self.at_start[part]) < 20_000 for part in RETURNING),
        )
        until("a write", lambda: self.write(pb.PutRequest(key=b"last")))
        self.assertNotIn("MemoryError", self.member.log_since())

    def test_keys(self):
        self.fill(self.add_keys)

    def test_leases(self):
        self.fill(self.add_leases)

    def test_users(self):
        self.fill(self.add_users)

    def test_v2(self):
        self.fill(self.add_v2)

    def test_watches(self):
        self.fill(self.add_watches)

    def test_long_polls(self):
        self.fill(self.add_polls)

    def test_connections(self):
        self.fill(self.add_connections)

    def test_incomplete_requests(self):
        self.fill(self.add_incomplete_requests)

    def test_all_data(self):
        self.fill(self.add_keys, self.add_leases, self.add_users, self.add_v2)

    def test_everything(self):
        self.fill(*(getattr(self, name) for name in dir(self) if name.startswith("add_")))
