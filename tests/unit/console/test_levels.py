"""Levels of the key space, without a browser."""

from base64 import b64decode, b64encode
from random import Random
from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.console.actions.levels import PAGE_ENTRIES, entry_of, measure_levels, open_level
from twistedkv.console.actions.search import search_keys
from twistedkv.console.permissions import split_into_prefixes, without_overlaps
from twistedkv.errors import FutureRevisionError
from twistedkv.pb.keys import FROM_KEY, prefix_end
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.pb.rpc_pb2 import RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse


class KeyRanges:
    """A channel that answers Range from some keys, and counts the keys that etcd would visit."""

    def __init__(self, keys: set[bytes], values: dict[bytes, bytes] | None = None) -> None:
        self.reactor = Clock()
        self.keys = sorted(keys)
        self.values = values or {}
        self.visited = 0

    async def unary(self, method: object, request: RangeRequest | TxnRequest) -> RangeResponse | TxnResponse:
        if isinstance(request, RangeRequest):
            return self.read(request)
        ranges = [self.read(each.request_range) for each in request.success]
        return TxnResponse(succeeded=True, responses=[ResponseOp(response_range=each) for each in ranges])

    def read(self, request: RangeRequest) -> RangeResponse:
        if request.revision:
            raise FutureRevisionError
        end = request.range_end or request.key + b"\0"
        found = [key for key in self.keys if key >= request.key and (key < end or end == b"\0")]
        self.visited += len(found)
        limited = found[: request.limit]
        pairs = [KeyValue(key=key, value=self.values.get(key, b"")) for key in limited]
        return RangeResponse(kvs=pairs, count=len(found), more=limited != found)


class LevelTests(SynchronousTestCase):
    def entries(self, channel: KeyRanges, prefix: bytes) -> list[bytes]:
        """All entries of a level, page by page."""
        found: list[bytes] = []
        more = True
        while more:
            parameters = {"prefix": b64encode(prefix).decode(), "after": b64encode(found[-1]).decode() if found else ""}
            page = self.successResultOf(
                Deferred.fromCoroutine(open_level(SimpleNamespace(channel=channel, user=""), parameters))
            )
            found += [b64decode(each["name"]) for each in page["entries"]]
            more = page["more"]
        return found

    def test_random_keys(self) -> None:
        """Every level has each of its entries once, in order."""
        random = Random(24)
        for _ in range(60):
            letters = random.choice((b"ab/", b"a/\xff\xfe", b"\0/.0"))
            keys = {bytes(random.choices(letters, k=random.randint(1, 6))) for _ in range(random.randint(0, 150))}
            for prefix in (b"", b"a", b"a/", b"/", b"\xff"):
                below = [key for key in sorted(keys) if key.startswith(prefix)]
                expected = list(dict.fromkeys(entry_of(key, prefix) for key in below))
                self.assertEqual(self.entries(KeyRanges(keys), prefix), expected, (prefix, sorted(keys)))

    def test_visited_keys(self) -> None:
        """With many large levels, etcd has to visit each key only a few times."""
        keys = {b"app%02d/%03d" % (app, number) for app in range(50) for number in range(100)}
        channel = KeyRanges(keys)
        self.assertEqual(len(self.entries(channel, b"")), 50)
        self.assertLess(channel.visited, 8 * len(keys))

    def test_sizes(self) -> None:
        """A level has its true size or none, wherever its large values are."""
        keys = {b"small%02d/%03d" % (level, number) for level in range(20) for number in range(100)}
        keys |= {b"large/%05d" % number for number in range(10_000)}
        keys |= {b"%s/%03d" % (level, number) for level in (b"first", b"last") for number in range(500)}
        values = {b"first/000": bytes(1_000_000), b"last/499": bytes(1_000_000)}
        levels = [b"small%02d/" % level for level in range(20)]

        async def measure() -> list[object]:
            session = SimpleNamespace(channel=KeyRanges(keys, values))
            prefixes = [b64encode(each).decode() for each in (*levels, b"large/", b"none/", b"first/", b"last/")]
            return [each async for each in measure_levels(session, {"prefixes": prefixes})]

        sizes = self.successResultOf(Deferred.fromCoroutine(measure()))
        expected = [(each, 100, 1100) for each in levels]
        expected += [(b"large/", 10_000, None), (b"none/", 0, 0), (b"first/", 500, None), (b"last/", 500, 1_004_000)]
        self.assertEqual([(b64decode(e["name"]), e["count"], e["bytes"]) for e in sizes], expected)


class SearchTests(SynchronousTestCase):
    def search(self, channel: KeyRanges, **parameters: bytes) -> list[dict[str, object]]:
        async def read() -> list[dict[str, object]]:
            session = SimpleNamespace(channel=channel, user="")
            encoded = {name: b64encode(each).decode() for name, each in parameters.items()}
            return [line async for line in search_keys(session, encoded)]

        return self.successResultOf(Deferred.fromCoroutine(read()))

    def names(self, lines: list[dict[str, object]]) -> list[bytes]:
        return [b64decode(each["name"]) for line in lines for each in line["entries"]]

    def test_progress(self) -> None:
        """Keys are found while the names of all keys are read."""
        lines = self.search(KeyRanges({b"key%05d" % number for number in range(6500)}), part=b"Y00999")
        self.assertEqual([each["left"] for each in lines], [6500, 5500, 3500, 0])
        self.assertEqual([len(each["entries"]) for each in lines], [0, 1, 0, 0])
        self.assertEqual(self.names(lines), [b"key00999"])

    def test_pages(self) -> None:
        """After some entries, the search stops until the page asks for more."""
        keys = {b"key%05d" % number for number in range(PAGE_ENTRIES + 10)}
        first = self.search(KeyRanges(keys), part=b"key")
        self.assertTrue(first[-1]["more"])
        rest = self.search(KeyRanges(keys), part=b"key", after=b64decode(first[-1]["last"]))
        self.assertNotIn("more", rest[-1])
        self.assertEqual(self.names(first + rest), sorted(keys))


class PermissionTests(SynchronousTestCase):
    def test_overlaps(self) -> None:
        """A key that several roles may read is in one range."""
        for granted, expected in (
            ([(b"a", b"b"), (b"a/", b"a0"), (b"ab", b""), (b"b", b"")], [(b"a", b"b"), (b"b", b"")]),
            ([(b"a", b""), (b"a", b"c"), (b"b", b"d")], [(b"a", b"d")]),
            ([(b"b", b"\0"), (b"a", b"c"), (b"x", b"y")], [(b"a", b"\0")]),
        ):
            self.assertEqual(without_overlaps(granted), expected)

    def test_prefixes(self) -> None:
        """A range is split into prefixes and keys that follow each other without a gap."""
        self.assertEqual(list(split_into_prefixes(b"b", b"d")), [(b"b", b"c"), (b"c", b"d")])
        for start, range_end in (
            (b"k", b""),
            (b"b", b"cc"),
            (b"ab\xfe", b"b"),
            (b"a", b"a\0\0"),
            (b"\xff", b"\xff\xff\1"),
            (b"x5", FROM_KEY),
            (b"\0", b"\2"),
        ):
            expected = start
            for key, end in split_into_prefixes(start, range_end):
                self.assertEqual(key, expected)
                self.assertIn(end, (b"", prefix_end(key)))
                expected = end or key + b"\0"
            self.assertEqual(expected, range_end or start + b"\0")
