"""The heap returns what a burst has left unused."""

import platform
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.cgroup import FakeCgroup
from twistedkv.app.process.reservations import trim_heap


def resident_mib():
    words = Path("/proc/self/status").read_text().split()
    return int(words[words.index("RssAnon:") + 1]) >> 10


class TrimTests(SynchronousTestCase):
    if platform.libc_ver()[0] != "glibc":
        skip = "this needs glibc"

    def test_only_if_memory_is_short(self):
        """The blocks that remain in use keep the heap from shrinking by itself."""
        blocks = [b"x" * (64 << 10) for _ in range(1024)]
        blocks = blocks[::32]
        before, cgroup = resident_mib(), FakeCgroup(300 << 20)
        cgroup.free_bytes = 100 << 20
        trim_heap(cgroup.limit)
        self.assertGreater(resident_mib(), before - 32)
        cgroup.free_bytes -= 1
        trim_heap(cgroup.limit)
        self.assertLess(resident_mib(), before - 32)
