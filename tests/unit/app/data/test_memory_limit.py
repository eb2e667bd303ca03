"""A member starts under a memory limit with data that it has written without one."""

from dataclasses import replace

from tests.support.members.repair import SHORT_LOG, Machine, RepairCase
from tests.support.selection import slow
from twistedkv.app.service import explain
from twistedkv.config.memory import BASE_BYTES, REQUEST_BYTES, MemoryLimit
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.errors import MustStopError
from twistedkv.server.tasks.memory import MemoryCheck

LIMIT_BYTES = 200 << 20
LOW_LIMIT_BYTES = 160 << 20  # A single WAL segment of the full size exceeds its share of this limit.


class MemoryLimitTests(RepairCase):
    def start(self, machine: Machine, limit_bytes: int = LIMIT_BYTES) -> None:
        machine.service.config = replace(machine.config, memory=MemoryLimit(limit_bytes, "cgroup"))
        machine.service.startService()

    def test_only_missing_entries_are_loaded(self) -> None:
        """Of a large WAL, Raft gets the entries that the database lacks, with their data, and no others."""
        (machine,) = self.cluster(1, {}, in_memory=False)
        applied = machine.member.state.applier.applied_index
        self.stop(machine)
        outdated = machine.file.read_bytes()
        machine.service.startService()
        self.put(3)
        self.stop(machine)
        machine.file.write_bytes(outdated)
        self.start(machine, LOW_LIMIT_BYTES)
        self.assert_whole()
        self.assertEqual(machine.member.wal.node.log.compacted, applied)

    @slow
    def test_lost_database_is_repaired(self) -> None:
        """A repair gets all values, from the member's own WAL or from the leader."""
        for size, options in ((1, {}), (3, SHORT_LOG)):
            machine = self.cluster(size, options, in_memory=False)[0]
            self.stop(machine)
            machine.file.unlink()
            self.start(machine, LOW_LIMIT_BYTES)
            self.assert_whole()
            for machine in self.machines:
                self.stop(machine)

    def test_keys_do_not_fit(self) -> None:
        """The start fails before the memory is full, and succeeds with a higher limit."""
        (machine,) = self.cluster(1, {}, in_memory=False)
        self.stop(machine)
        self.start(machine, limit_bytes=100)
        self.run_for(1)
        self.assertIn("keys", explain(self.failureResultOf(machine.service.when_ready(), MustStopError).value))
        self.stop(machine)
        self.start(machine)
        self.assert_whole()

    def test_keys_exceed_their_share_while_memory_is_free(self) -> None:
        (machine,) = self.cluster(1, {}, in_memory=False)
        self.stop(machine)
        self.patch(MemoryLimit, "room_bytes", 0)
        self.start(machine)
        self.assert_whole()

    def test_cache_makes_room_for_keys(self) -> None:
        (machine,) = self.cluster(1, {}, in_memory=False)
        key_bytes = machine.member.state.applier.store.index.key_memory_bytes
        expected = (LIMIT_BYTES - BASE_BYTES - REQUEST_BYTES - key_bytes) // 4
        self.stop(machine)
        self.start(machine)
        self.assert_whole()
        self.assertAlmostEqual(machine.member.state.applier.store.index.limit_bytes, expected, places=-2)

    def test_warning(self) -> None:
        """A running member warns once if its data nearly fill their room, and not before."""
        (machine,) = self.cluster(1, {})
        memory = machine.member.host.memory
        for limit_bytes, warnings in ((LIMIT_BYTES, 0), (100, 1)):
            vars(memory).update(vars(MemoryAccount(MemoryLimit(limit_bytes))), _sizes=memory._sizes)
            task = MemoryCheck(machine.member)
            self.logged.clear()
            task.tick()
            task.tick()
            self.assertEqual(len(self.logged), warnings)

    def test_memory_error_names_the_option(self) -> None:
        """A MemoryError has no text of its own."""
        self.assertIn("--value-cache-bytes", explain(MemoryError()))
