"""Asks PostgreSQL servers for their roles; :mod:`twistedkv.storage.sql.remote.primaries` has the rules.

This module imports psycopg, which is optional. So import it only when a connection is needed.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from threading import Event, Timer
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_attempts
from psycopg.errors import UndefinedTable
from psycopg.sql import Literal

from twistedkv.storage.postgresql import libpq
from twistedkv.storage.postgresql.locks import ADVISORY_LOCK, LOCKS, key_of
from twistedkv.storage.postgresql.schemas import FIRST_SCHEMA
from twistedkv.storage.sql.commits import MARK
from twistedkv.storage.sql.remote.primaries import ServerRole, ServerStatus

PROBE_TIMEOUT_S: Final = 10.0  # The timeout for all statements of one probe together.
# The pauses between attempts to connect to a full server. They add up to less than primaries.ANSWER_S.
SLOT_PAUSES_S: Final = (0.05, 0.1, 0.2, 0.4, 0.8)

_FULL: Final = re.compile("too many (connections|clients)|connection slots")  # A failed login has no SQLSTATE.

# A promoted standby has the system identifier of its primary, but was started at another microsecond.
_ROLE: Final = "SELECT extract(epoch FROM pg_postmaster_start_time())::text, current_setting('transaction_read_only')"
_SETTINGS: Final = (
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;"  # A hot standby refuses SERIALIZABLE, which may be the default.
    " SET LOCAL lock_timeout = '1s';"
    " SELECT set_config('search_path', quote_ident({schema}), true)"  # A later schema may have another member's tables.
)


class PostgreSQLServerList:
    """The :class:`ServerList` of a PostgreSQL URL: each address of each of its names. Blocks.

    Args:
        parameters: libpq's parameters, after :func:`~twistedkv.storage.postgresql.libpq.complete`.
        schema: the member's schema; None as long as no session has chosen it.
        pauses_s: the pause before each further attempt at a server that has no free connection.

    Attributes:
        parameters: libpq's parameters for each address.
        are_several: whether there is a choice, now or when all names can be resolved.

    Raises:
        OperationalError: no name can be resolved.
    """

    def __init__(self, parameters: Mapping[str, str], schema: str | None, pauses_s: Sequence[float]) -> None:
        try:
            attempts = conninfo_attempts(parameters)
        except UnicodeError as error:
            raise psycopg.OperationalError("a host is not a valid name; check it in --storage") from error
        self._schema = schema
        self._pauses_s = pauses_s
        self.parameters = {_address(attempt): attempt for attempt in attempts}
        self.addresses: Sequence[str] = list(self.parameters)
        self.are_several = len(self.addresses) > 1 or "," in parameters.get("host", "")

    def when_free(self, connect: Callable[[], libpq.DriverConnection]) -> libpq.DriverConnection:
        """Call ``connect``, and try again if the server is full.

        All addresses of one server are probed at once, and a closed session counts until its process has ended. So the
        probes can use up a connection limit that is enough for the member.
        """
        for pause_s in self._pauses_s if self.are_several else ():
            try:
                return connect()
            except psycopg.OperationalError as error:
                if not _FULL.search(str(error)):
                    raise
            Event().wait(pause_s)
        return connect()

    def probe(self, address: str) -> ServerStatus:
        parameters = {**self.parameters[address], "target_session_attrs": "any"}
        with closing(self.when_free(lambda: libpq.connect(parameters, None))) as session:
            limit = Timer(PROBE_TIMEOUT_S, session.abort)
            limit.daemon = True
            limit.start()
            try:
                return _Probe(session, self._schema).probe(address)
            finally:
                limit.cancel()

    def failure(self, answers: Mapping[str, ServerStatus | Exception]) -> Exception:
        reasons = [
            f"connection to server at {address} failed: session is read-only"
            if isinstance(answer, ServerStatus)
            else str(answer).partition("\n")[0]
            for address, answer in answers.items()
        ]
        return psycopg.OperationalError("; ".join(dict.fromkeys(reasons)))


def _address(attempt: Mapping[str, Any]) -> str:
    host, number = attempt.get("host"), attempt.get("hostaddr")
    name = f"{host}[{number}]" if host and number and host != number else host or number
    return f"{name}:{attempt.get('port') or 5432}"


class _Probe:
    """Runs each query in a transaction of its own, so that a pooler passes no setting on to other programs."""

    def __init__(self, session: libpq.DriverConnection, schema: str | None) -> None:
        self._session = session
        self._schema = schema

    def probe(self, address: str) -> ServerStatus:
        self._session.autocommit = True
        ((server, read_only),) = self._execute(_ROLE).fetchall()
        mark = self._value(b"", f"SELECT value FROM bucket_meta WHERE key = decode('{MARK.hex()}', 'hex')")
        key = key_of(ADVISORY_LOCK, self._execute)
        return ServerStatus(
            address=address,
            server=server,
            role=ServerRole.READ_ONLY if read_only == "on" else ServerRole.PRIMARY,
            is_in_use=bool(self._execute(f"SELECT 1 FROM ({LOCKS}) AS lock WHERE key = {key}").fetchall()),
            writer=None if mark is None else mark.partition(b" ")[0],
            wal_rows=self._value(0, "SELECT max(number) FROM raft_log"),
        )

    def _execute(self, query: str) -> psycopg.Cursor[Any]:
        schema = FIRST_SCHEMA if self._schema is None else Literal(self._schema).as_string(self._session)
        cursor = self._session.execute(f"{_SETTINGS.format(schema=schema)}; {query}")
        while cursor.nextset():
            pass
        return cursor

    def _value(self, default: object, query: str) -> Any:
        """The only value of a query; ``default`` if there is no row or table, and None if it is locked or corrupt."""
        try:
            row = self._execute(query).fetchone()
        except UndefinedTable:
            return default
        except psycopg.Error:
            if self._session.closed:
                raise
            return None
        return (row[0] if row else None) or default
