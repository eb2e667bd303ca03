"""Keeps the data of a twistedkv member in LMDB, with ``--storage=lmdb:///path/of/a/directory``."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import lmdb
from zope.interface import implementer

from twistedkv.storage.backend import BackendError, Size
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.ordered import OrderedBackend

MAX_BYTES = 1 << 40  # of the file; LMDB only reserves addresses
FAILURES = (lmdb.Error, OSError)


class LMDBTransaction:
    """A transaction of LMDB, with the methods that OrderedBackend needs."""

    def __init__(self, txn: Any, table: Any) -> None:
        self._txn, self._table = txn, table
        self.get, self.put, self.delete = txn.get, txn.put, txn.delete

    def append(self, key: bytes, value: bytes) -> bool:
        return bool(self._txn.put(key, value, append=True))

    def clear(self) -> None:
        self._txn.drop(self._table, delete=False)

    def items(self, first: bytes) -> Iterator[tuple[bytes, bytes]]:
        cursor = self._txn.cursor()
        return iter(cursor) if cursor.set_range(first) else iter(())


class LMDBBackend(OrderedBackend):
    """A directory with a file of LMDB, and a lock file, so that no other member can use it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock: Any = None
        self._env: Any = None

    def open(self) -> None:
        with self._errors(FAILURES):
            self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock = (self._path / "lock").open("w")
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # until the file is closed
            self._connect()

    def close(self) -> None:
        for resource in (self._env, self._lock):
            if resource is not None:
                resource.close()

    @contextmanager
    def transaction(self, writes: bool = False) -> Iterator[LMDBTransaction]:
        # An OSError can only come from the block, and must be passed on unchanged.
        with self._errors(lmdb.Error), self._env.begin(write=writes) as txn:
            yield LMDBTransaction(txn, self._table)

    def sync(self) -> None:
        with self._errors(FAILURES):
            self._env.sync(True)

    def size(self) -> Size:
        with self._errors(FAILURES):
            used = self._env.stat()
            pages = used["branch_pages"] + used["leaf_pages"] + used["overflow_pages"]
            return Size((self._path / "data.mdb").stat().st_size, pages * used["psize"])

    def defragment(self) -> bool:
        """Replace the file by a copy without unused pages, because LMDB itself never makes it smaller."""
        copy = self._path / "copy.mdb"
        with self._errors(FAILURES), ExitStack() as cleanup:
            cleanup.callback(copy.unlink, missing_ok=True)
            copy.touch(0o600)
            with copy.open("wb") as file:
                self._env.copyfd(file.fileno(), compact=True)
                os.fsync(file.fileno())
            copy.replace(self._path / "data.mdb")
            directory = os.open(self._path, os.O_RDONLY)
            cleanup.callback(os.close, directory)
            os.fsync(directory)  # otherwise a crash could bring the old file back
            self._env.close()
            self._connect()
        return True

    def _connect(self) -> None:
        # Each commit is synced except for its last page, so a crash can only undo the latest ones.
        self._env = lmdb.open(str(self._path), MAX_BYTES, mode=0o600, metasync=False, lock=False)
        self._table = self._env.open_db()

    @contextmanager
    def _errors(self, kinds: Any) -> Iterator[None]:
        try:
            yield
        except kinds as error:
            why = "another member uses it" if isinstance(error, BlockingIOError) else error
            raise BackendError(f"lmdb://{self._path}: {why}") from error


@implementer(IStoragePlugin)
class LMDBPlugin:
    schemes = ("lmdb",)
    example = "lmdb:///var/lib/twistedkv/lmdb"

    def make(self, url: str) -> LMDBBackend:
        path = Path(url.partition("://")[2])
        if not path.is_absolute():
            raise ValueError("it needs an absolute path")
        return LMDBBackend(path)


plugin = LMDBPlugin()
