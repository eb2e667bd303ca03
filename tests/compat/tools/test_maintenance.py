"""Snapshots, alarms and mirrors, with etcd's tools and a real etcd as the other side."""

import hashlib
import http.client
import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from google.protobuf.message import Message

from tests.support.clients.etcdctl import EtcdctlCommand, environment_for, run_built
from tests.support.clients.programs import TWISTEDKVCTL, Binary, run
from tests.support.clients.snapshots import buckets_of
from tests.support.clients.v3 import GrpcioClient, connect_http
from tests.support.comparison.differential import equal
from tests.support.comparison.operations import EntryPoint, Step
from tests.support.etcd import V3_7, etcd_binary
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.production import QUOTAS
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.health_pb2 import HealthCheckRequest
from twistedkv.server.etcdfiles.database import OWN, TIMES, V2_NODES
from twistedkv.state.apply import FEATURE_LEVEL

_EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")


class ToolCase(ServerCase):
    """Runs etcd's own tools."""

    def tool(self, name: str, *arguments: str, server: ServerProcess | None = None) -> str:
        """Run ``etcdctl`` or ``etcdutl``, which must succeed, and return its output."""
        done = subprocess.run(
            [str(etcd_binary(name)), *arguments],
            env=environment_for(server),
            capture_output=True,
            timeout=HANG_S,
            check=False,
            text=True,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout


def write_history(client: GrpcioClient) -> None:
    """Create old revisions, tombstones, a compaction, large and empty values, and large transactions."""
    for number in range(60):
        put = pb.PutRequest(key=b"key/%03d" % (number % 40), value=b"value %d" % number * (number % 17))
        client.call(put)
    client.call(pb.PutRequest(key=b"large", value=bytes(range(256)) * 400))
    client.call(pb.DeleteRangeRequest(key=b"key/010", range_end=b"key/020"))
    client.call(pb.CompactionRequest(revision=30, physical=True))
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"wide/%03d" % number, value=b"w")) for number in range(100)]
    client.call(pb.TxnRequest(success=puts))
    client.call(pb.DeleteRangeRequest(key=b"large"))
    client.call(pb.PutRequest(key=b"\xff\xff", value=b""))


class SnapshotTests(ToolCase):
    """``etcdctl snapshot save`` and what becomes of the file."""

    not_preset = (QUOTAS,)

    def test_a_real_etcd_starts_from_it(self) -> None:
        """etcd's tools can inspect and restore our snapshot. The restored etcd has the same keys, revisions and
        hash."""
        (server,) = self.start(TwistedkvProcess)
        client = self.client(server)
        write_history(client)
        file = str(self.directory / "snap.db")
        self.assertIn("Snapshot saved", self.tool("etcdctl", "snapshot", "save", file, server=server))
        hashed = client.call(pb.HashKVRequest()).message
        kept = client.call(_EVERYTHING).message
        assert isinstance(hashed, pb.HashKVResponse)
        assert isinstance(kept, pb.RangeResponse)
        size = Path(file).stat().st_size - 32
        for name in ("etcdutl", "etcdctl"):
            status = json.loads(self.tool(name, "snapshot", "status", file, "-w", "json"))
            self.assertEqual((status["revision"], status["totalSize"]), (kept.header.revision, size))
            self.assertGreater(status["totalKey"], kept.count)
        etcd = EtcdProcess(self.directory / "theirs", server.tls)
        self.addCleanup(etcd.kill9)
        self.tool(
            *("etcdutl", "snapshot", "restore", file, "--data-dir", str(etcd.directory / "data"), "--name", "m1"),
            *("--initial-cluster", f"m1={etcd.peer_url}", "--initial-advertise-peer-urls", etcd.peer_url),
        )
        etcd.start()
        restored = self.client(etcd)
        again = restored.call(pb.HashKVRequest()).message
        assert isinstance(again, pb.HashKVResponse)
        self.assertEqual((again.hash, again.compact_revision), (hashed.hash, hashed.compact_revision))
        found = restored.call(_EVERYTHING).message
        assert isinstance(found, pb.RangeResponse)
        self.assertEqual(list(found.kvs), list(kept.kvs))
        self.assertEqual(found.header.revision, kept.header.revision)
        for revision in (30, 45):
            old = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
            answers = [each.call(old).message for each in (client, restored)]
            self.assertEqual(*(list(answer.kvs) for answer in answers if isinstance(answer, pb.RangeResponse)))

    def test_commands_on_the_file(self) -> None:
        """``snapshot status`` and ``hashkv`` print the same as those of etcdutl 3.7, which changes the file."""
        (server,) = self.start(TwistedkvProcess)
        write_history(self.client(server))
        file = str(self.directory / "backup.db")
        self.tool("etcdctl", "snapshot", "save", file, server=server)
        digest = hashlib.sha256(Path(file).read_bytes()).digest()
        copy = shutil.copy(file, self.directory / "copy.db")
        for command in ("snapshot status", "hashkv", "hashkv --rev=45", "hashkv --rev=29", "hashkv --rev=9999"):
            for output in ("simple", "json", "fields", "table"):
                ours, theirs = (
                    run(program, [*command.split(), str(path), "-w", output], os.environ, self.directory)
                    for program, path in ((TWISTEDKVCTL, file), (Binary(etcd_binary("etcdutl", V3_7)), copy))
                )
                self.assertEqual((ours.status, ours.stdout), (theirs.status, theirs.stdout), command)
        self.assertEqual(hashlib.sha256(Path(file).read_bytes()).digest(), digest)

    def test_it_holds_what_etcds_own_holds(self) -> None:
        """For the same history, our snapshot has the same buckets, keys and bytes as etcd's, except for our feature
        level and our own buckets."""
        servers = self.start(TwistedkvProcess, EtcdProcess, plaintext=True)
        clients = [self.client(server) for server in servers]
        for client in clients:
            write_history(client)
        ours, theirs = (buckets_of(*each) for each in zip(servers, clients, strict=True))
        self.assertEqual(ours.keys() - {name.encode() for name in (TIMES, OWN, V2_NODES)}, theirs.keys())
        ours[b"cluster"].pop(FEATURE_LEVEL, None)
        for name in (b"key", b"alarm", b"auth", b"authUsers", b"authRoles", b"lease", b"cluster", b"members_removed"):
            self.assertEqual(ours[name], theirs[name], name)
        self.assertEqual(ours[b"meta"].keys(), theirs[b"meta"].keys())
        for name in (b"scheduledCompactRev", b"finishedCompactRev"):
            self.assertEqual(ours[b"meta"][name], theirs[b"meta"][name])
        for buckets in (ours, theirs):
            (key, value), *others = buckets[b"members"].items()
            self.assertEqual(others, [])
            member, state = json.loads(value), json.loads(buckets[b"meta"][b"confState"])
            self.assertEqual((b"%x" % member["id"], member["name"]), (key, "m1"))
            self.assertEqual(state, {"voters": [member["id"]], "auto_leave": False})
            self.assertEqual(len(buckets[b"meta"][b"consistent_index"]), 8)


class AnswersTests(ToolCase):
    """Alarms, leadership, downgrade and health, compared with etcd."""

    def setUp(self) -> None:
        super().setUp()
        self.servers = self.start(EtcdProcess, TwistedkvProcess, plaintext=True)
        self.clients = [self.client(server) for server in self.servers]
        self.ids = []
        for client in self.clients:
            status = client.call(pb.StatusRequest()).message
            assert isinstance(status, pb.StatusResponse)
            self.ids.append(status.header.member_id)

    def compare(self, *requests: Message | Callable[[int], Message]) -> None:
        """Send requests to both servers and compare the responses, except ids and terms. A function gets the member's
        id."""
        for request in requests:
            each = [request(me) if callable(request) else request for me in self.ids]
            expected, found = (client.call(asked) for client, asked in zip(self.clients, each, strict=True))
            self.assertTrue(equal(Step(EntryPoint.GRPC, each[1]), expected, found), f"{each[1]}: {expected} {found}")

    def get(self, path: str) -> list[tuple[int, bytes]]:
        """Return status and body of a plain HTTP path from both servers."""
        answers = []
        for server in self.servers:
            connection = connect_http(server, 10)
            connection.request("GET", path)
            answer: http.client.HTTPResponse = connection.getresponse()
            answers.append((answer.status, answer.read()))
            connection.close()
        return answers

    def test_move_leader(self) -> None:
        """A single member can only transfer the leadership to itself."""
        move = pb.MoveLeaderRequest
        self.compare(move(), move(targetID=1), lambda me: move(targetID=me))

    def test_downgrade(self) -> None:
        """Invalid requests to downgrade get etcd's errors. For others see ``test_versions.py``."""
        for version in ("", "x", "v3.4", "3.5.0", "3.6.0", "3.3", "3", "3.-4", "3.4.0.0", "+3.4"):
            self.compare(*(pb.DowngradeRequest(action=action, version=version) for action in (0, 1)))
        self.compare(pb.DowngradeRequest(action=7, version="3.4"))

    def test_corrupt(self) -> None:
        """A CORRUPT alarm refuses writes, allows reads, and shows in /health, until it is disarmed for every member."""
        activate, deactivate = pb.AlarmRequest.ACTIVATE, pb.AlarmRequest.DEACTIVATE
        self.compare(lambda me: pb.AlarmRequest(action=activate, memberID=me, alarm=pb.CORRUPT))
        self.compare(lambda me: pb.AlarmRequest(action=activate, memberID=me, alarm=pb.CORRUPT))
        self.compare(*(pb.AlarmRequest(alarm=kind) for kind in (0, 1, 2, 9)))
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"a"))]
        gets = [pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))]
        self.compare(pb.PutRequest(key=b"a"))
        self.compare(pb.DeleteRangeRequest(key=b"a"))
        self.compare(pb.TxnRequest(success=puts), pb.TxnRequest(success=gets))
        self.compare(pb.CompactionRequest(revision=1))
        self.compare(pb.RangeRequest(key=b"a"), pb.RangeRequest(key=b"a", serializable=True))
        self.compare(pb.LeaseGrantRequest(TTL=5))
        self.compare_health(b"ALARM CORRUPT", b"NOSPACE", b"CORRUPT")
        self.compare(lambda me: pb.AlarmRequest(action=deactivate, memberID=me, alarm=pb.NOSPACE))
        self.compare(lambda me: pb.AlarmRequest(action=deactivate, memberID=me, alarm=pb.CORRUPT))
        self.compare(pb.AlarmRequest())
        self.compare(pb.PutRequest(key=b"a"))

    def test_no_space(self) -> None:
        """A NOSPACE alarm refuses requests that need space, and allows others. ``etcdctl alarm`` lists and disarms
        it."""
        self.compare(lambda me: pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=me, alarm=pb.NOSPACE))
        self.compare(pb.PutRequest(key=b"a", value=b"b"))
        self.compare(pb.DeleteRangeRequest(key=b"a"))
        self.compare(pb.RangeRequest(key=b"a"))
        self.compare_health(b"ALARM NOSPACE", b"CORRUPT", b"NOSPACE")
        for line in ("alarm list", "alarm disarm", "alarm list", "put a b"):
            expected, found = (run_built(server, EtcdctlCommand(tuple(line.split()))) for server in self.servers)
            self.assertEqual(found, expected, line)

    def compare_health(self, reason: bytes, other: bytes, own: bytes) -> None:
        """Compare /health of both servers, with and without excluding each alarm."""
        for query in (b"", b"?exclude=" + other, b"?exclude=" + own, b"?exclude=" + other + b"&exclude=" + own):
            expected, found = self.get("/health" + query.decode())
            self.assertEqual(found, expected, query)
            self.assertEqual(reason in found[1], not query.endswith(own))

    def test_probes_over_grpc(self) -> None:
        """Responses of the health service, for the server and for unknown service names."""
        path = "/grpc.health.v1.Health/"
        expected, found = (client.call_raw(path + "List", b"") for client in self.clients)
        self.assertEqual(found, expected)
        for name in ("", "etcdserverpb.KV", "nobody"):
            request = HealthCheckRequest(service=name).SerializeToString()
            expected, found = (client.call_raw(path + "Check", request) for client in self.clients)
            self.assertEqual(found, expected, name)
            streams = [client.open(path + "Watch", iter([request])) for client in self.clients]
            first, second = (next(stream) for stream in streams)
            self.assertEqual(second, first, name)
            for stream in streams:
                stream.cancel()


class MirrorTests(ToolCase):
    """``etcdctl make-mirror``."""

    def test_to_and_from_a_real_etcd(self) -> None:
        """Existing keys are copied, and later puts and deletions follow, in either direction."""
        ours, theirs = self.start(TwistedkvProcess, EtcdProcess, plaintext=True)
        for source, target in ((ours, theirs), (theirs, ours)):
            prefix = f"from {source.label}/".encode()
            writer, reader = self.client(source), self.client(target)
            for number in range(100):  # a transaction of the mirror's takes no more than 128 deletions
                writer.call(pb.PutRequest(key=prefix + b"%03d" % number, value=b"before"))
            command = [str(etcd_binary("etcdctl")), "--endpoints", source.endpoint, "make-mirror", target.address]
            command += ["--prefix", prefix.decode(), "--dest-insecure-transport"]
            environment = {**os.environ, "ETCDCTL_API": "3"}
            with (self.directory / "mirror.log").open("ab") as log:
                mirror = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
            self.addCleanup(mirror.wait)
            self.addCleanup(mirror.kill)
            everything = pb.RangeRequest(key=prefix, range_end=prefix[:-1] + b"0")
            self.wait_for(reader, everything, {prefix + b"%03d" % number: b"before" for number in range(100)})
            writer.call(pb.PutRequest(key=prefix + b"new", value=b"after"))
            writer.call(pb.DeleteRangeRequest(key=prefix + b"000", range_end=prefix + b"099"))
            self.wait_for(reader, everything, {prefix + b"099": b"before", prefix + b"new": b"after"})
            mirror.kill()

    def wait_for(self, client: GrpcioClient, request: pb.RangeRequest, wanted: dict[bytes, bytes]) -> None:
        """Wait until the response has exactly these keys and values."""

        def is_wanted() -> bool:
            answer = client.call(request).message
            assert isinstance(answer, pb.RangeResponse)
            return {pair.key: pair.value for pair in answer.kvs} == wanted

        until(f"there are {len(wanted)} keys", is_wanted)
