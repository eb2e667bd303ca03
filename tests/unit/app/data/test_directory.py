"""Who may use a data directory, which other files in it prevent a start, and data that would be overlooked."""

import fcntl
import os
from collections.abc import Callable
from errno import EACCES
from pathlib import Path
from typing import cast

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import ensure_certificates
from twistedkv.app.data.directory import DataDirectory, DataDirectoryError, check_no_former_directory
from twistedkv.app.member.directory import DataDirectoryService
from twistedkv.config.load import load_config
from twistedkv.scheduling.reactor import Reactor
from twistedkv.server.etcdfiles.bbolt import BoltWriter
from twistedkv.storage.wal.files import WAL

DATABASE = BoltWriter(lambda page: None).finish()  # The beginning of a database of etcd.
LOG = bytes.fromhex("0400000000000084 0804100000000000") + bytes(48)  # The beginning of a log of etcd 3.5.1.
OTHERS = {
    "member/snap/db": ("an etcd member", DATABASE),
    "member/wal/0000000000000000-0000000000000000.wal": ("an etcd member", LOG),
    "snap/db": ("an etcd member", DATABASE),
    "wal/0000000000000000-0000000000000000.wal": ("an etcd member", LOG),
    "proxy/cluster": ("an etcd v2 proxy", b'{"PeerURLs":[]}'),
    "PG_VERSION": ("PostgreSQL", b"15\n"),
    "ibdata1": ("MySQL", bytes(16)),
    "WiredTiger": ("MongoDB", b"WiredTiger\n"),
    "dump.rdb": ("Redis", b"REDIS0011"),
    "appendonlydir/appendonly.aof.manifest": ("Redis", b"file"),
    "raft/raft.db": ("Consul, Nomad or Vault", DATABASE),
    "version-2/log.1": ("ZooKeeper", b"ZKLG"),
    "version-2/snapshot.0": ("ZooKeeper", b"ZKSN"),
    "data.mdb": ("an LMDB database", bytes(16) + bytes.fromhex("dec0efbe01000000")),
    "CURRENT": ("a LevelDB or RocksDB database", b"MANIFEST-000004\n"),
}


class DataDirectoryTests(SynchronousTestCase):
    """A directory belongs to one user and one process."""

    def test_is_private(self) -> None:
        """Only the owner can access the directory."""
        path = Path(self.mktemp()) / "deep"
        directory = DataDirectory(path)
        directory.claim()
        self.assertEqual(path.stat().st_mode & 0o777, 0o700)
        directory.release()
        directory.release()  # again is of no harm

    def test_cannot_be_made(self) -> None:
        """If the path cannot be a directory, the error has the path and the system's reason."""
        error = self.assertRaises(DataDirectoryError, DataDirectory(Path("/dev/null/data")).claim)
        self.assertEqual(str(error), "cannot use the data directory /dev/null/data: Not a directory")

    def test_released_directory_can_be_claimed(self) -> None:
        """The directory can be locked by one process at a time, any number of times."""
        path = Path(self.mktemp())
        first, second = DataDirectory(path), DataDirectory(path)
        first.claim()
        self.assertRaises(DataDirectoryError, second.claim)
        first.release()
        second.claim()
        second.release()


class _Case(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = Path(self.mktemp()).absolute()
        self.path.mkdir()

    def put(self, name: str, content: bytes = b"content") -> Path:
        """Create a file and its parent directories."""
        path = self.path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        return path


class ForeignDataTests(_Case):
    def refusal(self) -> str:
        """The error message; checks that nothing was created."""
        before = sorted(self.path.rglob("*"))
        error = self.assertRaises(DataDirectoryError, DataDirectory(self.path).claim)
        self.assertEqual(sorted(self.path.rglob("*")), before)
        self.assertNotIn("\n", str(error))
        return str(error)

    def start_twice(self) -> None:
        """Nothing in the directory is in the way, neither now nor after the first start."""
        directory = DataDirectory(self.path)
        for _ in range(2):
            directory.claim()
            directory.release()

    def test_etcd(self) -> None:
        """An etcd directory, even one from `etcdutl snapshot restore`, is refused with advice."""
        self.put("member/snap/db", DATABASE)
        self.assertEqual(
            self.refusal(),
            f"cannot use the data directory {self.path}: it contains the data of an etcd member (member/snap/db); "
            "choose another directory, and import this one with --import-etcd",
        )

    def test_etcd_beside_our_own(self) -> None:
        """etcd's data next to our own is refused, too, even if our log is among its files."""
        self.put("twistedkv.db")
        WAL.create(self.path / "member" / "wal" / "wal", b"", segment_bytes=4096, keyring=None).close()
        self.start_twice()
        self.put("member/wal/0000000000000000-0000000000000000.wal", LOG)
        self.assertIn("an etcd member", self.refusal())

    def test_others(self) -> None:
        """Data of other programs is recognized."""
        for name, (owner, content) in OTHERS.items():
            path = self.put(name, content)
            self.assertIn(f"it contains the data of {owner} ({name})", self.refusal())
            path.unlink()

    def test_our_log_anywhere(self) -> None:
        """--wal-dir can be any directory inside the data directory, whatever other programs keep under its name."""
        parts = {str(part) for name in OTHERS for part in (Path(name), *Path(name).parents)}
        for number, name in enumerate(sorted(parts | {"incoming", "pki", "wal.new", "a/b/c"})):
            with self.subTest(name):
                self.path = self.path.parent / str(number)
                WAL.create(self.path / name / "wal", b"", segment_bytes=4096, keyring=None).close()
                self.start_twice()
        self.path = self.path.parent / "linked"
        self.path.mkdir()
        (self.path / "member").symlink_to(self.path.parent / "0")
        self.start_twice()

    def test_sqlite_file_is_not_taken_for_foreign_data(self) -> None:
        """An SQLite file is not taken for another program's database, even if it has the same path."""
        for name in ("member/snap/db", "snap/db", "raft/raft.db", "data.mdb"):
            self.put(name, b"SQLite format 3\0" + bytes(84))
        self.start_twice()

    def test_what_cannot_be_read(self) -> None:
        """A directory of another user, which may be etcd's, is refused by name."""
        self.put("member/snap/db", DATABASE)

        def listdir(path: Path, original: Callable[[Path], list[str]] = os.listdir) -> list[str]:
            if path != self.path:  # not by its mode, because root can read everything
                raise PermissionError(EACCES, "Permission denied", str(path))
            return original(path)

        self.patch(os, "listdir", listdir)
        error = self.assertRaises(DataDirectoryError, DataDirectory(self.path).claim)
        expected = f"cannot use the data directory {self.path}: {self.path}/member/snap cannot be read by this user"
        self.assertEqual(str(error), expected)

    def test_what_does_not_matter(self) -> None:
        """Files from file systems, operators and `twistedkvctl certs` are accepted."""
        for name in ("lost+found", "member", "snap"):  # empty mount points
            (self.path / name).mkdir()
        for name in ("etcd.conf.yml", "twistedkv.toml", "log/twistedkv.log", "snap/firefox/profile", ".keep"):
            self.put(name)
        ensure_certificates(self.path / "pki")
        self.start_twice()


class OtherNamesTests(_Case):
    """A member starts in its default directory for the first time."""

    def setUp(self) -> None:
        super().setUp()
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(self.path)

    def start(self, **options: str) -> Deferred[None]:
        config = load_config({name.replace("_", "-"): text for name, text in options.items()}, {})
        service = DataDirectoryService(config, cast(Reactor, None))
        self.addCleanup(service.stopService)
        return service.startService()

    def refusal(self, **options: str) -> str:
        before = sorted(self.path.rglob("*"))
        text = str(self.failureResultOf(self.start(**options), DataDirectoryError).value)
        self.assertEqual(sorted(self.path.rglob("*")), before)
        return text

    def test_data_under_a_former_name(self) -> None:
        """The error names the option that brings the data back. A directory that somebody has chosen is accepted."""
        self.put("default.twistedkv/twistedkv.db")
        self.assertIn("--data-dir=default.twistedkv", self.refusal(name="m1"))
        self.assertIn("--data-dir=default.twistedkv", self.refusal(name="m1", import_etcd="old"))
        self.successResultOf(self.start(name="m1", data_dir="m1.twistedkv"))

    def test_name_that_was_dropped(self) -> None:
        self.put("m1.twistedkv/twistedkv.db")
        self.assertIn("--data-dir=m1.twistedkv", self.refusal())

    def test_log_in_another_directory(self) -> None:
        """The WAL does not depend on the name, but the database and the CA do."""
        self.put("m1.twistedkv/twistedkv.db")
        WAL.create(Path("log/wal"), b"", keyring=None).close()
        self.assertIn("--data-dir=m1.twistedkv", self.refusal(name="m2", wal_dir="log"))

    def test_restart(self) -> None:
        self.put("m2.twistedkv/twistedkv.db")
        WAL.create(Path("m1.twistedkv/wal"), b"", keyring=None).close()
        self.successResultOf(self.start(name="m1"))

    def test_data_of_an_etcd(self) -> None:
        """The same for the default directory of etcd, which this member does not use."""
        self.put("m1.etcd/member/snap/db", DATABASE)
        self.assertIn("--import-etcd=m1.etcd", self.refusal(name="m1"))
        check_no_former_directory(Path("m1.twistedkv"), (), imports=True)

    def test_stopped_members_of_the_same_cluster(self) -> None:
        self.put("m2.twistedkv/twistedkv.db")
        cluster = "m1=https://127.0.0.1:2380,m2=https://127.0.0.1:2480"
        self.successResultOf(self.start(name="m1", initial_cluster=cluster))
        self.successResultOf(self.start(name="m3", initial_cluster_state="existing"))

    def test_running_neighbours(self) -> None:
        """Members may run in the same working directory, as those of a Procfile do."""
        self.put("m2.twistedkv/twistedkv.db")
        other = DataDirectory(Path("m2.twistedkv"))
        other.claim()
        self.addCleanup(other.release)
        with self.put("m3.etcd/member/snap/db", DATABASE).open("rb") as database:
            fcntl.flock(database, fcntl.LOCK_EX)
            self.put("m4.twistedkv/lock", b"")  # has never had data
            self.successResultOf(self.start(name="m1"))
        self.assertIn("m3.etcd", self.refusal(name="m5"))
        other.release()
        self.assertIn("m2.twistedkv", self.refusal(name="m5"))
