"""A running member whose files are deleted or replaced."""

import shutil
from dataclasses import replace
from pathlib import Path

from tests.support.members.repair import SHORT_LOG, Machine, RepairCase
from tests.support.selection import slow
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.base import WALMissingError


class LostFilesTests(RepairCase):
    def assert_fails(self, machine: Machine, kind: type[Exception]) -> None:
        failed = machine.service.when_failed()
        self.until(lambda: failed.called, limit_s=30)
        self.assertIsInstance(self.successResultOf(failed), kind)
        self.stop(machine)

    def assert_recovers(self, machine: Machine) -> None:
        machine.service.config = replace(machine.config, force_new_cluster=True)
        machine.service.startService()
        self.assert_whole()

    def test_log(self) -> None:
        """The member stops, and its database has all acknowledged writes."""
        (machine,) = self.cluster(1, {})
        shutil.rmtree(machine.config.wal_directory)
        self.put(1)
        self.assert_fails(machine, WALMissingError)
        self.assert_recovers(machine)

    @slow
    def test_deleted_directory(self) -> None:
        """The member saves its database and stops. A restart does not bootstrap."""
        (machine,) = self.cluster(1, {}, in_memory=False)
        shutil.rmtree(machine.config.data_dir)
        self.assert_fails(machine, WALMissingError)
        machine.service.startService()
        self.assert_fails(machine, BackendError)
        machine.kept[0].rename(machine.file)
        self.assert_recovers(machine)

    @slow
    def test_deleted_and_stopped(self) -> None:
        """A script deletes the data and then stops the member. The next start is empty."""
        (machine,) = self.cluster(1, {}, in_memory=False)
        shutil.rmtree(machine.config.data_dir)
        self.until(lambda: not machine.is_running, limit_s=30)
        self.run_for(2, step_s=0.5)
        self.stop(machine)
        machine.service.startService()
        self.until(lambda: machine.leads)
        self.assertEqual(machine.member.state.applier.store.revision, 1)

    @slow
    def test_replaced_directory(self) -> None:
        """The repair does not continue with an older copy."""
        (machine,) = self.cluster(1, {}, in_memory=False)
        older = shutil.copytree(machine.config.data_dir, self.mktemp())
        self.put(1)
        shutil.rmtree(machine.config.data_dir)
        Path(older).rename(machine.config.data_dir)
        self.assert_fails(machine, WALMissingError)

    @slow
    def test_database(self) -> None:
        """A single member with a short log recovers from the files that it still has open."""
        (machine,) = self.cluster(1, SHORT_LOG, in_memory=False)
        for ending in ("-wal", ""):
            self.put(1)
            Path(f"{machine.file}{ending}").unlink()
            self.until(lambda: not machine.is_running, limit_s=30)
            self.assert_whole()

    def test_key(self) -> None:
        """A missing key is logged once, and the member keeps running."""
        (machine,) = self.cluster(1, {})
        key = machine.config.own_certificates_directory / "ca.key"
        key.parent.mkdir()
        for change in (key.touch, key.unlink):
            change()
            self.run_for(15, step_s=1)
        self.assertEqual(sum(str(key) in line for line in self.logged), 1)
        self.assertTrue(machine.is_running)
