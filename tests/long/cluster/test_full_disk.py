"""One of three members has a full disk. It reports that, the others continue, and it recovers when there is space
again."""

import contextlib
import os
import subprocess
import time

from twisted.trial.unittest import SkipTest

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

OPTIONS = ("--heartbeat-interval", "50", "--election-timeout", "500")
NO_SPACE = (8, "etcdserver: mvcc: database space exceeded")
DISK_BYTES = 512 << 20
_LEFT_BYTES = 1 << 20  # The free space that is left when the disk is almost full.
_VALUE = bytes(1 << 20)
_MOST_PUTS = 200  # A segment of the log has 64 MiB, and was allocated in advance.
_FULL_S = HANG_S


class FullDiskTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=OPTIONS)
        self.small = self.cluster.members[0]
        self.disk = self.small.directory / "data"
        self.disk.mkdir(parents=True)
        options = f"size={DISK_BYTES},mode=0700"
        mounted = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(self.disk)],
            capture_output=True,
            text=True,
            check=False,
        )
        if mounted.returncode:
            raise SkipTest(f"only root can mount a small disk: {mounted.stderr.strip()}")
        self.addCleanup(subprocess.run, ["umount", str(self.disk)], check=True)
        self.addCleanup(self.cluster.kill_all)
        self.acknowledged: list[bytes] = []
        self.cluster.start()

    def test_cluster_survives_a_full_disk(self) -> None:
        """The cluster continues if the disk of a follower or of the leader is full.

        The leader transfers the leadership. No acknowledged write is lost.
        """
        cluster, small = self.cluster, self.small
        others = [each for each in cluster.members if each is not small]
        cluster.make_leader(others[0])
        self.fill()
        self.write_until_full(others[0])
        for other in others:
            self.put(other, b"small")
        self.make_room()
        self.wait_until_it_writes()
        cluster.wait_until_equal()

        cluster.make_leader(small)
        self.fill()
        self.write_until_full(others[0])
        until("another one leads", lambda: cluster.leader() in others)
        self.assertIn("transferring leadership to", small.log_since())
        for other in others:
            self.put(other, b"small")
        small.kill9()
        self.make_room()
        small.start()
        self.wait_until_it_writes()
        cluster.wait_until_equal()
        for member in cluster.members:
            self.assertEqual(self.missing(member), [])
            self.assertNotIn("Traceback", member.log_since())

    # --- steps -------------------------------------------------------------------------------------

    def fill(self) -> None:
        """Fill almost all of the disk."""
        room = os.statvfs(self.disk)
        with (self.disk / "ballast").open("wb") as ballast:
            os.posix_fallocate(ballast.fileno(), 0, room.f_bavail * room.f_frsize - _LEFT_BYTES)

    def make_room(self) -> None:
        """Free the space again."""
        (self.disk / "ballast").unlink()

    def write_until_full(self, through: ServerProcess) -> None:
        """Write through another member until the one with the full disk refuses writes with etcd's error."""
        with contextlib.closing(GrpcioClient(through)) as client, contextlib.closing(GrpcioClient(self.small)) as full:
            deadline_s = time.monotonic() + _FULL_S
            for number in range(_MOST_PUTS):
                self.put_by(client, b"%d" % number, _VALUE)
                reply = full.call(pb.PutRequest(key=b"probe"), timeout_s=0.2)
                if (reply.code, reply.text) == NO_SPACE:
                    return
                self.assertLess(time.monotonic(), deadline_s, reply)
        self.fail("the disk is not full")

    def wait_until_it_writes(self) -> None:
        """Wait until it accepts writes again."""
        with contextlib.closing(GrpcioClient(self.small)) as client:
            until("it takes writes", lambda: client.call(pb.PutRequest(key=b"probe"), timeout_s=2.0).code == 0)

    def put(self, member: ServerProcess, value: bytes) -> None:
        """Make one write that must succeed."""
        with contextlib.closing(GrpcioClient(member)) as client:
            self.put_by(client, member.name.encode(), value)

    def put_by(self, client: GrpcioClient, name: bytes, value: bytes) -> None:
        """The same, over an existing connection."""
        key = b"%d/%b" % (len(self.acknowledged), name)
        reply = client.call(pb.PutRequest(key=key, value=value))
        self.assertEqual(reply.code, 0, reply.text)
        self.acknowledged.append(key)

    def missing(self, member: ServerProcess) -> list[bytes]:
        """The acknowledged writes that are missing."""
        with contextlib.closing(GrpcioClient(member)) as client:
            reply = client.call(pb.RangeRequest(key=b"\x00", range_end=b"\x00", keys_only=True))
        assert isinstance(reply.message, pb.RangeResponse), reply
        found = {kv.key for kv in reply.message.kvs}
        return [key for key in self.acknowledged if key not in found]
