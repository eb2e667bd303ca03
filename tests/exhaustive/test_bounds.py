"""No order of events in the small bounds violates an invariant, and each fault in them is found."""

from tests.exhaustive import boundscase
from tests.exhaustive.bounds import SMALL
from tests.support.selection import slow


@slow
class SmallBoundTests(boundscase.BoundsCase, bounds=SMALL):
    pass
