"""The answer to LeaseTimeToLive, encoded and decoded in slices."""

from __future__ import annotations

from google.protobuf.message import DecodeError
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.pb.lease_pb2 import LeaseInternalResponse
from twistedkv.pb.rpc_pb2 import LeaseTimeToLiveResponse, ResponseHeader
from twistedkv.scheduling.slices import SliceSize, at_once
from twistedkv.server.lease.timetolive import TimeToLive, decode_internal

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

    def test_decoding_is_sliced_and_skips_unknown_fields(self) -> None:
        """Decoding takes several slices, and skips fields of later releases."""
        self.assertGreater(len(list(decode_internal(ENCODED, TINY))), len(KEYS) / TINY.items)
        unknown = b"\x10\x81\x01" + b"\x19" + bytes(8) + b"\x25" + bytes(4) + b"\x2a\x01x"
        self.assertEqual(at_once(decode_internal(unknown + ENCODED, TINY)), (-7, -1, 60, KEYS))

    def test_malformed_answers(self) -> None:
        """An answer that is cut off anywhere is refused, and so is text."""
        for body in (*(ENCODED[:length] for length in range(1, len(ENCODED))), b"\x0a\x02\x2a\x05hello", b"one"):
            self.assertRaises(DecodeError, at_once, decode_internal(body, TINY))
