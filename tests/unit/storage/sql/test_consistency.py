"""Tables from different moments in SQLite."""

from tests.support.members.repair import RepairCase
from tests.support.selection import slow
from tests.support.storage.databases import OnSQLite
from tests.support.storage.inconsistent import InconsistentTablesCases


@slow
class InconsistentTablesTests(InconsistentTablesCases, OnSQLite, RepairCase):
    pass
