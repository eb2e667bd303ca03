"""The tests that every :class:`~twistedkv.storage.sql.log.dialect.LogDialect` must pass, as a mixin for trial.

Other packages can test their own dialect with it::

    class OurLogTests(LogContract, SynchronousTestCase):
        def make_dialect(self) -> LogDialect:
            return OurDialect(self.url)  # a new object on the same database for each call

        def end_wal_session(self) -> None: ...  # from another connection

The tests do not crash the server, so they cannot show that it has each commit on its disk.
"""

from twistedkv.storage.contract.log.locks import LockContract
from twistedkv.storage.contract.log.records import StoredLogContract
from twistedkv.storage.contract.log.sessions import OwnerContract, SessionContract
from twistedkv.storage.contract.log.standby import StandbyContract

__all__ = ["LogContract"]


class LogContract(StoredLogContract, LockContract, SessionContract, OwnerContract, StandbyContract):
    """Tests what ``--log-in-storage`` and ``--standby`` need. Each test starts with an empty database."""
