"""A member's data directory, locked so that only one process uses it."""

import fcntl
import fnmatch
import os
import stat
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from twisted.logger import Logger

from twistedkv.files.private import OTHERS, keep_private, make_directory, ownership_advice

LOCK_NAME = "lock"
# The files and directories that a member creates.
CONTENT = frozenset({LOCK_NAME, "fixtures", "incoming", "pki", "wal", "wal.new"})
DATABASE_NAME = "twistedkv.db"
# A member also creates these. They are prefixes of names, because SQLite adds further files and logs are rotated.
NAME_PREFIXES = (DATABASE_NAME, "twistd.log", "twistedkv.rehearsal")

_ETCD: Final = "an etcd member"


class _Signature(NamedTuple):
    """A file that identifies another program's data.

    Names alone are ambiguous: our own files may be anywhere in the data directory, for example in ``member/wal``.
    """

    pattern: str
    owner: str
    offset: int = 0
    content: bytes = b""  # The bytes that the file has at the offset.


# The magic number of bbolt (db.go), which follows the header of the first page.
_BOLT: Final = (16, b"\xed\xda\x0c\xed")
_CHECKSUM: Final = (8, b"\x08\x04")  # etcd server/storage/wal/wal.go, saveCrc: the type of the first record in a file
_SIGNATURES: Final = (
    _Signature("member/snap/db", _ETCD, *_BOLT),  # etcd server/config/config.go, MemberDir
    _Signature("member/wal/*.wal", _ETCD, *_CHECKSUM),
    _Signature("snap/db", _ETCD, *_BOLT),  # These two match if the directory is etcd's "member" directory itself.
    _Signature("wal/*.wal", _ETCD, *_CHECKSUM),
    _Signature("proxy/cluster", "an etcd v2 proxy"),
    _Signature("PG_VERSION", "PostgreSQL"),
    _Signature("ibdata1", "MySQL"),
    _Signature("WiredTiger", "MongoDB"),
    _Signature("dump.rdb", "Redis"),
    _Signature("appendonlydir/*.aof*", "Redis"),
    _Signature("raft/raft.db", "Consul, Nomad or Vault", *_BOLT),
    _Signature("version-2/log.*", "ZooKeeper"),
    _Signature("version-2/snapshot.*", "ZooKeeper"),
    _Signature("data.mdb", "an LMDB database", 16, b"\xde\xc0\xef\xbe"),
    _Signature("CURRENT", "a LevelDB or RocksDB database", 0, b"MANIFEST-"),
)
_HOW_TO_IMPORT: Final = "; choose another directory, and import this one with --import-etcd"

_log = Logger()


class DataDirectoryError(Exception):
    """The data directory cannot be used; the message names it and the reason, in one line."""


class DataDirectory:
    """A member's lock on its data directory.

    It uses ``flock(2)``, so the kernel releases the lock when the process ends for any reason.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock: int | None = None

    def claim(self) -> None:
        """Create the directory if necessary, and lock it until :meth:`release`.

        Raises:
            DataDirectoryError: it cannot be created or written, has another program's data, or is in use by another
                process.
        """
        try:
            make_directory(self._path)
            if foreign := foreign_data(self._path):
                raise DataDirectoryError(f"cannot use the data directory {self._path}: {foreign}")
            lock = os.open(self._path / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            reason = f"{error.strerror}{ownership_advice(error)}"
            raise DataDirectoryError(f"cannot use the data directory {self._path}: {reason}") from None
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(lock)
            why = "another member is using it" if isinstance(error, BlockingIOError) else error.strerror
            raise DataDirectoryError(f"cannot lock the data directory {self._path}: {why}") from error
        self._lock = lock
        self._keep_private()

    def release(self) -> None:
        """Release the lock, if there is one."""
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _keep_private(self) -> None:
        """Remove other users' access, which earlier versions or copying may have left. Only changes our own files."""
        status = self._path.stat()
        is_shared = bool(status.st_mode & stat.S_ISVTX)  # An example is /tmp, which is shared even if it is empty.
        # A container can use a volume of another user only because of its mode, as with Kubernetes' fsGroup.
        is_volume = not is_shared and status.st_uid != os.geteuid() and os.path.ismount(self._path)
        ours, foreign = [], is_shared or is_volume
        for path in self._path.iterdir():
            if is_ours(path.name):
                ours.append(path)
            else:
                foreign = True
        for path in ours if foreign else [self._path]:
            keep_private(path)
        mode = stat.S_IMODE(self._path.stat().st_mode)
        if is_volume:
            _log.info(
                "the volume {path} belongs to UID {owner} and keeps its mode {mode}; the member's files are private",
                path=self._path,
                owner=status.st_uid,
                mode=oct(mode),
            )
        elif mode & OTHERS:  # etcd warns, too (client/pkg/fileutil/fileutil.go, CheckDirPermission).
            _log.warn(
                "other users can access the data directory {path}, because it has mode {mode}; 0o700 is recommended",
                path=self._path,
                mode=oct(mode),
            )


def is_ours(name: str) -> bool:
    """Whether a member creates files or directories with this name in its data directory."""
    return name in CONTENT or name.startswith(NAME_PREFIXES)


def foreign_data(directory: Path) -> str:
    """Describe another program's data in ``directory`` for the operator; empty if there is none.

    If twistedkv is started on etcd's data directory by mistake, it must refuse. Otherwise it would serve an empty
    store, and the data would seem to be lost. Other files, such as ``lost+found`` or certificates, are ignored.
    """
    try:
        os.listdir(directory)  # If the directory cannot be read, this makes the error name it.
        for signature in _SIGNATURES:
            for path in _files(directory / signature.pattern):
                if _has(path, signature):
                    advice = _HOW_TO_IMPORT if signature.owner is _ETCD else ""
                    return f"it contains the data of {signature.owner} ({path.relative_to(directory)}){advice}"
    except PermissionError as error:  # etcd's files are only readable by their owner.
        return f"{error.filename} cannot be read by this user{ownership_advice(error)}"
    return ""


def _files(pattern: Path) -> Iterator[Path]:
    """The files that match. Only the last part may have wildcards. Unlike :meth:`Path.glob`, does not hide errors."""
    try:
        names = os.listdir(pattern.parent)
    except FileNotFoundError, NotADirectoryError:
        return
    for name in fnmatch.filter(names, pattern.name):
        path = pattern.with_name(name)
        if path.is_file():
            yield path


def _has(path: Path, signature: _Signature) -> bool:
    if not signature.content:
        return True
    with path.open("rb") as file:
        file.seek(signature.offset)
        return file.read(len(signature.content)) == signature.content


def check_no_former_directory(directory: Path, members: Collection[str], *, imports: bool) -> None:
    """Refuse a new default data directory beside one that has data. The name has probably changed.

    Several members may share a working directory, so running ones and the other initial ``members`` do not count.
    Nor does etcd's data if the member ``imports``.
    """
    exists = os.path.exists  # Unlike Path.exists, this raises no error for a directory of another user.
    for other in (*sorted(Path().glob("*.twistedkv")), *sorted(Path().glob("*.etcd"))):
        if other.suffix == ".etcd":
            lock, advice = other / "member" / "snap" / "db", f"to begin with a copy, add --import-etcd={other}"
            has_data = exists(lock) and not imports
        else:
            lock, advice = other / LOCK_NAME, f"if this member had another name before, add --data-dir={other}"
            has_data = other != directory and (exists(other / DATABASE_NAME) or exists(other / "wal"))
        if has_data and other.stem not in members and not _is_locked(lock):
            raise DataDirectoryError(
                f"{directory} would be a new data directory, but there is data in {other}; {advice}; for a new "
                f"member, add --data-dir={directory}"
            )


def _is_locked(file: Path) -> bool:
    """Whether a process has locked the file."""
    try:
        with file.open("rb") as opened:
            fcntl.flock(opened, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
