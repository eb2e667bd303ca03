"""All functions for checksums agree with the definition, which is part of the stored format."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage import checksums
from twistedkv.storage.backend import DamagedError
from twistedkv.storage.checksums import DELETED, row_checksum

NUMBERS, BYTES = st.integers(0, 2**63 - 1), st.binary(max_size=20)
ROWS = st.tuples(NUMBERS, BYTES, NUMBERS, NUMBERS, st.integers(-(2**63), 2**63 - 1), BYTES, st.booleans())


def verify_row(stored: tuple) -> None:
    list(checksums.verified_rows([stored]))


def verify_as_columns(stored: tuple) -> None:
    checksums.verify_columns([[field] for field in stored])


def verify_as_entry(stored: tuple) -> None:
    *fields, data, deleted, checksum = stored
    checksums.verify_entries([(*fields, DELETED if deleted else len(data), checksum)])


class ChecksumTests(SynchronousTestCase):
    def test_stored_format(self) -> None:
        self.assertEqual(row_checksum(5, b"k", 5, 1, 0, b"v", False), 0x7E3DEAA2_0544E0B4)
        self.assertEqual(checksums.record_checksum("meta", b"k", b"v"), 0x10BAE0DE)

    @given(ROWS)
    def test_writing(self, row: tuple) -> None:
        revision, key, *_ = row
        self.assertEqual(checksums.with_checksums([row]), [(*row, row_checksum(*row))])
        tombstone = row_checksum(revision, key, 0, 0, 0, b"", True)
        self.assertEqual(checksums.tombstone_checksums([(revision, key)]), [tombstone])

    @given(ROWS, st.integers(32, 62))
    def test_verifying(self, row: tuple, bit: int) -> None:
        """A right or missing checksum is accepted. A wrong one is not, nor is a field of another type."""
        checksum = row_checksum(*row)
        for verify in (verify_row, verify_as_columns, verify_as_entry):
            verify((*row, checksum))
            verify((*row, None))
            self.assertRaises(DamagedError, verify, (*row, checksum ^ 1 << bit))
            self.assertRaises(DamagedError, verify, ("text", *row[1:], checksum))

    def test_damaged_value_or_flag(self) -> None:
        """The flag of a tombstone is damaged if it is neither 0 nor 1, although the checksum still matches."""
        checksum = row_checksum(5, b"k", 5, 1, 0, b"v", True)
        for verify in (verify_row, verify_as_columns):
            self.assertRaises(DamagedError, verify, (5, b"k", 5, 1, 0, b"w", True, checksum))
            self.assertRaises(DamagedError, verify, (5, b"k", 5, 1, 0, b"v", 3, checksum))
