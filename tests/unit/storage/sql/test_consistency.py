"""Tables from different moments in SQLite."""

from __future__ import annotations

from tests.support.members.healing import HealingCase
from tests.support.storage.databases import OnSQLite
from tests.support.storage.moments import MomentCases


class MomentTests(MomentCases, OnSQLite, HealingCase):
    pass
