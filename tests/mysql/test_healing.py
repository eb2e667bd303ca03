"""Members with their data in MySQL or MariaDB, where a damaged database cannot be set aside."""

from __future__ import annotations

from typing import Any

from tests.mysql.logcase import Place
from tests.support.servers.case import ServerCase
from tests.support.servers.healing import HealingCases


class HealingTests(HealingCases, ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.place = Place()

    def url(self) -> str:
        return self.place.storage

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        return self.place.execute(statement)
