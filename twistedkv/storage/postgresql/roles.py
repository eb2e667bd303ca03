"""Asks PostgreSQL servers for their roles; :mod:`twistedkv.storage.sql.remote.primaries` has the rules.

This module imports psycopg, which is optional. So import it only when a connection is needed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
from threading import Timer
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_attempts
from psycopg.errors import UndefinedTable

from twistedkv.storage.postgresql import libpq
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, LOCKS, keys_of
from twistedkv.storage.sql.commits import MARK
from twistedkv.storage.sql.remote.primaries import Copy, Role

LOOK_S: Final = 10.0  # for all statements of one look

# A promoted standby has the system identifier of its primary, but was started at another microsecond.
_ROLE: Final = "SELECT extract(epoch FROM pg_postmaster_start_time())::text, current_setting('transaction_read_only')"


class PostgreSQLHosts:
    """The :class:`~twistedkv.storage.sql.remote.primaries.Hosts` of a URL: each address of each of its names. Blocks.

    Args:
        parameters: of libpq, after :func:`~twistedkv.storage.postgresql.libpq.complete`.

    Attributes:
        parameters: those for each address.
        are_several: whether there is a choice, now or when all names can be resolved.

    Raises:
        OperationalError: no name can be resolved.
    """

    def __init__(self, parameters: Mapping[str, str]) -> None:
        try:
            attempts = conninfo_attempts(parameters)
        except UnicodeError as error:
            raise psycopg.OperationalError("a host is not a valid name; check it in --storage") from error
        self.parameters = {_address(attempt): attempt for attempt in attempts}
        self.addresses: Sequence[str] = list(self.parameters)
        self.are_several = len(self.addresses) > 1 or "," in parameters.get("host", "")

    def look(self, address: str) -> Copy:
        with closing(libpq.connect({**self.parameters[address], "target_session_attrs": "any"}, None)) as session:
            limit = Timer(LOOK_S, session.abort)
            limit.daemon = True
            limit.start()
            try:
                return _look(session, address)
            finally:
                limit.cancel()

    def failure(self, answers: Mapping[str, Copy | Exception]) -> Exception:
        reasons = [
            f"connection to server at {address} failed: session is read-only"
            if isinstance(answer, Copy)
            else str(answer).partition("\n")[0]
            for address, answer in answers.items()
        ]
        return psycopg.OperationalError("; ".join(dict.fromkeys(reasons)))


def _address(attempt: Mapping[str, Any]) -> str:
    host, number = attempt.get("host"), attempt.get("hostaddr")
    name = f"{host}[{number}]" if host and number and host != number else host or number
    return f"{name}:{attempt.get('port') or 5432}"


def _look(session: libpq.DriverConnection, address: str) -> Copy:
    session.autocommit = True
    session.execute("SET lock_timeout = '1s'")
    ((server, read_only),) = session.execute(_ROLE).fetchall()
    held = f"SELECT 1 FROM ({LOCKS}) AS lock WHERE key = ANY(%s)"
    mark = _value(session, b"", "SELECT value FROM bucket_meta WHERE key = %s", MARK)
    return Copy(
        address=address,
        server=server,
        role=Role.READ_ONLY if read_only == "on" else Role.PRIMARY,
        is_in_use=bool(session.execute(held, (keys_of(ADVISORY_LOCK, session.execute),)).fetchall()),
        writer=None if mark is None else mark.partition(b" ")[0],
        wal_rows=_value(session, 0, "SELECT max(number) FROM raft_log"),
    )


def _value(session: libpq.DriverConnection, default: object, query: str, *parameters: object) -> Any:
    """The only value of a query; ``default`` if there is no row or table, and None if it is locked or damaged."""
    try:
        row = session.execute(query, parameters).fetchone()
    except UndefinedTable:
        return default
    except psycopg.Error:
        if session.closed:
            raise
        return None
    return (row[0] if row else None) or default
