"""``snapshot restore`` that is killed at any moment."""

import os
import shutil
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.clirunner import CliRunner
from tests.support.storage.etcdfiles import buckets, saved
from twistedkv.cli.main import main
from twistedkv.storage.wal.files import WAL


class KilledRestoreTests(SynchronousTestCase):
    def tkv(self, *arguments: str) -> str:
        result = CliRunner().invoke(main, arguments)
        self.assertEqual(result.exit_code, 0, result.exception)
        return result.output

    def test_killed(self) -> None:
        """A restore can be repeated with the files that it has at any sync, and at its end."""
        file, work = (Path(self.mktemp()).absolute() for _ in range(2))
        file.write_bytes(saved(buckets()))
        data_dir, fsync, states = work / "data", os.fsync, []

        def keep(descriptor: int) -> None:
            fsync(descriptor)
            states.append(shutil.copytree(work, self.mktemp(), symlinks=True, ignore=shutil.ignore_patterns("*-shm")))

        for options in ((), ("--wal-dir", str(data_dir / "member" / "wal"))):
            restore = ("snapshot", "restore", str(file), "--data-dir", str(data_dir), *options)
            work.mkdir()
            patch = self.patch(os, "fsync", keep)
            self.tkv(*restore)
            patch.restore()
            states.append(work.rename(self.mktemp()))
            while states:
                Path(states.pop()).rename(work)
                self.tkv(*restore)
                self.assertTrue(WAL.exists(data_dir / "wal"))
                self.assertIn(
                    "has no faults: 2 keys", self.tkv("storage", "check", f"sqlite:///{data_dir}/twistedkv.db")
                )
                shutil.rmtree(work)
