"""The plugin with a log in ``examples/plugins``, with each driver: a server that crashes, and a suspended process."""

from tests.support.load.standbycase import RestartMixin, SuspendedProcessMixin
from tests.support.servers.cases.logplugin import LogPluginCase, LogPluginMixin


class Pg8000Tests(LogPluginMixin, LogPluginCase):
    """This driver has other classes of errors."""

    driver = "pg8000"


class Psycopg2FaultTests(RestartMixin, SuspendedProcessMixin, LogPluginCase):
    driver = "psycopg2"

    def setUp(self) -> None:
        super().setUp()
        self.pair = self.start_pair()

    def end_its_sessions(self) -> None:
        """The server ends the session of the log itself, and the standby ends the other one."""


class Pg8000FaultTests(Psycopg2FaultTests):
    driver = "pg8000"
