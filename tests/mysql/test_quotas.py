"""The records of quotas in MySQL."""

from tests.support.servers.launchers.mysql import new_database
from tests.support.storage.quotas import StoredQuotaCase


class QuotaTests(StoredQuotaCase):
    def test_prefixes(self) -> None:
        self.check_prefixes(new_database())
