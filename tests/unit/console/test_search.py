"""The search in names and values, without a browser."""

from base64 import b64decode, b64encode
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.console.actions.search import PAGE_BYTES, search_keys
from twistedkv.console.actions.textmatch import excerpt_of, matches, words_of
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import RangeRequest, RangeResponse


class WordTests(SynchronousTestCase):
    def test_matches(self) -> None:
        """Each word has to be in one of the texts, in any case, and no word spans two texts."""
        texts = ("/Straße/Ärzte".encode(), b"\xff" + "ЛЮДИ=DB-7.internal".encode())
        for typed in ("db-7.INTERNAL", "  ärzte люди ", "STRASSE", ""):
            self.assertTrue(matches(words_of(typed.encode()), *texts), typed)
        for typed in ("db-7 db-8", "db.7"):
            self.assertFalse(matches(words_of(typed.encode()), *texts), typed)
        self.assertTrue(matches(words_of(b"\xff"), *texts))
        self.assertFalse(matches(words_of(b"ab"), b"a", b"b"))

    def test_piece(self) -> None:
        """The words are marked where they are, also after letters that are longer in upper case, and among bytes."""
        value = ("ß" * 3000 + " Maß\n  host: DB-7 " + "x" * 200).encode()
        before, *marked, after = excerpt_of(words_of(b"db-7 mass absent"), value)
        self.assertEqual((before, marked), ("…" + "ß" * 23 + " ", ["Maß", " host: ", "DB-7"]))
        self.assertRegex(after, "^ x{1,80}…$")
        self.assertEqual(excerpt_of(["b"], b"\xff\0b"), ["··", "b", ""])
        self.assertEqual(excerpt_of(["b"], b"a"), [])


class SearchTests(SynchronousTestCase):
    """The test is the channel, whose server needs a millisecond for values."""

    def search(self, pairs: dict[bytes, bytes], words: bytes) -> Deferred[None]:
        self.reactor, self.pairs = Clock(), pairs
        self.sizes: list[int] = []
        self.lines: list[Any] = []

        async def read() -> None:
            async for line in search_keys(SimpleNamespace(channel=self, user=""), {"words": b64encode(words).decode()}):
                self.lines += [line]

        return Deferred.fromCoroutine(read())

    async def unary(self, method: object, request: RangeRequest) -> RangeResponse:
        keys = sorted(key for key in self.pairs if key >= request.key)
        keys = [key for key in keys if key < request.range_end or request.range_end == b"\0"]
        kvs = [KeyValue(key=key, value=b"" if request.keys_only else self.pairs[key]) for key in keys[: request.limit]]
        if kvs and not request.keys_only:
            self.sizes.append(sum(len(each.value) for each in kvs))
            self.reactor.advance(0.001)
        return RangeResponse(kvs=kvs, count=len(keys), more=len(kvs) < len(keys))

    def test_large_values(self) -> None:
        """Requests stay small when a folder of large values follows many small ones, and every key is read once."""
        pairs = {b"a/%04d" % each: b"db-%d." % each for each in range(1500)}
        pairs |= {b"b/%02d" % each: b"x" * 100_000 + b"db-%d." % each for each in range(40)}
        searching = self.search(pairs, b"DB-7.")
        self.reactor.pump([1] * 100)
        self.successResultOf(searching)
        self.assertEqual([b64decode(e["name"]) for line in self.lines for e in line["entries"]], [b"a/0007", b"b/07"])
        self.assertEqual((self.lines[0]["left"], self.lines[-1]["left"]), (1540, 0))
        self.assertLessEqual(max(self.sizes), PAGE_BYTES)
        self.assertEqual(sum(self.sizes), sum(map(len, pairs.values())))

    def test_pauses(self) -> None:
        """The search pauses after each request, and makes no more when it is cancelled."""
        searching = self.search({b"%03d" % each: b"" for each in range(100)}, b"x")
        self.assertEqual(len(self.sizes), 1)
        searching.cancel()
        self.failureResultOf(searching, CancelledError)
        self.assertEqual((len(self.sizes), self.reactor.getDelayedCalls()), (1, []))
