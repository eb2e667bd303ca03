"""What :func:`~twistedkv.storage.previous.previous_rows` must find in any database."""

from twistedkv.storage.backend import Batch, pack
from twistedkv.storage.contract import put, tombstone
from twistedkv.storage.contract.case import BackendCase
from twistedkv.storage.previous import previous_rows


class PreviousRowsCase(BackendCase):
    """The rows that other rows have replaced."""

    def test_previous_row_is_the_newest_before_the_transaction(self) -> None:
        """The previous row is the key's newest row before the transaction, unless the key did not exist then."""
        long = bytes(2_000)  # PostgreSQL indexes only the beginning of these keys
        rows = [
            put(2, long + b"a", b"1"),
            put(2, long + b"b", b"22", sub=1),
            put(3, long + b"a", b"333"),
            tombstone(3, long + b"a", sub=1),
            put(4, long + b"a"),
            tombstone(5, long + b"b"),
        ]
        self.backend.write(Batch(rows))
        expected = {pack(3): (pack(2), 1), pack(3, 1): (pack(2), 1), pack(5): (pack(2, 1), 2)}
        self.assertEqual(previous_rows(self.backend, rows), expected)

    def test_previous_rows_of_many(self) -> None:
        """Any number of rows can be asked for at once."""
        rows = [put(main, b"key") for main in range(2, 603)]
        self.backend.write(Batch(rows))
        found = {later: row.revision for later, row in previous_rows(self.backend, rows).items()}
        self.assertEqual(found, {pack(main): pack(main - 1) for main in range(3, 603)})
