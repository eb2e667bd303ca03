"""Members with their data in PostgreSQL, where a damaged database cannot be set aside."""

from typing import Any

from tests.postgresql.membercase import LogInStorageCase
from tests.support.servers.cases.repair import RepairCases
from tests.support.servers.launchers.postgresql import connect


class RepairTests(RepairCases, LogInStorageCase):
    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        with connect(self.database.url) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []
