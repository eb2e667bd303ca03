"""Programs that lead, mirror keys or are registered, and go on after outages."""

from collections.abc import Awaitable, Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.client import Client
from twistedkv.client.concurrency.election import NotElectedError
from twistedkv.client.kv.changes import Change
from twistedkv.client.kv.txn import Key
from twistedkv.errors import EmptyKeyError, KVError, PermissionDeniedError, RPCError
from twistedkv.pb.methods import COMPACT, RANGE, WATCH
from twistedkv.pb.rpc_pb2 import CompactionRequest
from twistedkv.protocols.rpc import Call, ServerMethod

TTL_S = 9
OUTAGE_S = 3 * TTL_S


class OutageCase(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = Client.over(self.channel(1, 2))
        self.other = Client.over(self.channel(3))

    def outage(self, seconds: float = OUTAGE_S) -> None:
        """Both servers of the program are gone for a while; the cluster goes on."""
        for port in (1, 2):
            self.cluster.stop(port)
        self.cluster.advance(seconds)
        self.cluster.down -= {1, 2}
        self.cluster.advance(5)

    def compact_in_an_outage(self, deleted: str = "nothing") -> None:
        for port in (1, 2):
            self.cluster.stop(port)
        self.run_now(self.other.delete_prefix(deleted))
        revisions = [self.run_now(self.other.put("other", "x")) for _ in range(2)]
        self.run_now(self.other.call(COMPACT, CompactionRequest(revision=revisions[-1])))
        self.outage(1)

    def enter(self, task: Any) -> Any:
        entered = self.run_now(task.__aenter__())
        self.addCleanup(self.leave, task)
        return entered

    def leave(self, task: Any) -> None:
        self.run_now(task.__aexit__(None, None, None))


class LeadingTests(OutageCase):
    def until_cancelled(self, log: list[str], name: str) -> Callable[[], Awaitable[None]]:
        async def work() -> None:
            log.append(f"{name} leads")
            try:
                await Deferred()
            except CancelledError:
                log.append(f"{name} stops")
                raise

        return work

    def test_leads_again_after_an_outage(self) -> None:
        """The work is cancelled when the lease may have expired, and begins again when the cluster is back."""
        log: list[str] = []
        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        self.background(self._ignore(leading.run(self.until_cancelled(log, "a"))))
        self.cluster.advance(1)
        self.assertEqual((log, leading.is_leader), (["a leads"], True))
        self.outage()
        self.assertEqual((log, leading.is_leader), (["a leads", "a stops", "a leads"], True))

    def test_short_outage(self) -> None:
        """An outage that is shorter than the lease does not end the leadership."""
        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        self.cluster.advance(1)
        revision = leading.revision
        self.outage(TTL_S / 3)
        self.assertEqual(leading.revision, revision)

    def test_never_two(self) -> None:
        """If the leader is cut off, another one leads only after the first has stopped."""
        log: list[str] = []
        for kv, name in ((self.kv, "a"), (self.other, "b")):
            leading = self.enter(kv.leading("scheduler", name, TTL_S))
            self.background(self._ignore(leading.run(self.until_cancelled(log, name))))
            self.cluster.advance(1)
        self.assertEqual(log, ["a leads"])
        self.outage()
        self.assertEqual(log, ["a leads", "a stops", "b leads"])

    def test_a_suspended_program(self) -> None:
        """A program that was suspended for longer than its lease knows at once that it does not lead any more."""
        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        self.cluster.advance(1)
        self.cluster.reactor.rightNow += TTL_S
        self.assertFalse(leading.is_leader)
        self.assertRaises(NotElectedError, lambda: leading.held)

    def test_work_that_asks_too_late(self) -> None:
        """Work that uses a lost leadership before it is cancelled is started again."""
        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        revisions: list[int] = []
        asking: Deferred[None] = Deferred()

        async def work() -> None:
            revisions.append(leading.revision)
            await asking
            revisions.append(leading.revision)

        running = self.begin(leading.run(work))
        self.cluster.advance(1)
        self.cluster.suspend_clients(TTL_S)
        asking.callback(None)
        self.assertEqual(len(revisions), 1)
        self.assertNoResult(running)
        self.cluster.advance(5)
        self.assertIsNone(self.successResultOf(running))
        self.assertGreater(revisions[1], revisions[0])

    def test_cancelled_while_the_work_stops(self) -> None:
        """run() can be cancelled while the work is cleaning up after a lost leadership."""
        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        calls: list[int] = []

        async def work() -> None:
            calls.append(leading.revision)
            try:
                await Deferred()
            finally:
                await deferLater(self.cluster.reactor, 3)

        running = self.begin(leading.run(work))
        self.cluster.advance(1)
        self.run_now(self.other.delete_prefix("scheduler/"))
        self.cluster.advance(1)
        running.cancel()
        self.assertNoResult(running)
        self.cluster.advance(5)
        self.failureResultOf(running, CancelledError)
        self.assertEqual((len(calls), leading.is_leader), (1, True))

    def slow_to_stop(self, log: list[str]) -> Any:
        """Let one program lead with work that needs 3 s to stop, while another one waits."""

        async def work() -> None:
            try:
                await Deferred()
            finally:
                await deferLater(self.cluster.reactor, 3)
                log.append("a stops")

        first = self.run_now(self.kv.leading("scheduler", "a", TTL_S).__aenter__())
        running = self.background(first.run(work))
        second = self.enter(self.other.leading("scheduler", "b", TTL_S))
        second.when_leader().addCallback(lambda _: log.append("b leads"))
        return first, running

    def test_cancelled_run_waits_for_its_work(self) -> None:
        """After run() was cancelled, the next program leads only when the work has ended."""
        log: list[str] = []
        first, running = self.slow_to_stop(log)
        running.addErrback(lambda _: first.__aexit__()).cancel()
        self.cluster.advance(4)
        self.assertEqual(log, ["a stops", "b leads"])

    def test_the_end_waits_for_the_work(self) -> None:
        """If the block ends while run() is in progress, the next program leads only when the work has ended."""
        log: list[str] = []
        first, _ = self.slow_to_stop(log)
        first.__aexit__()
        self.cluster.advance(4)
        self.assertEqual(log, ["a stops", "b leads"])

    def test_block_that_ends_at_once(self) -> None:
        """A program does not campaign any more after a block that has ended as soon as it led."""

        async def program() -> None:
            async with self.kv.leading("scheduler", "a", TTL_S) as leading:
                await leading.when_leader()

        self.run_now(program())
        self.cluster.advance(3)
        self.assertEqual(self.run_now(self.other.get_prefix("scheduler/")), [])

    def test_compaction(self) -> None:
        """A reconnection after a compaction does not end the leadership, unless the key was deleted meanwhile."""
        leading = self.enter(self.kv.leading("scheduler", "a", 60))
        revision = leading.revision
        self.compact_in_an_outage()
        self.assertEqual(leading.revision, revision)
        self.compact_in_an_outage(deleted="scheduler/")
        self.assertGreater(leading.revision, revision)

    def test_deleted_key(self) -> None:
        """If another client deletes the leader's key, the program campaigns again."""
        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        self.cluster.advance(1)
        revision = leading.revision
        self.run_now(self.other.delete_prefix("scheduler/"))
        self.cluster.advance(1)
        self.assertGreater(leading.revision, revision)

    def test_the_end(self) -> None:
        """When the block ends, the next candidate leads immediately."""
        first = self.kv.leading("scheduler", "a", TTL_S)
        self.run_now(first.__aenter__())
        second = self.enter(self.other.leading("scheduler", "b", TTL_S))
        self.cluster.advance(1)
        self.assertEqual((first.is_leader, second.is_leader), (True, False))
        self.leave(first)
        self.cluster.advance(0.2)
        self.assertEqual((first.is_leader, second.is_leader), (False, True))

    def test_work_that_ends(self) -> None:
        """run() returns the result of the work, or raises its error."""

        async def answer() -> int:
            return 42

        async def fail() -> None:
            raise LookupError

        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        self.assertEqual(self.run_now(leading.run(answer)), 42)
        self.failureResultOf(self.begin(leading.run(fail)), LookupError)
        another = self.kv.leading("another")
        self.failureResultOf(self.begin(leading.run(lambda: another.proclaim("x"))), NotElectedError)

    def test_work_that_needs_a_server(self) -> None:
        """Work whose calls fail in an outage is started again afterwards. Any other error ends run()."""
        leading = self.enter(self.kv.leading("scheduler", "a", TTL_S))
        attempts: list[int] = []

        async def count() -> int:
            attempts.append(leading.revision)
            while not await self.kv.get("stop"):
                await self.kv.put("count", str(len(attempts)))
                await deferLater(self.cluster.reactor, 0.1)
            return len(attempts)

        running = self.begin(leading.run(count))
        self.cluster.advance(1)
        self.outage(TTL_S / 3)
        self.assertNoResult(running)
        self.assertGreater(len(attempts), 1)
        self.run_now(self.other.put("stop", "now"))
        self.cluster.advance(1)
        self.assertEqual(self.successResultOf(running), len(attempts))
        self.failureResultOf(self.begin(leading.run(lambda: self.kv.put("", "no key"))), EmptyKeyError)

    @staticmethod
    async def _ignore(running: Deferred[Any]) -> None:
        try:
            await running
        except RPCError, CancelledError:
            return


class MirrorTests(OutageCase):
    def mirror(self) -> Any:
        self.changes: list[Change] = []
        self.run_now(self.other.put("config/a", "1"))
        return self.enter(self.kv.mirror("config/", self.changes.append))

    def test_follows_changes(self) -> None:
        """A mirror is complete when its block begins. It reports each change with the previous value."""
        config = self.mirror()
        self.assertEqual(dict(config), {b"config/a": b"1"})
        self.run_now(self.other.put("config/a", "2"))
        self.run_now(self.other.put("other", "x"))
        self.run_now(self.other.delete("config/a"))
        self.cluster.advance(0.1)
        self.assertEqual((dict(config), config.get("config/a")), ({}, None))
        self.assertEqual([(each.value, each.previous) for each in self.changes], [(b"2", b"1"), (None, b"2")])

    def test_compacted_during_an_outage(self) -> None:
        """If the missed changes were compacted, all keys are read again, and the differences are reported."""
        config = self.mirror()
        for port in (1, 2):
            self.cluster.stop(port)
        self.run_now(self.other.put("config/b", "2"))
        self.run_now(self.other.delete("config/a"))
        revision = self.run_now(self.other.put("config/c", "3"))
        self.run_now(self.other.call(COMPACT, CompactionRequest(revision=revision)))
        self.outage(1)
        self.assertEqual(dict(config), {b"config/b": b"2", b"config/c": b"3"})
        found = sorted((each.key, each.value) for each in self.changes)
        self.assertEqual(found, [(b"config/a", None), (b"config/b", b"2"), (b"config/c", b"3")])

    def test_transactions(self) -> None:
        """The mapping has all changes of a transaction when the first one is reported, also after a compaction."""
        self.run_now(self.other.txn(then=[Key(f"c/{name}").put("0") for name in "abc"]))
        seen: list[dict[bytes, bytes]] = []
        config = self.enter(self.kv.mirror("c/", lambda _: seen.append(dict(config))))
        self.run_now(self.other.txn(then=[Key("c/a").put("1"), Key("c/b").put("1"), Key("c/c").delete()]))
        self.cluster.advance(0.1)
        self.assertEqual(seen, [{b"c/a": b"1", b"c/b": b"1"}] * 3)
        self.compact_in_an_outage(deleted="c/")
        self.assertEqual(seen[3:], [{}, {}])

    def test_outside_its_block(self) -> None:
        """A mirror keeps its values after its block, and can begin again. It needs a block and an open client."""
        config = self.kv.mirror("config/")
        self.assertRaises(RuntimeError, config.get, "config/a")
        self.run_now(self.other.put("config/a", "0"))
        self.leave(self.run_now(config.__aenter__()))
        self.run_now(self.other.put("config/a", "1"))
        self.assertEqual(dict(config), {b"config/a": b"0"})
        self.assertEqual(self.enter(config)["config/a"], b"1")
        self.run_now(self.kv.close())
        self.assertRaises(RPCError, config.items)

    def test_refused_for_a_while(self) -> None:
        """While the servers refuse a mirror, reading it raises their error. Afterwards it is up to date again."""

        def refuse(call: Call) -> None:
            raise PermissionDeniedError

        config, methods = self.mirror(), dict(self.cluster.methods)
        for method in RANGE, WATCH:
            self.cluster.replace(ServerMethod(method, refuse))
        self.outage(0)
        self.assertRaises(PermissionDeniedError, config.get, "config/a")
        self.cluster.methods = methods
        self.run_now(self.other.put("config/a", "2"))
        self.outage(0)
        self.assertEqual(config["config/a"], b"2")

    def test_async_callback(self) -> None:
        """An async callback gets one change after the other. It does not delay the mapping, and ends with the block."""
        seen: list[bytes | None] = []

        async def slow(change: Change) -> None:
            await deferLater(self.cluster.reactor, 1)
            seen.append(change.value)

        config = self.enter(self.kv.mirror("config/", slow))
        for value in "1234":
            self.run_now(self.other.put("config/a", value))
        self.cluster.advance(2.5)
        self.assertEqual((config["config/a"], seen), (b"4", [b"1", b"2"]))
        self.leave(config)
        self.cluster.advance(5)
        self.assertEqual(seen, [b"1", b"2"])

    def test_a_loop_over_it(self) -> None:
        """The keys of a mirror may change while the program iterates over them."""
        config = self.mirror()
        for number, (key, value) in enumerate(config.items()):
            self.run_now(self.other.delete(key))
            self.run_now(self.other.put(f"config/b{number}", value))
            self.cluster.advance(0.1)
        self.assertEqual(list(config), [b"config/b0"])
        for key in config:
            self.run_now(self.other.put(key + b"b", ""))
            self.cluster.advance(0.1)
        self.assertEqual(list(config.values()), [b"1", b""])

    def test_many_keys(self) -> None:
        """Many keys are read in pages of one revision."""
        for hundred in range(12):
            keys = [Key(f"config/{100 * hundred + number}") for number in range(100)]
            self.run_now(self.other.txn(then=[key.put("x") for key in keys]))
        self.assertEqual(len(self.mirror()), 1201)

    def test_a_callback_that_fails(self) -> None:
        """An exception in the callback is logged, and the mirror continues."""

        def fail(change: Change) -> None:
            raise LookupError

        config = self.enter(self.kv.mirror("config/", fail))
        for value in ("1", "2"):
            self.run_now(self.other.put("config/a", value))
            self.cluster.advance(0.1)
        self.assertEqual(config["config/a"], b"2")
        self.assertEqual(len(self.flushLoggedErrors(LookupError)), 2)


class RegistrationTests(OutageCase):
    def value(self) -> bytes | None:
        found = self.run_now(self.other.get("workers/7"))
        return None if found is None else found.value

    def test_created_again(self) -> None:
        """The key is created again after an outage that was longer than the lease, and after it was deleted."""
        self.enter(self.kv.register("workers/7", "here", TTL_S))
        self.assertEqual(self.value(), b"here")
        for port in (1, 2):
            self.cluster.stop(port)
        self.cluster.advance(OUTAGE_S)
        self.assertIsNone(self.value())
        self.outage(1)
        self.assertEqual(self.value(), b"here")
        self.run_now(self.other.delete("workers/7"))
        self.cluster.advance(1)
        self.assertEqual(self.value(), b"here")

    def test_the_end(self) -> None:
        """The key is deleted at the end of the block."""
        registration = self.kv.register("workers/7", "here", TTL_S)
        self.run_now(registration.__aenter__())
        self.run_now(registration.update("there"))
        self.assertEqual(self.value(), b"there")
        self.leave(registration)
        self.assertIsNone(self.value())

    def test_compaction(self) -> None:
        """A reconnection after a compaction leaves the key as it is, unless it was deleted meanwhile."""
        self.enter(self.kv.register("workers/7", "here", 60))
        before = self.run_now(self.other.get("workers/7"))
        self.compact_in_an_outage()
        self.assertEqual(self.run_now(self.other.get("workers/7")), before)
        self.compact_in_an_outage(deleted="workers/")
        self.assertEqual(self.value(), b"here")

    def test_update_in_an_outage(self) -> None:
        """A value that cannot be set now is written with the next lease."""
        registration = self.enter(self.kv.register("workers/7", "here", TTL_S))
        for port in (1, 2):
            self.cluster.stop(port)
        self.cluster.advance(OUTAGE_S)
        updating = self.begin(registration.update("there"))
        self.outage(6)
        self.failureResultOf(updating, KVError)
        found = self.run_now(self.other.get("workers/7"))
        self.assertEqual((found.value, found.lease > 0), (b"there", True))

    def test_waits_for_the_first_server(self) -> None:
        """The program may be started before the cluster."""
        self.cluster.down |= {1, 2}
        registration = self.kv.register("workers/7", "here", TTL_S)
        entering = self.begin(registration.__aenter__())
        self.addCleanup(self.leave, registration)
        self.cluster.advance(20)
        self.assertNoResult(entering)
        self.cluster.down.clear()
        self.cluster.advance(3)
        self.successResultOf(entering)
        self.assertEqual(self.value(), b"here")
