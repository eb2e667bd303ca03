"""Overwrites the rows of an SQL database for a change of the key. :class:`Backend` has no method for that."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection, LargeBinary, bindparam, delete, insert, inspect, select, update

from twistedkv.storage.backend import Batch, DamagedError
from twistedkv.storage.keyring import MARK, Keyring, unseal
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.schema import authority, entries_of_rows, key_revisions, raft_log, revisions

_AUTHORITY: Final = b"certificate authority"  # the place of its key


class SQLRewriter:
    """Works in the connection and the transactions of an open backend."""

    def __init__(self, backend: SQLBackend) -> None:
        self._backend = backend

    @classmethod
    def of(cls, backend: object) -> SQLRewriter | None:
        """None for another kind of backend."""
        return cls(backend) if isinstance(backend, SQLBackend) else None

    @property
    def newest(self) -> int:
        """The packed revision of the last row."""
        return self._backend._newest

    def rewrite(self, batch: Batch) -> None:
        """Write records, and rows that exist already, in one transaction. If a server loses it, it is not repeated."""
        backend, entry, dialect = self._backend, key_revisions.c, self._backend.dialect
        is_chosen = revisions.c.revision.in_([row.revision for row in batch.rows])
        with backend._connected() as connection, backend._transaction(connection):
            connection.execute(delete(revisions).where(is_chosen))
            backend._write_batch(connection, batch)
            last = backend._indexed
            if indexed := [{"name": row.key, "at": row.revision} for row in batch.rows if row.revision <= last]:
                same = dialect.equal(entry.key, bindparam("name", type_=LargeBinary))
                connection.execute(delete(key_revisions).where(same, entry.revision == bindparam("at")), indexed)
                entries = entries_of_rows.with_only_columns(
                    dialect.indexed(revisions.c.key), *entries_of_rows.selected_columns[1:]
                ).where(is_chosen, revisions.c.revision <= last)
                connection.execute(insert(key_revisions).from_select(entry.keys(), entries))

    def erase_some(self, keyring: Keyring) -> bool:
        """Give the CA in the database the current key, and take a step of :meth:`Dialect.erase`."""
        with self._backend._connected() as connection:
            with self._backend._transaction(connection):
                tables = [each.name for each in (raft_log, authority) if inspect(connection).has_table(each.name)]
                if authority.name in tables:
                    _rewrite_authority(connection, keyring)
            return self._backend.dialect.erase(connection, tables)


def seal_authority(keyring: Keyring | None, key: bytes) -> bytes:
    """The key of the CA as the database has it."""
    return key if keyring is None else keyring.seal(key, _AUTHORITY)


def open_authority(keyring: Keyring | None, stored: bytes) -> bytes:
    """Undo :func:`seal_authority`.

    Raises:
        BackendError: the encryption key is missing, or the CA is damaged.
    """
    try:
        return unseal(keyring, stored, _AUTHORITY, "the database") if stored.startswith(MARK) else stored
    except ValueError as error:
        raise DamagedError(f"the database is damaged in the table {authority.name}: {error}") from None


def _rewrite_authority(connection: Connection, keyring: Keyring) -> None:
    stored = connection.execute(select(authority.c.key)).scalar()
    if stored is not None and not keyring.is_current(stored):
        sealed = seal_authority(keyring, open_authority(keyring, stored))
        connection.execute(update(authority).where(authority.c.key == stored).values(key=sealed))
