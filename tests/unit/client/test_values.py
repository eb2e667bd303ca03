"""Text and JSON, keys that expire, updates, and locks with their own lease."""

from collections.abc import Callable
from typing import Any, assert_type

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.members.messages import stored_messages
from twistedkv.client import Client, ContentionError, Key, KVError
from twistedkv.errors import Code, RPCError
from twistedkv.pb.methods import LEASE_LEASES, LEASE_REVOKE, TXN
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest, LeaseRevokeRequest


class ValueTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = Client.over(self.channel())

    def leases(self) -> list[int]:
        return [each.ID for each in self.run_now(self.kv.call(LEASE_LEASES, LeaseLeasesRequest())).leases]

    def test_text_and_json(self) -> None:
        """Only a missing key has the default, and a malformed value is an error that names its key."""
        self.run_now(self.kv.put_json("j", {"ä": None}))
        self.run_now(self.kv.put("empty", ""))
        self.assertEqual(self.run_now(self.kv.get_json("j")), {"ä": None})
        self.assertEqual(assert_type(self.run_now(self.kv.get_text("empty", "x")), str), "")
        self.assertIsNone(assert_type(self.run_now(self.kv.get_text("missing")), str | None))
        self.assertEqual(self.run_now(self.kv.get_json("missing", 7)), 7)
        self.assertIn("empty", str(self.failureResultOf(self.begin(self.kv.get_json("empty")), ValueError).value))

    def test_limit_and_count(self) -> None:
        """A limit says that there is more, and values can be left out."""
        for key in "a1", "a2", "b":
            self.run_now(self.kv.put(key, "v"))
        pairs = self.run_now(self.kv.get_prefix("a", limit=1, keys_only=True))
        self.assertEqual(([(each.key, each.value) for each in pairs], pairs.more), ([(b"a1", b"")], True))
        self.assertEqual([self.run_now(self.kv.count(prefix)) for prefix in ("a", "")], [2, 3])

    def test_ttl(self) -> None:
        """A key gets a lease, which an update keeps; an invalid TTL writes nothing."""
        self.failureResultOf(self.begin(self.kv.put("k", "1", ttl_s=0)), ValueError)
        self.run_now(self.kv.put("k", "1", ttl_s=5))
        self.assertEqual(self.run_now(self.kv.update_json("k", lambda old: old + 1)), 2)
        (lease,) = self.leases()
        self.run_now(self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease)))
        self.assertIsNone(self.run_now(self.kv.get("k")))

    def test_messages(self) -> None:
        """Each write stores its message."""
        kv = self.kv
        writes: list[Callable[[str], Any]] = [
            lambda text: kv.put("k", "1", message=text),
            lambda text: kv.put_json("k", 2, ttl_s=60, message=text),
            lambda text: kv.update("k", lambda old: "3", message=text),
            lambda text: kv.update_json("k", lambda old: 4, ttl_s=60, message=text),
            lambda text: kv.delete("k", message=text),
            lambda text: kv.txn(then=[Key("k").put("5")], message=text),
            lambda text: kv.delete_prefix("k", message=text),
        ]
        for number, write in enumerate(writes):
            self.run_now(write(f"ä {number}"))
        self.assertEqual(stored_messages(self.member), [f"ä {number}" for number in range(len(writes))])

    def test_contention(self) -> None:
        """No update is lost or sees a default that an earlier attempt has changed; one that always loses gives up."""

        def append(old: list[int]) -> list[int]:
            old.append(len(old))
            return old

        def interfere(old: bytes | None) -> str:
            self.kv.put("k", "theirs")
            return "ours"

        default: list[int] = []
        updates = [self.kv.update_json("k", append, default) for _ in range(20)]
        self.cluster.advance(10)
        self.assertEqual(sorted(len(self.successResultOf(each)) for each in updates), list(range(1, 21)))
        self.assertEqual(default, [])
        losing = self.begin(self.kv.update("k", interfere))
        self.cluster.advance(60)
        self.failureResultOf(losing, ContentionError)

    def test_lost_answer(self) -> None:
        """An update that may have been written is not applied again."""
        unary = self.kv.channel.unary

        async def lose_answer(method: Any, request: Any, **options: Any) -> Any:
            response = await unary(method, request, **options)
            if method is TXN:
                raise RPCError(Code.UNAVAILABLE, "lost")
            return response

        self.patch(self.kv.channel, "unary", lose_answer)
        self.failureResultOf(self.begin(self.kv.update_json("k", lambda old: old + 1, 0)), KVError)
        self.assertEqual(self.run_now(self.kv.get_json("k")), 1)

    def test_lock(self) -> None:
        """Users of one lock object take turns, and neither they nor one that gives up leave a lease behind."""
        lock = self.kv.lock("job")
        self.run_now(lock.acquire())
        second, impatient = self.begin(lock.acquire()), self.begin(self.kv.lock("job", timeout_s=1).acquire())
        self.cluster.advance(20)
        self.failureResultOf(impatient, TimeoutError)
        self.assertNoResult(second)
        self.run_now(lock.release())
        self.successResultOf(second)
        self.assertTrue(lock.is_held and self.run_now(self.kv.txn([lock.held])))
        self.run_now(lock.release())
        self.assertFalse(self.run_now(self.kv.txn([lock.held])))
        self.assertEqual((lock.is_held, self.leases(), self.run_now(self.kv.count())), (False, [], 0))

    def test_lost_lock(self) -> None:
        """A lock knows that its lease has ended."""
        lock = self.kv.lock("job")
        self.run_now(lock.acquire())
        self.run_now(self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=self.leases()[0])))
        self.cluster.advance(5)
        self.assertFalse(lock.is_held)

    def test_decoded_mirror(self) -> None:
        """Keys lack the prefix, and a malformed value counts as missing."""
        seen: list[object] = []
        mirror = self.run_now(self.kv.mirror_json("c/", lambda *change: seen.append(change)).__aenter__())
        for key, value in ("c/a", "[1]"), ("c/b", "{"), (b"c/\xff", "1"), ("c/deep", "[" * 100_000):
            self.run_now(self.kv.put(key, value))
        mirror["a"].append(2)
        self.assertEqual((dict(mirror), len(mirror), mirror.get("b", 0)), ({"a": [1]}, 1, 0))
        self.assertEqual(seen[:2], [("a", [1]), ("b", None)])
        self.run_now(mirror.__aexit__())

    def test_is_current(self) -> None:
        """A mirror is current from the start of its block, but not while its server is down or silent."""
        mirror = self.kv.mirror_text("c/")
        self.assertFalse(mirror.is_current)
        self.assertTrue(self.run_now(mirror.__aenter__().addCallback(lambda _: mirror.is_current)))
        for begin, seconds in (self.cluster.stop, 0.01), (self.cluster.silent.add, 16.5):
            begin(1)
            self.cluster.advance(seconds)
            self.assertFalse(mirror.is_current)
            self.cluster.down.clear()
            self.cluster.silent.clear()
            self.cluster.advance(10)
            self.assertTrue(mirror.is_current)
        self.run_now(mirror.__aexit__())
        self.assertFalse(mirror.is_current)

    def test_reprs(self) -> None:
        """What a call returns describes itself in one line."""
        kv = self.kv
        self.run_now(kv.put("k", "v"))
        made = [kv, kv.lease(5), kv.lock("k"), kv.election("k"), kv.leading("k"), kv.watch("k"), kv.scan("k"), Key("k")]
        made += [kv.register("k"), kv.mirror_text("k"), self.run_now(kv.txn()), self.run_now(kv.get_prefix("k"))]
        for each in made:
            self.assertNotRegex(repr(each), " at 0x|\n")
