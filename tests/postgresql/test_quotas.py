"""The records of quotas in PostgreSQL."""

from tests.postgresql.membercase import LogInStorageCase
from tests.support.storage.quotas import StoredQuotaCase


class QuotaTests(LogInStorageCase, StoredQuotaCase):
    def test_prefixes(self) -> None:
        self.check_prefixes(self.url())
