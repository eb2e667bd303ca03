"""Overwrites the rows of an SQL database for a change of the key. :class:`Backend` has no method for that."""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection, LargeBinary, bindparam, delete, inspect, select, update

from twistedkv.storage.backend import Batch, DamagedError
from twistedkv.storage.keyring import MARK, Keyring, unseal
from twistedkv.storage.sql.backend import SQLBackend
from twistedkv.storage.sql.schema import authority, key_revisions, raft_log, revisions

_AUTHORITY: Final = b"certificate authority"  # the place of its key


class SQLRewriter:
    """Works in the connection and the transactions of an open backend."""

    def __init__(self, backend: SQLBackend) -> None:
        self._backend = backend

    @classmethod
    def of(cls, backend: object) -> SQLRewriter | None:
        """None for another kind of backend."""
        return cls(backend) if isinstance(backend, SQLBackend) else None

    def rewrite(self, batch: Batch, resizes: bool) -> None:
        """Write records, and rows that exist already, in one transaction. If a server loses it, it is not repeated.

        Args:
            resizes: whether the lengths of the values may change.
        """
        entry, rows = key_revisions.c, batch.rows
        with self._backend._connected() as connection, self._backend._transaction(connection):
            if rows:
                connection.execute(delete(revisions).where(revisions.c.revision.in_([row.revision for row in rows])))
            self._backend._write_batch(connection, batch)
            if rows and resizes:
                same = self._backend.dialect.equal(entry.key, bindparam("name", type_=LargeBinary))
                connection.execute(
                    update(key_revisions).where(same, entry.revision == bindparam("number")),
                    [{"name": row.key, "number": row.revision, "value_bytes": len(row.value)} for row in rows],
                )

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
