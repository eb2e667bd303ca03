"""The memory that is left for a rehearsal."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.server.diagnosis.headroom import free_memory_bytes

_MACHINE = {"proc/meminfo": "MemTotal: 9 kB\nMemAvailable: 2 kB\n"}


class MemoryTests(SynchronousTestCase):
    def free(self, files):
        root = Path(self.mktemp())
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        return free_memory_bytes(root)

    def test_machine(self):
        """Without a cgroup, the machine's memory counts, if it is known."""
        self.assertEqual([self.free(_MACHINE), self.free({})], [2048, None])

    def test_limit_of_a_parent(self):
        """The lowest limit above the process counts, but not the page cache."""
        files = {
            "proc/self/cgroup": "0::/pod/member\n",
            "sys/fs/cgroup/pod/member/memory.max": "max\n",
            "sys/fs/cgroup/pod/memory.max": "1000\n",
            "sys/fs/cgroup/pod/memory.stat": "anon 300\nfile 600\nshmem 100\n",
        }
        self.assertEqual(self.free(_MACHINE | files), 600)

    def test_limit_is_found_in_a_container_with_cgroup_v1(self):
        """With cgroup v1, a container sees its own cgroup at the top, although its path is that on the host."""
        files = {
            "proc/self/cgroup": "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n",
            "sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n",
            "sys/fs/cgroup/memory/memory.stat": "total_cache 500\ntotal_rss 300\n",
        }
        self.assertEqual(self.free(_MACHINE | files), 700)
