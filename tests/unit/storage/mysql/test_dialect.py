"""What the errors of the server mean."""

from pymysql import OperationalError
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.backend import BackendError, DamagedError, UnreadableError
from twistedkv.storage.mysql.dialect import MySQL
from twistedkv.storage.mysql.url import parse


class FailureTests(SynchronousTestCase):
    def test_kinds(self) -> None:
        """Corruption is damage. A failed read and a full disk are not, although one number stands for all three."""
        dialect = MySQL(parse("mysql://user@127.0.0.1/kv"))
        for number, text, kind in (
            *((number, "corrupt", DamagedError) for number in (1034, 1146, 1712, 1812, 1877, 1932)),
            (1030, 'Got error 126 "Index is corrupted" from storage engine InnoDB', DamagedError),
            (1030, "Got error 5 - 'Input/output error' from storage engine", UnreadableError),
            (1030, "Got error 28 - 'No space left on device' from storage engine", BackendError),
            (1030, 'Got error 194 "Tablespace is missing for a table" from storage engine InnoDB', DamagedError),
            (1030, "Got error 194 - 'Out of memory in storage engine' from storage engine", BackendError),
            (1034, "Incorrect key file for table '/tmp/#sql_1_0.MYI'; try to repair it", BackendError),
            (1146, "Table '/tmp/#sql1_2_3' doesn't exist", BackendError),
            (1064, "syntax", BackendError),
        ):
            self.assertIs(type(dialect.failure(OperationalError(number, text))), kind, (number, text))
