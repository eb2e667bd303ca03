"""``storage import --kine`` from PostgreSQL."""

from twisted.trial.unittest import SynchronousTestCase

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.storage.kine import KineImportOnServer


class PostgreSQLTests(KineImportOnServer, OnPostgreSQL, SynchronousTestCase):
    @property
    def endpoint(self) -> str:
        """The table of kine is not in the first schema of the path, as that of a member would be."""
        schema = "public," + str(self.url.query["options"]).partition("=")[2]
        url = self.url.difference_update_query(["options"]).update_query_dict({"search_path": schema})
        return url.set(drivername="postgres").render_as_string(hide_password=False)
