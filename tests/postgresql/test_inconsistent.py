"""Tables from different moments in PostgreSQL."""

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.members.repair import RepairCase
from tests.support.storage.inconsistent import ServerInconsistentTablesCases
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import Backend


class InconsistentTablesTests(ServerInconsistentTablesCases, OnPostgreSQL, RepairCase):
    def make_backend(self) -> Backend:
        return open_backend(self.storage, "")  # with the dialect that reads the log
