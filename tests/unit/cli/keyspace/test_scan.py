"""Reading many keys in pages."""

from random import Random

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.keyspace.scan import RangeScan
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest


class ScanTests(MemoryCommandCase):
    def scanned(self, prefix: bytes, revision: int) -> list[tuple[bytes, bytes]]:
        async def read() -> list[tuple[bytes, bytes]]:
            scan = RangeScan(self.channel(), prefix, revision)
            return [(pair.key, pair.value) async for pair in scan]

        return self.run_now(read())

    def test_past_revisions(self) -> None:
        """All keys of a past revision are found, however many were deleted or created since."""
        dice = Random(1)
        revisions = []
        for first, deletes in ((0, False), (200, False), (0, True), (100, True), (400, False), (300, False)):
            for number in range(first, first + 300):
                if deletes and dice.random() < 0.9:
                    self.member.begin("DeleteRange", DeleteRangeRequest(key=b"k%03d" % number))
                else:
                    self.member.begin("Put", PutRequest(key=b"k%03d" % number, value=b"%d" % first))
            self.member.turn()
            revisions.append(self.member.store.revision)
        for revision in (*revisions, 0):
            whole = self.call(RANGE, RangeRequest(key=b"k", range_end=b"l", revision=revision)).kvs
            self.assertGreater(len(whole), 20)
            self.assertEqual(self.scanned(b"k", revision), [(pair.key, pair.value) for pair in whole])

    def test_pages_that_were_empty(self) -> None:
        """Keys that were created later, before and after the old ones, are skipped."""
        past = self.put("m", "old")
        for number in range(250):
            self.put(f"a{number:03}", "x")
            self.put(f"z{number:03}", "x")
        self.assertEqual(self.scanned(b"", past), [(b"m", b"old")])
