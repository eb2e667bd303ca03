"""The tests that every storage backend must pass, as a mixin for trial.

Other packages can test their own backend with it::

    class OurBackendTests(BackendContract, SynchronousTestCase):
        def make_backend(self) -> Backend:
            return OurBackend(self.url)  # not opened; a new object on the same data for each call

If the backend breaks a promise, the failure message begins with that promise.
"""

from twistedkv.storage.backend import FROM_KEY
from twistedkv.storage.contract.case import EVERYTHING, put, tombstone
from twistedkv.storage.contract.compaction import CompactionContract
from twistedkv.storage.contract.costs import CostContract
from twistedkv.storage.contract.durability import DurabilityContract
from twistedkv.storage.contract.origins import OriginsContract
from twistedkv.storage.contract.pages import PagesContract
from twistedkv.storage.contract.ranges import RangeContract
from twistedkv.storage.contract.records import RecordContract
from twistedkv.storage.contract.replace import ReplaceContract
from twistedkv.storage.contract.rows import RowContract
from twistedkv.storage.contract.sql import SQLContract
from twistedkv.storage.contract.times import TimesContract

__all__ = ["EVERYTHING", "FROM_KEY", "BackendContract", "put", "tombstone"]


class BackendContract(
    RowContract,
    RecordContract,
    RangeContract,
    CompactionContract,
    DurabilityContract,
    ReplaceContract,
    TimesContract,
    OriginsContract,
    PagesContract,
    CostContract,
    SQLContract,
):
    """Tests everything that :mod:`twistedkv.storage.backend` promises. Each test starts with an empty database."""
