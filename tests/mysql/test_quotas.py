"""The records of quotas in MySQL."""

from __future__ import annotations

from tests.support.servers.launchers.mysql import new_database
from tests.support.storage.quotas import StoredQuotaCase


class QuotaTests(StoredQuotaCase):
    def test_prefixes(self) -> None:
        self.check_prefixes(new_database())
