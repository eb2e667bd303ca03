"""``snapshot restore`` and other commands that work on files."""

import bz2
import gzip
import io
import json
import lzma
import os
import shlex
import shutil
import sqlite3
import tarfile
import zipfile
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.clirunner import CliRunner, Result
from tests.support.storage.databases import sqlite_at
from tests.support.storage.etcdfiles import buckets, saved
from twistedkv.app.data.urls import recorded_storage
from twistedkv.cli.failures import CommandError
from twistedkv.cli.main import main
from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.sources import parse_flags
from twistedkv.raft.messages import ConfState, HardState
from twistedkv.server.snapshot import memberdata
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.apply import LoadedState
from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.sql import sqlite
from twistedkv.storage.wal.files import WAL

CLUSTER = "m1=http://192.0.2.1:2380,m2=http://192.0.2.2:2380"


def zipped(files: dict[str, bytes]) -> bytes:
    output = io.BytesIO()
    with zipfile.ZipFile(output, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return output.getvalue()


def tarred(files: dict[str, bytes]) -> bytes:
    output = io.BytesIO()
    with tarfile.TarFile(mode="w", fileobj=output) as archive:
        for name, content in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content))
    return output.getvalue()


class FileCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.data_dir = self.directory / "data"
        self.file = self.directory / "saved.db"
        self.file.write_bytes(saved(buckets()))

    def run_command(self, *arguments: str) -> Result:
        return CliRunner().invoke(main, arguments)


class RestoreTests(FileCase):
    def restore(self, *options: str) -> Result:
        return self.run_command("snapshot", "restore", str(self.file), "--data-dir", str(self.data_dir), *options)

    def restored(self, *options: str) -> LoadedState:
        """What a member finds in the new database."""
        result = self.restore(*options)
        self.assertEqual(result.exit_code, 0, result.output)
        backend = sqlite_at(self.data_dir / "twistedkv.db")
        backend.open()
        self.addCleanup(backend.close)
        return load_state(backend, load_config({"data-dir": str(self.data_dir)}, {}))

    def refusal(self, *options: str) -> str:
        """The error, which leaves nothing behind."""
        before = set(self.directory.iterdir())
        result = self.restore(*options)
        self.assertNotEqual(result.exit_code, 0)
        self.assertEqual(set(self.directory.iterdir()), before)
        return str(result.exception)

    def test_a_member_of_a_new_cluster(self) -> None:
        """Keys, leases, alarms and users are those of the snapshot, and the members those of the new cluster, whose log
        begins after the entries that have added them."""
        options = ("--name", "m2", "--initial-cluster", CLUSTER)
        loaded = self.restored(*options, "--initial-advertise-peer-urls", "http://192.0.2.2:2380")
        self.assertEqual((loaded.store.revision, sorted(loaded.store.index)), (1_000_000_007, [b"a", b"\xff\x00"]))
        self.assertEqual(sorted(lease.id for lease in loaded.lessor), [-5, 0x77])
        self.assertEqual((loaded.auth.enabled, loaded.auth.has_role("root", "root")), (True, True))
        self.assertEqual(sorted(each.name for each in loaded.membership.members.values()), ["m1", "m2"])
        self.assertEqual(loaded.cluster_version, "")
        wal, recovered = WAL.open(self.data_dir / "wal", keyring=None)
        wal.close()
        self.assertEqual((recovered.snapshot, recovered.entries), (loaded.applied_meta, []))
        self.assertEqual(
            (loaded.applied_meta.index, loaded.applied_meta.conf_state),
            (2, ConfState(tuple(sorted(loaded.membership.members)))),
        )

    def test_a_higher_revision(self) -> None:
        """With --bump-revision, no client can see a revision twice, or watch from an old one."""
        loaded = self.restored("--bump-revision", "1000", "--mark-compacted")
        self.assertEqual((loaded.store.revision, loaded.store.compacted), (1007, 1007))
        self.assertEqual(sorted(loaded.store.index), [b"a", b"\xff\x00"])

    def test_clients_reload_by_default(self) -> None:
        """Old revisions are compacted, with or without etcdutl's options. Only --bump-revision=0 keeps the history."""
        for number, (options, expected) in enumerate(
            {
                "": (1_000_000_007, 1_000_000_007),
                "--mark-compacted": (1_000_000_007, 1_000_000_007),
                "--bump-revision=5": (12, 12),
                "--bump-revision=0": (7, 4),
            }.items()
        ):
            self.data_dir = self.directory / str(number)
            store = self.restored(*options.split()).store
            self.assertEqual((store.revision, store.compacted), expected)

    def test_contradicting_revision_options(self) -> None:
        """An exact copy has no compaction of its own."""
        self.refusal("--bump-revision=0", "--mark-compacted")

    def test_members_with_different_revisions(self) -> None:
        """Members have the same cluster ID only if they have the same revision."""
        options = ("--name=m2", f"--initial-cluster={CLUSTER}", "--initial-advertise-peer-urls=http://192.0.2.2:2380")
        members = []
        for number, bump in enumerate(([], ["--bump-revision=1000000000"], ["--bump-revision=0"])):
            self.data_dir = self.directory / str(number)
            members.append(set(self.restored(*options, *bump).membership.members))
        self.assertEqual(members[0], members[1])
        self.assertNotEqual(members[0], members[2])

    def test_a_log_elsewhere(self) -> None:
        """--wal-dir puts the log into another directory, where the member finds it."""
        self.restored("--wal-dir", str(self.directory / "log"))
        self.assertTrue(WAL.exists(self.directory / "log" / "wal"))
        self.assertTrue(WAL.exists(self.data_dir / "wal"))

    def test_a_log_inside(self) -> None:
        """--wal-dir may be any part of the data directory, as for etcdutl. A member finds the log with this option, and
        without it unless the log is in the way of a link."""
        for number, (name, found) in enumerate((("member/wal", True), ("", True), ("wal", False), ("wal/deep", False))):
            with self.subTest(name):
                self.data_dir = self.directory / str(number)
                result = self.restore("--wal-dir", str(self.data_dir / name))
                self.assertEqual(result.exit_code, 0, result.exception)
                self.assertTrue(WAL.exists(self.data_dir / name / "wal"))
                moved = self.data_dir.rename(self.directory / f"moved {number}")
                self.assertEqual(WAL.exists(moved / "wal"), found)
                self.assertEqual(f"start the member with --wal-dir={self.data_dir / name}" in result.output, not found)

    def test_a_log_that_is_in_use(self) -> None:
        """A log of another member is refused and not changed."""
        WAL.create(self.directory / "log" / "wal", b"", segment_bytes=4096, keyring=None).close()
        self.assertIn("already has the write-ahead log", self.refusal("--wal-dir", str(self.directory / "log")))
        self.assertTrue(WAL.exists(self.directory / "log" / "wal"))

    def test_mount_points(self) -> None:
        """Empty directories are accepted, and are still there after an error."""
        for name in ("log", "lost+found"):
            (self.data_dir / name).mkdir(parents=True)
        data = self.file.read_bytes()
        self.file.write_bytes(data[:20_000])
        log = ("--wal-dir", str(self.data_dir / "log"))
        self.refusal("--skip-hash-check", *log)
        self.assertEqual(sorted(each.name for each in self.data_dir.rglob("*")), ["log", "lost+found"])
        self.file.write_bytes(data)
        self.restored(*log)

    def test_refusals(self) -> None:
        """If a snapshot cannot be restored, there is a one-line error, and no files are left."""
        self.assertIn("expected it to include this member's name", self.refusal("--initial-cluster", CLUSTER))
        self.data_dir.mkdir()
        (self.data_dir / "file").touch()
        self.assertIn("not empty", self.refusal())
        self.assertEqual([each.name for each in self.data_dir.iterdir()], ["file"])
        self.data_dir = self.directory / "other"
        data = self.file.read_bytes()
        self.file.write_bytes(data[:-32])
        self.assertIn("--skip-hash-check=false", self.refusal())
        self.file.write_bytes(data[:20_000])
        self.assertIn("the database is damaged", self.refusal("--skip-hash-check"))
        for size in (20_000, 40 * 512 + 32):  # the second one seems to have a checksum at its end
            self.file.write_bytes(data[:size])
            self.assertRegex(self.refusal(), f"(hash|sha256).*; the database is damaged: the file ends after {size} of")
        self.file.write_bytes(data[:-32])
        self.restored("--skip-hash-check")

    def test_another_database(self) -> None:
        """The data directory records the place of the database, in case --storage is forgotten later."""
        elsewhere = self.directory / "elsewhere.db"
        self.assertEqual(self.restore("--storage", f"sqlite:///{elsewhere}").exit_code, 0)
        self.assertEqual(recorded_storage(self.data_dir), f"sqlite:///{elsewhere}")
        result = self.run_command("defrag", "--data-dir", str(self.data_dir))
        self.assertIn(str(elsewhere), str(result.exception))

    def test_settings_of_the_member(self) -> None:
        """The storage is taken from a member's variables or its file, unless an option names another."""
        file = self.directory / "member.toml"
        file.write_text(f'storage = "sqlite:///{self.directory}/file.db"\nname = "m7"\n')
        variable = {"TWISTEDKV_STORAGE": f"sqlite:///{self.directory}/variable.db"}
        for number, (variables, options, database) in enumerate(
            (
                (variable, (), "variable.db"),
                ({}, (f"--config-file={file}",), "file.db"),
                ({**variable, "TWISTEDKV_LOG_IN_STORAGE": "true"}, ("--storage=",), "2/twistedkv.db"),
                ({"ETCD_STORAGE": f"sqlite:///{self.directory}/etcd.db", "ETCD_CONFIG_FILE": str(file)}, (), "etcd.db"),
            )
        ):
            data_dir = self.directory / str(number)
            command = ["snapshot", "restore", str(self.file), *options]
            variables = {**variables, "TWISTEDKV_DATA_DIR": str(data_dir)}
            result = CliRunner().invoke(main, command, env=variables)
            self.assertEqual(result.exit_code, 0, result.output)
            self.assertEqual(recorded_storage(data_dir), f"sqlite:///{self.directory / database}")
            start = parse_flags(KNOWN, shlex.split(result.stderr.splitlines()[-1])[1:])
            self.assertEqual(load_config(start, variables).storage, recorded_storage(data_dir))

    def test_defragmentation(self) -> None:
        """defrag --data-dir shrinks the database of a stopped member, and changes nothing else."""
        self.assertEqual(self.restore().exit_code, 0)
        path = self.data_dir / "twistedkv.db"
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("CREATE TABLE large AS SELECT zeroblob(3000000)")
            connection.execute("DROP TABLE large")
            connection.commit()
        before = path.stat().st_size
        self.assertEqual(self.run_command("defrag", "--data-dir", str(self.data_dir)).exit_code, 0)
        self.assertLess(path.stat().st_size, before - 2_000_000)
        (self.data_dir / "wal").rename(self.directory / "log")  # the command does not know --wal-dir
        self.assertEqual(self.run_command("defrag", "--data-dir", str(self.data_dir)).exit_code, 0)
        refused = self.run_command("defrag", "--data-dir", str(self.directory))
        self.assertIn("is not a data directory of twistedkv", str(refused.exception))

    def test_defragmentation_prints_its_warning(self) -> None:
        """defrag --data-dir succeeds on a nearly full disk, and names the database."""
        self.assertEqual(self.restore().exit_code, 0)
        self.patch(sqlite, "REPACK_ROOM_BYTES", 1 << 60)
        result = self.run_command("defrag", "--data-dir", str(self.data_dir))
        self.assertEqual(result.exit_code, 0)
        self.assertIn("twistedkv.db", result.stderr)

    def test_repeated(self) -> None:
        """A restore that was killed at its very end can be repeated. tests/long has all earlier moments."""
        self.assertEqual(self.restore().exit_code, 0)
        self.assertEqual(self.restored().store.revision, 1_000_000_007)

    def test_data_that_was_used(self) -> None:
        """A repetition never replaces another restore, nor a member that has written to its log or database."""
        self.assertEqual(self.restore().exit_code, 0)
        self.assertIn("already has", self.refusal("--bump-revision", "1", "--mark-compacted"))
        wal, _ = WAL.open(self.data_dir / "wal", keyring=None)
        wal.append(HardState(2, 0, 1), [])
        wal.close()
        self.assertIn("already has", self.refusal())
        backend = sqlite_at(self.data_dir / "twistedkv.db")
        backend.open()
        backend.write(Batch(records={(Bucket.META, b"applied_index"): b"2"}))
        backend.close()
        self.assertIn("not empty", self.refusal())
        shutil.rmtree(self.data_dir / "wal")
        self.assertIn("already has the data", self.refusal())

    def test_an_interruption(self) -> None:
        """After Ctrl-C, all created files are deleted, but no files of other programs."""
        shared = self.directory / "shared"
        shared.mkdir()

        def interrupt(*arguments: object) -> None:
            (shared / "file").touch()
            raise KeyboardInterrupt

        self.patch(memberdata, "create_wal", interrupt)
        self.refusal()
        self.refusal("--wal-dir", str(self.directory / "new" / "log"))
        (shared / "file").unlink()
        self.refusal("--wal-dir", str(shared))
        self.assertEqual([each.name for each in shared.iterdir()], ["file"])


class SaveTests(FileCase):
    def test_directory_without_keep(self) -> None:
        """The hint has both ways to save a snapshot in a directory."""
        error = self.run_command("snapshot", "save", str(self.directory)).exception
        assert isinstance(error, CommandError)
        self.assertEqual((str(error), error.status), (f"{self.directory} is a directory", 5))
        self.assertIn("--keep N", error.hint)
        self.assertIn(str(self.directory / "backup.db"), error.hint)


class ExaminationTests(FileCase):
    def test_outputs(self) -> None:
        """The formats of status and hashkv are etcdutl's."""
        found = json.loads(self.run_command("snapshot", "status", str(self.file), "-w", "json").output)
        self.assertEqual((found["revision"], found["totalKey"]), (7, 2))
        line = self.run_command("snapshot", "status", str(self.file)).output
        self.assertEqual(line, f"{found['hash']:x}, 7, 2, {found['totalSize'] / 1000:.0f} kB, \n")
        hashed = json.loads(self.run_command("hashkv", str(self.file), "--rev", "6", "-w", "json").output)
        self.assertEqual((hashed["hashRevision"], hashed["compactRevision"]), (6, 4))

    def test_max_age_of_a_file(self) -> None:
        command = ("snapshot", "verify", str(self.file), "--max-age=2h")
        self.assertEqual(self.run_command(*command).exit_code, 0)
        os.utime(self.file, (0, self.file.stat().st_mtime - 3 * 3600))
        self.assertIn("--max-age", str(self.run_command(*command).exception))
        self.assertEqual(self.run_command(*command, "--max-age=1d").exit_code, 0)

    def test_status_rejects_what_restore_rejects(self) -> None:
        """``status`` and ``restore`` both reject a wrong or missing checksum, and a record that cannot be read."""
        data = self.file.read_bytes()
        wrong_lease = saved({**buckets(), b"lease": {b"1": b"\xff"}})
        for content in (data[:-1] + bytes([data[-1] ^ 1]), wrong_lease, data[:-32]):
            self.file.write_bytes(content)
            status = self.run_command("snapshot", "status", str(self.file))
            restore = self.run_command("snapshot", "restore", str(self.file), "--data-dir", str(self.data_dir))
            self.assertEqual((status.exit_code, str(status.exception)), (1, str(restore.exception)))
        self.assertEqual(self.run_command("snapshot", "status", str(self.file), "--skip-hash-check").exit_code, 0)

    def test_packed(self) -> None:
        """Every command reads compressed files and archives, whatever their names, also from standard input."""
        data = self.file.read_bytes()
        expected = self.run_command("snapshot", "status", str(self.file)).output
        files = {"__MACOSX/._a.db": b"x", "a.db": data}
        for content in (
            *(module.compress(data) for module in (gzip, bz2, lzma)),
            zipped(files),
            zipped({"a.db.gz": gzip.compress(data)}),
            gzip.compress(tarred(files)),
        ):
            self.file.write_bytes(content)
            self.assertEqual(self.run_command("snapshot", "status", str(self.file)).output, expected)
            self.assertEqual(CliRunner().invoke(main, ("snapshot", "status", "-"), input=content).output, expected)
        file = str(self.file)
        for command in (
            ("hashkv", file),
            ("snapshot", "restore", file, "--data-dir", str(self.data_dir)),
            ("storage", "import", file, str(self.directory / "imported")),
        ):
            self.assertEqual(self.run_command(*command).exit_code, 0, command)

    def test_packed_but_unreadable(self) -> None:
        """The error names the cause."""
        data = self.file.read_bytes()
        for content, cause in (
            (gzip.compress(data)[:-20], "gzip file"),
            (zipped({"a": data})[:-30], "zip file"),
            (zipped({"a": data, "b": data}), "2 snapshots"),
            (tarred({"notes": b"x"}), "without a snapshot"),
            (b"\x28\xb5\x2f\xfd" + bytes(100), "zstd"),
            (b"\x28\xb5\x2f\xfd\0\xa0\x09\0\0x", "unpack it"),  # a window of 1 GiB, as with zstd --long=30
        ):
            self.file.write_bytes(content)
            self.assertIn(cause, str(self.run_command("snapshot", "status", str(self.file)).exception))

    def test_a_file_that_is_missing(self) -> None:
        """The error for a missing file names it."""
        result = self.run_command("snapshot", "status", "missing")
        self.assertEqual(str(result.exception), "open missing: no such file or directory")
