"""Power cuts while a member under writes changes its encryption key. Needs root, and mkfs.ext4 from e2fsprogs."""

import fcntl
import os
import struct
import subprocess
from collections.abc import Callable
from contextlib import closing
from itertools import count
from pathlib import Path

from tests.support.clients.v3 import GatewayClient
from tests.support.security.encryption import MARKER, beginning, files_with
from tests.support.servers.cases.encryption import EncryptionCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

SHUT_DOWN, WITHOUT_FLUSHING = 0x8004587D, 2  # EXT4_IOC_SHUTDOWN and its flag, in Linux's include/uapi/linux/ext4.h
ROWS = 5_000  # A key change rewrites these rows in ten steps.
# The number of writes before the power cut in each key change. None means until the member says that the change is
# complete.
WRITES_BEFORE_CUT = (1, 20, 60, 90, 120, None)


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, timeout=HANG_S)


class PowerCutTests(EncryptionCase):
    def test_nothing_is_lost(self) -> None:
        """Each start has all acknowledged writes, and completes the change, after which the former key is gone."""
        image, disk = self.directory / "image", self.directory / "disk"
        disk.mkdir()
        run("truncate", "--size=500M", image)
        run("mkfs.ext4", "-q", image)
        run("mount", "-o", "loop", image, disk)
        self.addCleanup(run, "umount", disk)
        member = TwistedkvProcess(self.directory / "member", None, (f"--data-dir={disk}/data",))
        self.addCleanup(member.kill9)
        member.start()
        names = (b"key%06d" % number for number in count())
        written, client = [next(names) for _ in range(ROWS)], self.client(member)
        for at in range(0, ROWS, 100):
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=MARKER + key)) for key in written[at:][:100]]
            self.assertEqual(client.call(pb.TxnRequest(success=puts)).code, 0)
        former: list[bytes] = []
        for number, writes in enumerate(WRITES_BEFORE_CUT):
            key = bytes([number]) * 32
            member.stop()
            member.options = (member.options[0], self.keys(key, *former))
            member.start()
            client = self.client(member)
            for _ in range(writes or 0):
                written.append(name := next(names))
                self.assertEqual(client.call(pb.PutRequest(key=name, value=MARKER + name)).code, 0)
            if writes is None:
                self.wait_for_key(member, key)
                self.keys(key)
            self._cut_power(disk, member.kill9)
            run("umount", disk)
            run("mount", "-o", "loop", image, disk)
            member.start()
            pairs = self.client(member).call(pb.RangeRequest(key=b"key", range_end=b"kez")).message.kvs
            self.assertEqual([(each.key, each.value) for each in pairs], [(name, MARKER + name) for name in written])
            until("the change is complete", lambda: b"twistedkv_encryption_pending 0" in _metrics(member))
            self.assertEqual(files_with(disk, MARKER, *map(beginning, former)), [])
            former = [key]

    def _cut_power(self, disk: Path, kill: Callable[[], None]) -> None:
        self.assertTrue(disk.is_mount())  # or this would stop the machine's own file system
        descriptor = os.open(disk, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, SHUT_DOWN, struct.pack("I", WITHOUT_FLUSHING))
        finally:
            os.close(descriptor)
        kill()


def _metrics(member: TwistedkvProcess) -> bytes:
    with closing(GatewayClient(member)) as client:
        return client.call_raw("GET", "/metrics")[2]
