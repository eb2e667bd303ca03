"""No order of events in the large bounds violates an invariant, and each fault in them is found."""

from tests.exhaustive import boundscase
from tests.exhaustive.bounds import LARGE


class LargeBoundTests(boundscase.BoundsCase, bounds=LARGE):
    longest_s = 3600.0
