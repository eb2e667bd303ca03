"""Prepared statements that return no rows. PyMySQL has none: it sends bytes as hexadecimal digits in the text.

The packets are COM_STMT_PREPARE and COM_STMT_EXECUTE of the client/server protocol. Parameters travel as they are, so
neither ``sql_mode`` nor a character set applies to them.
"""

from collections.abc import Iterable
from struct import Struct
from typing import Any, Final, NamedTuple

from pymysql import Error
from pymysql.connections import Connection
from pymysql.constants import COMMAND

from twistedkv.storage.mysql.advice import number_of

TOO_MANY_STATEMENTS: Final = 1461  # The server has reached max_prepared_stmt_count, which may be 0.

_PREPARED: Final = "<xIHH"  # the statement's ID, the number of its columns, and that of its parameters
_EXECUTE: Final = Struct("<IBI")  # the statement's ID, the type of cursor, and the number of executions
_NO_CURSOR: Final = 0
_TYPES_FOLLOW: Final = b"\1"


class PreparedStatement(NamedTuple):
    """A statement that the server keeps until the session ends."""

    id: int
    parameters: int  # The number of parameters.


class PreparingConnection(Connection):
    """A connection that can also run prepared statements."""

    _execute_command: Any
    _read_packet: Any
    _read_query_result: Any

    def __init__(self, **options: Any) -> None:
        self.sent_bytes = 0  # The total size of the statements sent, not counting queries.
        self._statements: dict[str, PreparedStatement | None] = {}
        super().__init__(**options)

    def prepared(self, text: str) -> PreparedStatement | None:
        """The statement with this text, which is prepared at the first call. None if the server has no room for it."""
        if text not in self._statements:
            try:
                self._statements[text] = self._prepare(text)
            except Error as error:
                if number_of(error) != TOO_MANY_STATEMENTS:  # Any other error may have ended the transaction.
                    raise
                self._statements[text] = None
        return self._statements[text]

    def execute_prepared(self, statement: PreparedStatement, types: bytes, values: Iterable[bytes]) -> None:
        """Run a statement with parameters that are not NULL. The caller keeps them within ``max_allowed_packet``.

        Args:
            types: two bytes for each parameter.
            values: in the binary format of these types, divided in any way.
        """
        null_bits = bytes((statement.parameters + 7) // 8)
        request = b"".join([_EXECUTE.pack(statement.id, _NO_CURSOR, 1), null_bits, _TYPES_FOLLOW, types, *values])
        self.sent_bytes += len(request)
        self._execute_command(COMMAND.COM_STMT_EXECUTE, request)
        self._read_query_result()  # Without rows, the answer has the same format as the answer to a query.

    def _prepare(self, text: str) -> PreparedStatement:
        self._execute_command(COMMAND.COM_STMT_PREPARE, text)
        return self._read_statement()

    def _read_statement(self) -> PreparedStatement:
        statement_id, columns, parameters = self._read_packet().read_struct(_PREPARED)
        for count in filter(None, (parameters, columns)):
            for _ in range(count + 1):  # The server sends a description of each parameter or column, and an EOF packet.
                self._read_packet()
        return PreparedStatement(statement_id, parameters)
