"""Tables from different moments in SQLite."""

from __future__ import annotations

from tests.support.members.repair import RepairCase
from tests.support.storage.databases import OnSQLite
from tests.support.storage.inconsistent import InconsistentTablesCases


class InconsistentTablesTests(InconsistentTablesCases, OnSQLite, RepairCase):
    pass
