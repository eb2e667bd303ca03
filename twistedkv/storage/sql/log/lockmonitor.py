"""Shows a standby whether another process has locked a member's database."""

from typing import Final

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import SQLAlchemyError

from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql.dialect import disconnect
from twistedkv.storage.sql.log.dialect import LogDialect, MemberLock

STATEMENT_TIMEOUT_S: Final = 5


class LockMonitor:
    """Reads the member's locks, in a session that takes no lock. All calls block."""

    def __init__(self, dialect: LogDialect) -> None:
        self._dialect = dialect
        self._engine: Engine | None = None
        self._connection: Connection | None = None

    def held(self) -> set[MemberLock]:
        """Return which of the member's two locks are held by any session.

        Raises:
            BackendError: the server cannot be reached.
        """
        try:
            if self._engine is None:
                self._engine = self._dialect.watching_engine(STATEMENT_TIMEOUT_S)
            if self._connection is None:
                self._connection = self._engine.connect()
            self._dialect.check_role(self._connection)
            held = self._dialect.held_locks(self._connection)
            self._dialect.end_call(self._connection)  # Otherwise the next call could get the same answer.
        except (ImportError, SQLAlchemyError) as error:  # An ImportError means that the driver is not installed.
            self.close()
            raise BackendError(self._dialect.explain(error)) from error
        except BackendError:
            self.close()
            raise
        return held

    def close(self) -> None:
        """Disconnect. The next call of :meth:`held` connects again."""
        connection, self._connection = self._connection, None
        if connection is not None:
            disconnect(connection)
