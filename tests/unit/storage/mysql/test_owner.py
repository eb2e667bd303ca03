"""The heartbeat of the process that owns a database in a Galera cluster."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.storage.mysql import owner
from twistedkv.storage.mysql.driver import MySQLSession


class HeartbeatTests(SynchronousTestCase):
    def test_unexpected_error(self) -> None:
        """The heartbeat connects again after any error, and logs the error once."""
        self.patch(owner, "BEAT_S", 0)
        attempts = []

        def connect() -> MySQLSession:
            attempts.append(None)
            if len(attempts) == 3:
                claim.release()
            raise ValueError("a bug")

        claim = owner.OwnerLock(connect)
        claim._beat()
        self.assertEqual((len(attempts), len(self.flushLoggedErrors(ValueError))), (3, 1))
