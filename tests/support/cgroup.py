"""A cgroup whose free memory a test sets."""

from twistedkv.config.memory import MemoryLimit


class FakeCgroup:
    def __init__(self, size_bytes):
        self.free_bytes = size_bytes
        self.limit = MemoryLimit(size_bytes, "cgroup", self)

    def used_bytes(self):
        return self.limit.size_bytes - self.free_bytes
