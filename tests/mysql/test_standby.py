"""A member in MySQL or MariaDB with a standby."""

from tests.mysql.logcase import LogServer
from tests.support.load.standbycase import RestartMixin, StandbyCase, SuspendedProcessMixin, TakeoverMixin


class TakeoverTests(TakeoverMixin, RestartMixin, SuspendedProcessMixin, StandbyCase):
    """The process that serves is killed or suspended, or the server crashes."""

    new_server = LogServer
