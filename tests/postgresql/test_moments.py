"""Tables from different moments in PostgreSQL."""

from __future__ import annotations

from tests.postgresql.schemacase import OnPostgreSQL
from tests.support.members.healing import HealingCase
from tests.support.storage.moments import ServerMomentCases
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import Backend


class MomentTests(ServerMomentCases, OnPostgreSQL, HealingCase):
    def make_backend(self) -> Backend:
        return open_backend(self.storage, "")  # with the dialect that reads the log
