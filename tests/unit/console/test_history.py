"""Deletions, and how far a search of the history has come, with a server in memory."""

from base64 import b64decode
from collections.abc import AsyncGenerator, Awaitable
from typing import Any

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.selection import slow
from twistedkv.client import methods
from twistedkv.client.kv import replay
from twistedkv.console.actions import latest, services
from twistedkv.console.encoding import base64_of
from twistedkv.console.history import deletions
from twistedkv.console.history.search import QUICK_SEARCH, SEARCH
from twistedkv.console.permissions import within
from twistedkv.console.sessions import ConsoleSession
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.history_pb2 import TimesRequest, TimesResponse
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.methods import TIMES, WATCH
from twistedkv.protocols.rpc import Call, ServerMethod


class PastCase(MemoryClusterCase):
    """The server records no times, and is therefore read as etcd is."""

    def setUp(self) -> None:
        super().setUp()
        self.session = ConsoleSession(self.channel())

    def call(self, method: Any, request: object) -> int:
        return int(self.run_now(self.session.channel.unary(method, request)).header.revision)

    def put(self, *keys: str, value: bytes = b"", lease: int = 0) -> int:
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key.encode(), value=value, lease=lease)) for key in keys]
        return self.call(methods.TXN, pb.TxnRequest(success=puts))

    def delete(self, *keys: str) -> int:
        """Delete keys and folders in one transaction."""
        request = pb.TxnRequest()
        for key in map(str.encode, keys):
            end = prefix_end(key) if key.endswith(b"/") else b""
            request.success.add(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=end))
        return self.call(methods.TXN, request)

    def write_others(self, count: int) -> None:
        for _ in range(count):
            self.put("other")

    def compact(self, revision: int) -> None:
        self.call(methods.COMPACT, pb.CompactionRequest(revision=revision))

    def result_of(self, work: Awaitable[Any]) -> Any:
        results = []

        async def run() -> None:
            results.append(await work)

        running = self.begin(run())
        for _ in range(200):
            if not results:
                self.cluster.advance(0.05)
        self.successResultOf(running)
        return results[0]

    def lines(self, stream: AsyncGenerator[Any]) -> Any:
        async def read() -> list[Any]:
            return [each async for each in stream]

        return self.result_of(read())

    def search(self, prefix: bytes = b"", **parameters: object) -> Any:
        return self.result_of(latest.read_latest(self.session, {"deletedIn": base64_of(prefix), **parameters}))

    def entries(self, prefix: bytes = b"") -> list[tuple[str, int]]:
        return [(b64decode(each["name"]).decode(), each["count"]) for each in self.search(prefix)["changes"]]


class DeletionTests(PastCase):
    def test_key_by_key(self) -> None:
        """A script's deletion is one entry with its first revision, whatever others write and delete meanwhile."""
        keys = [f"/prod/shop/{folder}/{number}" for folder in "abc" for number in range(4)]
        self.put(*keys, "/prod/kept", "/prod/old", "/tmp/x")
        revisions = []
        for key in keys:
            revisions.append(self.delete(key))
            self.put("/prod/shop-log")
            if key.endswith("b/1"):
                self.delete("/tmp/x")
                self.delete("/prod/old")
        self.assertEqual(self.entries(), [("/prod/shop/", 12), ("/prod/old", 1), ("/tmp/x", 1)])
        entry = self.search()["changes"][0]
        self.assertEqual((int(entry["revision"]), int(entry["lastRevision"])), (revisions[0], revisions[-1]))
        self.assertEqual([(b64decode(entry["prefix"]) + b64decode(each)).decode() for each in entry["names"]], keys)

    def test_transactions(self) -> None:
        """Transactions that reach over subfolders are one deletion, even if it was stopped before the end."""
        self.put(*(f"shop/{folder}/{number}" for folder in "abc" for number in range(3)))
        self.delete("shop/a/0", "shop/a/1")
        self.delete("shop/b/0", "shop/a/2", "shop/b/1")
        self.delete("shop/b/2")
        self.assertEqual((self.entries(), self.entries(b"shop/b/")), ([("shop/", 6)], [("shop/b/", 3)]))
        self.assertEqual(len(self.search()["changes"][0]["names"]), 6)

    def test_neighbours(self) -> None:
        """Two folders are two entries, at the top and in a folder that remains."""
        self.put("app/a/1", "app/a/2", "app/b/1", "app/b/2", "app/kept", "x/1", "x/2")
        for folder in ("app/a/", "app/b/", "x/"):
            self.delete(folder)
        self.assertEqual(self.entries(), [("x/", 2), ("app/b/", 2), ("app/a/", 2)])

    def test_one_key_of_many_folders(self) -> None:
        """A script that goes through the subfolders makes one entry."""
        self.put(*(f"users/{number}/{name}" for number in range(15) for name in ("name", "token")))
        for number in range(15):
            self.delete(f"users/{number}/token")
        self.assertEqual(self.entries(), [("users/", 15)])

    def test_changed_in_between(self) -> None:
        """The revision before an entry has the last values of all of its keys."""
        self.put("app/a", "app/b", "app/c")
        self.delete("app/a")
        changed = self.put("app/b", value=b"new")
        self.delete("app/")
        self.assertEqual(self.entries(), [("app/", 2), ("app/a", 1)])
        self.assertEqual(int(self.search()["changes"][0]["revision"]), changed + 1)

    def test_queue(self) -> None:
        """Keys that come and go in the same folder neither divide a deletion nor push it off the list."""
        self.put(*(f"app/{number}" for number in range(20)))
        for number in range(40):
            self.put(f"app/job{number}")
            self.delete(f"app/job{number}")
            if number < 20:
                self.delete(f"app/{number}")
        entries = self.entries()
        self.assertEqual((entries[0], entries[-1]), (("app/job39", 1), ("app/", 21)))  # with the first job
        self.assertEqual(len(entries) + self.search()["unlisted"], 40)

    def test_leases(self) -> None:
        """Keys with a lease are not counted."""
        self.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=1000))
        self.put("app/lock", "locks/a", lease=1)
        self.put("app/a", "app/b")
        self.delete("app/")
        self.call(methods.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1))
        self.assertEqual(self.entries(), [("app/", 2)])

    def test_is_back(self) -> None:
        """An entry is back only if each of its keys is, whether or not their names were kept."""
        for limit in (10, 2):
            self.patch(deletions, "MAX_NAMES", limit)
            a, b, c, other = (f"{limit}/{name}" for name in "abcz")
            self.put(a, b, c)
            self.delete(f"{limit}/")
            states = []
            for keys in ([other], [a, c], [b]):
                self.put(*keys)
                entry = self.search()["changes"][0]
                states.append(entry["isBack"])
            self.assertEqual((states, "names" in entry), ([False, False, True], limit == 10))

    def test_is_not_back_with_another_value(self) -> None:
        """A key that a program has written again is not the one that was lost."""
        for limit in (10, 2):
            self.patch(deletions, "MAX_NAMES", limit)
            a, b, c = (f"{limit}/{name}" for name in "abc")
            self.put(a, b, c)
            self.delete(f"{limit}/")
            self.put(a, c)
            self.put(b, value=b"default")
            self.assertFalse(self.search()["changes"][0]["isBack"])

    def test_is_back_without_later_deletions(self) -> None:
        """A key with the same prefix that was deleted later does not have to come back."""
        self.patch(deletions, "MAX_NAMES", 1)
        self.put("app/a", "app/b", "app/c")
        self.delete("app/a", "app/c")
        self.put("app/a", "app/b", "app/c")
        self.delete("app/b")
        self.assertEqual(
            [(each["count"], each["isBack"]) for each in self.search()["changes"]], [(1, False), (2, True)]
        )

    def test_look_further(self) -> None:
        """A search that has stopped says so, and the next one continues there. Its progress only grows."""
        self.patch(latest, "SEARCH", SEARCH._replace(revisions=100))
        self.put("app/a")
        self.delete("app/a")
        self.write_others(150)
        lines = self.lines(latest.find_deletions(self.session, {"prefix": ""}))
        self.assertEqual([each["searched"]["done"] for each in lines], [10, 110, 110])
        searched = lines[-1]["searched"]
        self.assertEqual((lines[-1]["changes"], searched["end"], searched["oldest"]), ([], "distance", "44"))
        further = self.search(before=searched["oldest"])
        self.assertEqual((len(further["changes"]), further["searched"]["end"]), (1, "complete"))

    def test_deletion_at_the_limit(self) -> None:
        """A search goes on to the beginning of a deletion. If it cannot, the entry says so."""
        self.patch(latest, "SEARCH", SEARCH._replace(revisions=10))
        keys = [f"app/{number:02}" for number in range(30)]
        self.put(*keys)
        revisions = [self.delete(key) for key in keys]

        def found() -> tuple[int, bool, str]:
            answer = self.search()
            (entry,) = answer["changes"]
            return entry["count"], entry["isCut"], answer["searched"]["end"]

        self.assertEqual(found(), (30, False, "complete"))
        self.compact(revisions[4])
        self.assertEqual(found(), (25, True, "compacted"))
        self.patch(deletions, "MAX_REVISIONS", 15)
        self.assertEqual(found(), (15, True, "full"))

    def test_no_time(self) -> None:
        """If the server does not answer a watch, the answer says that nothing was read."""
        self.patch(latest, "SEARCH", SEARCH._replace(window_s=1))
        revision = self.put("a")
        self.cluster.replace(ServerMethod(WATCH, lambda call: None))
        session = ConsoleSession(self.channel(2))
        searched = self.result_of(latest.read_latest(session, {"deletedIn": ""}))["searched"]
        self.assertEqual((searched["end"], int(searched["oldest"])), ("time", revision + 1))


class TimedDeletionTests(DeletionTests):
    """The same with a server that records times, and is read with filters and fragments."""

    def setUp(self) -> None:
        super().setUp()
        self.pause_before = 1 << 30  # a revision
        self.cluster.replace(ServerMethod(TIMES, self._tell_times))

    def _tell_times(self, call: Call) -> None:
        revisions = TimesRequest.FromString(call.message).revisions
        seconds = [1000 if each < self.pause_before else 2000 for each in revisions]
        call.reply(TimesResponse(seconds=seconds).SerializeToString())

    def test_pause(self) -> None:
        """Deletions at different times are different entries."""
        self.put("app/a", "app/b", "app/c")
        self.delete("app/a")
        self.pause_before = self.delete("app/b")
        self.delete("app/c")
        self.assertEqual(self.entries(), [("app/", 2), ("app/a", 1)])

    def test_fragments(self) -> None:
        """A revision that does not fit into one message is counted once."""
        for number in range(6):
            self.put(f"big/{number}", value=b"x" * 900_000)
        self.delete("big/")
        self.write_others(12)
        self.assertEqual(self.entries(), [("big/", 6)])


class HistorySearchTests(PastCase):
    @slow
    def test_parallel_watches(self) -> None:
        """When the server rations a watch, several watches share the rest, and each event comes once."""
        self.write_others(3100)
        watches: list[Call] = []
        serve = self.cluster.methods[WATCH.path].service

        def note(call: Call) -> None:
            watches.append(call)
            serve(call)

        self.cluster.replace(ServerMethod(WATCH, note))
        seen: list[int] = []

        async def take(events: Any) -> None:
            seen.extend(each.kv.mod_revision for each in events if each.type == Event.PUT)

        request = pb.WatchCreateRequest(key=b"other", start_revision=2)
        self.result_of(replay.replay_in_parallel(self.channel(2), request, 3050, take))
        self.assertEqual((sorted(seen), len(watches)), (list(range(2, 3051)), 3))

    def test_services_behind_other_changes(self) -> None:
        """A first glance does not claim that no instance has come. Keys that are no instances use up no place."""
        self.patch(latest, "QUICK_SEARCH", QUICK_SEARCH._replace(revisions=100))
        self.put("services/web/a", value=b"a.example:80")
        for _ in range(150):
            self.put("services/web/b", value=b"not an address")
        first = self.result_of(services.read_service_changes(self.session, {}))
        self.assertEqual((first["changes"], first["searched"]["end"]), ([], "distance"))
        last = self.lines(services.find_earlier_service_changes(self.session, {"before": first["searched"]["oldest"]}))
        self.assertEqual([each["address"] for each in last[-1]["changes"]], ["a.example:80"])

    def test_marks(self) -> None:
        """Marks are the folder's own revisions. If they are too many, those of the existing keys are among them."""
        revisions = [self.put("app/old"), *(self.put("app/a") for _ in range(3))]
        self.write_others(3)
        revisions.append(self.delete("app/a"))
        expected = [str(each) for each in revisions]

        def marks() -> Any:
            return self.result_of(latest.read_marks(self.session, {"prefix": base64_of(b"app/")}))

        self.assertEqual(marks(), {"revisions": expected, "isComplete": True})
        self.patch(latest, "MAX_MARKS", 2)
        self.assertEqual(marks(), {"revisions": [expected[0], *expected[-2:]], "isComplete": False})

    def test_within(self) -> None:
        """A restricted user's ranges are cut to the folder."""
        ranges = [(b"a", b"b/2"), (b"b/5", b""), (b"b/7", b"\0")]
        self.assertEqual(within(ranges, b"b/"), [(b"b/", b"b/2"), (b"b/5", b""), (b"b/7", b"b0")])
        self.assertEqual(within(ranges, b""), ranges)
        self.assertEqual(within(ranges[:2], b"c/"), [])
