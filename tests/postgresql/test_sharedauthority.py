"""Several processes of a member that creates its own certificates have the same CA."""

from pathlib import Path

from sqlalchemy import URL

from tests.postgresql.logcase import OnServer
from tests.support.servers.cases.sharedauthority import SharedAuthorityMixin
from twistedkv.storage.backend import BackendError


class SharedAuthorityTests(SharedAuthorityMixin, OnServer):
    """The CA is in a table of this server."""

    def test_database_is_away(self) -> None:
        """Without the database there is an error, and no CA is created."""
        directory = self.new_directory()
        self.scratch.url = URL.create(
            "postgresql+psycopg", database="none", query={"host": str(Path(self.mktemp()).absolute())}
        )
        with self.assertRaises(BackendError):
            self.start(directory)
        self.assertFalse(directory.exists())
