"""The public client."""

from random import Random
from typing import Any

from twisted.internet.defer import Deferred

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Change, Client, Key
from twistedkv.client.awaitable import AwaitableDeferred
from twistedkv.client.kv.changes import Changes
from twistedkv.client.kv.txn import Outcome
from twistedkv.errors import CompactedError, EmptyKeyError
from twistedkv.pb.methods import COMPACT, LEASE_REVOKE
from twistedkv.pb.rpc_pb2 import CompactionRequest, LeaseRevokeRequest


class ClientTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = Client("127.0.0.1:1", "127.0.0.1:2", reactor=self.cluster.reactor)
        self.channels.append(self.kv.channel)

    def put(self, **pairs: str) -> None:
        for key, value in pairs.items():
            self.run_now(self.kv.put(key, value))

    def watch(self, changes: Changes) -> tuple[list[Change], Deferred[None]]:
        seen: list[Change] = []

        async def read() -> None:
            async for change in changes:
                seen.append(change)

        return seen, self.background(read())

    def test_keys(self) -> None:
        """Strings become bytes; a missing key is None."""
        self.assertEqual(self.run_now(self.kv.put("k", "ä")), 2)
        pair = self.run_now(self.kv.get(b"k"))
        assert pair is not None
        self.assertEqual((pair.value, pair.mod_revision), ("ä".encode(), 2))
        self.assertEqual([self.run_now(self.kv.delete("k")) for _ in range(2)], [True, False])
        self.assertIsNone(self.run_now(self.kv.get("k")))
        past = self.run_now(self.kv.get("k", revision=2))
        assert past is not None
        self.assertEqual(past.value, "ä".encode())

    def test_missing_value(self) -> None:
        """None, for example from a dictionary without the setting, is refused, and not stored as an empty value."""
        missing: Any = None
        for request in self.kv.put("k", missing), self.kv.put(missing, "v"):
            self.failureResultOf(request, TypeError)
        self.assertIsNone(self.run_now(self.kv.get("k")))

    def test_prefixes(self) -> None:
        """A prefix covers the keys that start with it; the empty one covers all."""
        self.put(a1="1", a2="2", b="3")
        found = self.run_now(self.kv.get_prefix("a"))
        self.assertEqual(([pair.key for pair in found], found.revision), ([b"a1", b"a2"], 4))
        self.assertEqual(len(self.run_now(self.kv.get_prefix(""))), 3)
        self.assertEqual(self.run_now(self.kv.delete_prefix("a")), 2)
        self.assertEqual(self.run_now(self.kv.delete_prefix("")), 1)

    def test_short_tracebacks(self) -> None:
        """The traceback of an error begins in the program, not in the library."""
        error = self.failureResultOf(self.begin(self.kv.put("", "x")), EmptyKeyError).value
        self.assertEqual((error.__traceback__, error.__suppress_context__), (None, True))

    def test_errors(self) -> None:
        """A refusal by the server has its own exception class."""
        self.failureResultOf(self.begin(self.kv.put("", "x")), EmptyKeyError)

    def test_txn(self) -> None:
        """A transaction runs ``then`` or ``otherwise``, and returns what it has read."""
        stock, order = Key("stock"), Key("order")

        def buy() -> AwaitableDeferred[Outcome]:
            return self.kv.txn(
                when=[stock.value == "1", order.is_missing],
                then=[stock.delete(), order.put("ada"), order.get(), stock.get()],
                otherwise=[stock.get()],
            )

        self.put(stock="1")
        bought = self.run_now(buy())
        self.assertTrue(bought)
        self.assertEqual([pair and pair.value for pair in bought.found], [b"ada", None])
        failed = self.run_now(buy())
        self.assertFalse(failed)
        self.assertEqual((failed.found, failed.revision, bought.revision), ([None], 3, 3))

    def test_conditions(self) -> None:
        """Every property of a key can be compared in every way."""
        self.put(k="b", m="b")
        self.put(k="c")
        key = Key("k")
        holds = [
            *(key.value == "c", key.value != b"b", key.value > "b", key.value < "d", key.exists),
            *(key.version == 2, key.create_revision == 2, key.mod_revision == 4, key.mod_revision > 3, key.lease == 0),
            Key("none").is_missing,
        ]
        fails = [key.value == "b", key.is_missing, Key("none").exists, Key("none").value != "x", key.version < 2]
        self.assertEqual([bool(self.run_now(self.kv.txn([each]))) for each in holds], [True] * len(holds))
        self.assertEqual([bool(self.run_now(self.kv.txn([each]))) for each in fails], [False] * len(fails))
        with self.assertRaises(TypeError):
            key.version == "2"  # noqa: B015 - it is never compared

    def test_watch(self) -> None:
        """Changes come one at a time, with the value before them if that was asked for."""
        seen, _ = self.watch(self.kv.watch("k", previous=True))
        everything, _ = self.watch(self.kv.watch())
        self.put(k="1", other="x")
        self.put(k="2")
        self.run_now(self.kv.delete("k"))
        self.assertEqual(seen, [Change(b"k", b"1", 2, None), Change(b"k", b"2", 4, b"1"), Change(b"k", None, 5, b"2")])
        self.assertEqual([change.key for change in everything], [b"k", b"other", b"k", b"k"])

    def test_watch_from_a_revision(self) -> None:
        """Reading and then watching from the next revision misses nothing."""
        self.put(a1="1")
        found = self.run_now(self.kv.get_prefix("a"))
        self.put(a1="2")
        seen, _ = self.watch(self.kv.watch(prefix="a", revision=found.revision + 1))
        self.assertEqual([change.value for change in seen], [b"2"])

    def test_entered_watch_misses_nothing(self) -> None:
        """After ``async with`` has begun, changes are kept until they are read; then the watch ends."""

        async def read() -> list[bytes | None]:
            async with self.kv.watch("k") as changes:
                await self.kv.put("k", "1")
                await self.kv.put("k", "2")
                return [(await anext(iterator)).value for iterator in [aiter(changes)] for _ in range(2)]

        self.assertEqual(self.run_now(read()), [b"1", b"2"])
        self.assertEqual(self.watches(), 0)

    def test_abandoned_steps_lose_no_change(self) -> None:
        """Changes keep their order, whether they arrive alone or together, and whichever steps are abandoned."""
        random, expected, seen = Random(0), [], []
        changes = self.run_now(self.kv.watch(prefix="k").__aenter__())
        for _ in range(30):
            keys = [b"k%d" % number for number in random.sample(range(100), random.randint(1, 5))]
            self.run_now(self.kv.txn(then=[Key(key).put("") for key in keys]))
            expected += keys
            steps = aiter(changes)
            while len(seen) < len(expected):
                if random.random() < 0.3:
                    anext(steps).close()
                    steps = aiter(changes)
                seen.append(self.run_now(anext(steps)).key)
        self.assertEqual(seen, expected)

    def test_leaving_the_loop_ends_the_watch(self) -> None:
        """A watch does not outlive its iteration."""

        async def first() -> bytes | None:
            async for change in self.kv.watch("k"):
                return change.value
            return None

        running = self.begin(first())
        self.assertEqual(self.watches(), 1)
        self.put(k="1")
        self.assertEqual(self.successResultOf(running), b"1")
        self.cluster.pump()
        self.assertEqual(self.watches(), 0)

    def test_compacted_watch(self) -> None:
        """A watch from a compacted revision says where to begin instead."""
        self.put(k="1")
        self.put(k="2")
        self.run_now(self.kv.call(COMPACT, CompactionRequest(revision=3)))
        _, running = self.watch(self.kv.watch("k", revision=1))
        self.assertEqual(self.failureResultOf(running, CompactedError).value.compact_revision, 3)

    def test_watch_that_is_read_in_two_loops(self) -> None:
        """The second loop goes on where the first one has stopped, also between two changes of one transaction."""
        changes = self.kv.watch(prefix="k")

        async def first_key() -> bytes:
            async for change in changes:
                return change.key
            raise AssertionError

        self.run_now(changes.__aenter__())
        self.run_now(self.kv.txn(then=[Key("k1").put(""), Key("k2").put("")]))
        self.assertEqual([self.run_now(first_key()) for _ in range(2)], [b"k1", b"k2"])
        self.run_now(changes.__aexit__())

    def test_lease(self) -> None:
        """A lease lives until its block ends, and its keys with it."""
        done: Deferred[None] = Deferred()

        async def work() -> None:
            async with self.kv.lease(5) as lease:
                await self.kv.put("k", "1", lease)
                await self.kv.txn(then=[Key("l").put("2", lease)])
                await done

        running = self.begin(work())
        self.cluster.advance(30)
        self.assertEqual(len(self.run_now(self.kv.get_prefix(""))), 2)
        done.callback(None)
        self.cluster.pump()
        self.successResultOf(running)
        self.assertEqual(self.run_now(self.kv.get_prefix("")), [])

    def test_lease_that_was_not_granted(self) -> None:
        """A lease must be granted before it is used for keys and locks, which would otherwise never be deleted."""
        lease = self.kv.lease(5)
        self.failureResultOf(self.kv.put("k", "1", lease), ValueError)
        for use in (self.kv.lock, self.kv.election, Key("k").put):
            self.assertRaises(ValueError, use, "name", lease)

    def test_lost_lease(self) -> None:
        """The owner learns that its lease was revoked or has expired."""
        lease = self.kv.lease(5)
        self.successResultOf(lease.when_lost())
        self.run_now(lease.grant())
        lost, impatient = lease.when_lost(), lease.when_lost()
        impatient.cancel()
        impatient.addErrback(lambda failure: None)
        self.run_now(self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease.id)))
        self.assertNoResult(lost)
        self.cluster.advance(2)
        self.successResultOf(lost)
        self.assertFalse(lease.is_alive)
        self.run_now(lease.revoke())

    def test_lease_that_ends_before_we_know(self) -> None:
        """Revoking a lease that the server has forgotten is no error."""
        lease = self.kv.lease(5)
        self.run_now(lease.grant())
        self.run_now(self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease.id)))
        self.run_now(lease.revoke())
        self.assertFalse(lease.is_alive)

    def test_lock_and_election(self) -> None:
        """Locks and elections need a lease, and end with their block."""

        async def work() -> list[bytes]:
            async with self.kv.lease(5) as lease, self.kv.lock("job", lease) as lock:
                written = await self.kv.txn([lock.held], [Key("k").put("1")])
                election = self.kv.election("boss", lease)
                await election.campaign(b"me")
                self.assertTrue(written)
                return [(await self.kv.election("boss").leader()).value, (await anext(election.observe())).value]

        self.assertEqual(self.run_now(work()), [b"me", b"me"])
        self.assertEqual([pair.key for pair in self.run_now(self.kv.get_prefix(""))], [b"k"])

    def watches(self) -> int:
        self.cluster.pump()
        return self.member.hub.watchers
