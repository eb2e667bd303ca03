"""A standby takes over many times under load, and from a process that is suspended."""

import time
from statistics import median

from tests.long import scaled
from tests.mysql.logcase import LogServer
from tests.support.load.manykeys import check_keys, load_keys
from tests.support.load.standbycase import StandbyCase, SuspendedProcessMixin, TakeoverMixin
from tests.support.servers.launchers.cluster import until

KEYS = 400_000
LOAD_S = 200.0
ROUNDS = scaled(5)
SEED = 2


class ManyTakeoversTests(TakeoverMixin, StandbyCase):
    rounds = ROUNDS
    seed = SEED

    def check_durations(self, durations_s: list[float]) -> None:
        """The standby serves within five seconds."""
        self.assertLess(median(durations_s), 5)


class ManyKeysTests(StandbyCase):
    def test_duration(self) -> None:
        """With many keys, the standby serves within five seconds, too."""
        load_keys(self.pair.active, KEYS)
        standby = self.pair.standby
        standby.stop()
        before = standby.log_bytes
        standby.spawn()
        until("the keys are loaded", lambda: "loaded the keys in advance" in standby.log_since(before), LOAD_S)
        began_s = time.monotonic()
        self.pair.active.kill9()
        self.pair.swap()
        self.assertLess(time.monotonic() - began_s, 5)
        check_keys(standby, KEYS)


class SuspendedProcessTests(SuspendedProcessMixin, StandbyCase):
    def end_its_sessions(self) -> None:
        """The database server notices by itself that the process is suspended."""

    def test_nothing_is_acknowledged_twice(self) -> None:
        """The old process also ends, with an error status."""
        super().test_nothing_is_acknowledged_twice()
        self.assertEqual(self.pair.standby.wait_for_end(), 1)


class ManyTakeoversOnMySQLTests(ManyTakeoversTests):
    new_server = LogServer
    rounds = scaled(20)


class ManyKeysOnMySQLTests(ManyKeysTests):
    new_server = LogServer


class SuspendedProcessOnMySQLTests(SuspendedProcessTests):
    new_server = LogServer
