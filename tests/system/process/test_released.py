"""Data directories of released versions can be opened."""

from tests.support.released.case import ReleasedCase


class ReleasedTests(ReleasedCase):
    def test_schema_2(self) -> None:
        """The data directory of release 0.1.0."""
        self.unpack("7b2782e")
        self.check(None)

    def test_schema_3(self) -> None:
        """The data directory of release 0.1.1."""
        self.unpack("ac89dbc")
        self.check(None)
