"""Tables from different moments in MySQL or MariaDB."""

from __future__ import annotations

from tests.mysql.logcase import Place
from tests.support.members.healing import HealingCase
from tests.support.servers.mysql import OnMySQL
from tests.support.storage.moments import ServerMomentCases
from twistedkv.storage.sql.backend import SQLBackend


class MomentTests(ServerMomentCases, OnMySQL, HealingCase):
    def setUp(self) -> None:
        self._place = Place()  # on a server that can have the log
        self._storage = self._place.storage

    def make_backend(self) -> SQLBackend:
        return SQLBackend(self._place.dialect())
