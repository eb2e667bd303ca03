"""The memory limit of a process, the cache size that follows from it, and the memory that is left."""

import mmap
import resource
import sys
from dataclasses import replace
from pathlib import Path
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config import load
from twistedkv.config.memory import UNLIMITED, MemoryLimit, free_memory_bytes, read_memory_limit

MIB = 1 << 20
_MACHINE = {"proc/meminfo": "MemTotal: 9 kB\nMemAvailable: 2 kB\n"}


class FilesCase(SynchronousTestCase):
    def root(self, files):
        root = Path(self.mktemp())
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        return root


class FreeMemoryTests(FilesCase):
    def free(self, files):
        return free_memory_bytes(self.root(files))

    def test_machine(self):
        """Without a cgroup, the machine's memory counts, if it is known."""
        self.assertEqual([self.free(_MACHINE), self.free({})], [2048, None])

    def test_limit_of_a_parent(self):
        """The lowest limit above the process counts. Buffers of sockets use it, but the page cache does not."""
        files = {
            "proc/self/cgroup": "0::/pod/member\n",
            "sys/fs/cgroup/pod/member/memory.max": "max\n",
            "sys/fs/cgroup/pod/memory.max": "1000\n",
            "sys/fs/cgroup/pod/memory.stat": "anon 300\nfile 500\nsock 50\nshmem 100\n",
        }
        self.assertEqual(self.free(_MACHINE | files), 550)

    def test_limit_is_found_in_a_container_with_cgroup_v1(self):
        """With cgroup v1, a container sees its own cgroup at the top, although its path is that on the host."""
        files = {
            "proc/self/cgroup": "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n",
            "sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n",
            "sys/fs/cgroup/memory/memory.stat": "total_cache 500\ntotal_rss 300\n",
        }
        self.assertEqual(self.free(_MACHINE | files), 700)


class LimitTests(FilesCase):
    def setUp(self):
        self.ulimits = {}
        self.patch(resource, "getrlimit", lambda kind: (self.ulimits.get(kind, resource.RLIM_INFINITY), -1))

    def test_free_memory_is_that_of_the_limiting_cgroup(self):
        files = {
            "proc/self/cgroup": "0::/pod/member\n",
            "sys/fs/cgroup/pod/memory.max": "1000\n",
            "sys/fs/cgroup/pod/memory.stat": "anon 300\nfile 600\n",
        }
        self.assertEqual(read_memory_limit(self.root(files)).free_bytes(), 700)

    @skipUnless(sys.platform == "linux", "needs /proc")
    def test_free_memory_under_ulimit_follows_allocations(self):
        for source in ("ulimit -d", "ulimit -v"):
            limit = MemoryLimit(1 << 50, source)
            before = limit.free_bytes()
            with mmap.mmap(-1, 256 * MIB, mmap.MAP_PRIVATE):
                self.assertLess(limit.free_bytes(), before - 128 * MIB)

    def v2(self, own, parent):
        files = {
            "proc/self/cgroup": "0::/pod/member\n",
            "sys/fs/cgroup/pod/member/memory.max": f"{own}\n",
            "sys/fs/cgroup/pod/memory.max": f"{parent}\n",
        }
        return read_memory_limit(self.root(files))

    def v1(self, limit):
        files = {
            "proc/self/cgroup": "4:memory:/docker/1\n0::/\n",
            "sys/fs/cgroup/memory/memory.limit_in_bytes": f"{limit}\n",
        }
        return read_memory_limit(self.root(files))

    def test_cgroups(self):
        """The lowest limit of a cgroup and its parents counts, also if a container sees its cgroup at the top."""
        container = self.root({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "7\n"})
        found = {self.v2(7, "max"), self.v2("max", 7), self.v2(9, 7), self.v1(7), read_memory_limit(container)}
        self.assertEqual(found, {MemoryLimit(7, "cgroup")})

    def test_no_limit(self):
        """Each version of cgroups has its own value for no limit. Missing and empty files mean the same."""
        found = {self.v2("max", "max"), self.v2("", ""), self.v1(2**63 - 4096), read_memory_limit(self.root({}))}
        self.assertEqual(found, {UNLIMITED})
        self.assertFalse(UNLIMITED)

    def test_soft_limits_only_size_the_cache(self):
        def refusing(limit):
            shares = limit.room_bytes, limit.max_log_bytes, limit.max_read_bytes, limit.scaled(MIB)
            return shares, limit.free_bytes(), limit.has_room(800 * MIB)

        for group, hard_file, soft_file, line in (
            ("0::/", "memory.max", "memory.high", ""),
            ("4:memory:/task/1", "memory/memory.limit_in_bytes", "memory/memory.stat", "hierarchical_memory_limit "),
        ):
            for hard_bytes in (256 * MIB, 1024 * MIB, 2**63 - 4096):
                files = {"proc/self/cgroup": group, f"sys/fs/cgroup/{hard_file}": str(hard_bytes)}
                root = self.root(files | {f"sys/fs/cgroup/{soft_file}": f"{line}{256 * MIB}"})
                limit = read_memory_limit(root)
                self.assertEqual(limit.cache_bytes(0), 16 * MIB)
                self.assertEqual(limit.hard, read_memory_limit(self.root(files)))
                self.assertEqual(refusing(limit), refusing(limit.hard))

    def test_ulimit(self):
        """A limit of the process counts if it is the lowest."""
        self.ulimits[resource.RLIMIT_AS] = 8
        self.assertEqual([self.v1(7), self.v1(9)], [MemoryLimit(7, "cgroup"), MemoryLimit(8, "ulimit -v")])
        self.ulimits[resource.RLIMIT_DATA] = 6
        self.assertEqual(self.v1(7), MemoryLimit(6, "ulimit -d"))


class SizeTests(SynchronousTestCase):
    def config(self, limit_mib, cache=""):
        self.patch(load, "read_memory_limit", lambda: MemoryLimit(limit_mib * MIB))
        return load.load_config({"value-cache-bytes": cache}, {})

    def test_default_cache(self):
        """The default follows the limit and the keys, and never exceeds 512 MiB."""
        sizes = [self.config(limit).value_cache_bytes / MIB for limit in (100, 256, 512, 8192)]
        self.assertEqual(sizes, [1, 16, 80, 512])
        self.assertEqual(self.config(256).cache_bytes_beside(36 * MIB), 7 * MIB)

    def test_explicit_cache(self):
        """A size that a user or a program has set stays as it is."""
        for size in (0, 16 * MIB, 512 * MIB):
            self.assertEqual(self.config(256, str(size)).cache_bytes_beside(100 * MIB), size)
        self.assertEqual(replace(self.config(256), value_cache_bytes=64 * MIB).cache_bytes_beside(0), 64 * MIB)

    def test_buffers(self):
        """Buffers shrink with the limit, to a sixteenth at most, and never grow."""
        self.assertEqual([MemoryLimit(limit * MIB).scaled(64) for limit in (1, 256, 2048, 8192)], [4, 8, 64, 64])
