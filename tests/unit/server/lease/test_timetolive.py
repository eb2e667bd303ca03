"""The answer to LeaseTimeToLive, encoded in slices."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb.lease_pb2 import LeaseInternalResponse
from twistedkv.pb.rpc_pb2 import LeaseTimeToLiveResponse, ResponseHeader
from twistedkv.scheduling.slices import SliceSize, at_once
from twistedkv.server.lease.timetolive import TimeToLive

TINY = SliceSize(2, 100)
KEYS = [b"a", b"b", b"c" * 300, b"d", b"*", b"\xff", b"g"]
ENCODED = LeaseInternalResponse(
    LeaseTimeToLiveResponse=LeaseTimeToLiveResponse(header=ResponseHeader(), ID=-7, TTL=-1, grantedTTL=60, keys=KEYS)
).SerializeToString()


class TimeToLiveTests(SynchronousTestCase):
    """Compared with protobuf's own encoding."""

    def test_encoding(self) -> None:
        """A part ends after so many keys or bytes."""
        parts = at_once(TimeToLive(-7, -1, 60, list(KEYS)).encode_internal(TINY))
        self.assertEqual(b"".join(parts), ENCODED)
        self.assertEqual([len(LeaseTimeToLiveResponse.FromString(part).keys) for part in parts[2:]], [2, 1, 2, 2])
