"""The memory of reads: who gets it, in which order, and who loses it."""

from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.calls import SlowCall
from tests.support.selection import slow
from twistedkv.config.memory import MemoryLimit
from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.errors import Code, StoppedError
from twistedkv.pb.methods import RANGE
from twistedkv.protocols.rpc import CallPeer, ServerMethod
from twistedkv.scheduling.fairness import ConnectionClient
from twistedkv.server.core import readmemory
from twistedkv.server.core.readmemory import (
    CONNECTION_READS,
    POLL_S,
    READ_RATE_POLLS,
    HeldSizes,
    ReadMemory,
    ReadReservation,
)

MIB = 1 << 20
METHOD = ServerMethod(RANGE, lambda call: None)


def connection() -> CallPeer:
    """All of these are equal, like those of a Unix socket."""
    return CallPeer("", 0, None, False)


def connection_of(client: str) -> CallPeer:
    return connection()._replace(sender=ConnectionClient(client))


def runs(reservation: ReadReservation) -> bool:
    return reservation.turn is None


class ReadMemoryTests(SynchronousTestCase):
    """With the real limits: 256 MiB for large reads, and 32 MiB for those of a connection."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.memory = ReadMemory(self.clock, MemoryAccount())
        self.pool = self.memory.large

    def reserve(self, size_bytes: int, peer: CallPeer | None = None) -> ReadReservation:
        call = SlowCall(METHOD)
        call.peer = peer or connection()
        return self.memory.reserve(call, size_bytes)

    def respond(self, reservation: ReadReservation) -> ReadReservation:
        """End a read with a response of the size that it has reserved, which the client has not read yet."""
        self.assertTrue(runs(reservation))
        reservation.call.unread_bytes = reservation.wanted_bytes
        reservation.pool.release(reservation)
        return reservation

    def poll(self, times: int = 1) -> None:
        self.clock.pump([POLL_S * 1.001] * times)

    def test_the_limit_is_for_all_connections(self) -> None:
        """Reads begin in their order when others end. Small reads do not wait for them."""
        reads = [self.reserve(100 * MIB) for _ in range(4)] + [self.reserve(2 * MIB)]
        self.assertEqual(list(map(runs, reads)), [True, True, True, False, False])
        self.assertTrue(runs(self.reserve(1_000)))
        self.pool.release(reads[0])
        self.assertTrue(all(map(runs, reads)))

    def test_reads_larger_than_the_limit_run_one_at_a_time(self) -> None:
        """Reads that are larger than the limit run one at a time, beside the other reads."""
        first, other, second = self.reserve(1_000 * MIB), self.reserve(100 * MIB), self.reserve(1_000 * MIB)
        self.assertEqual([runs(first), runs(other), runs(second)], [True, True, False])
        self.pool.release(first)
        self.assertTrue(runs(second))

    def test_memory_limit(self) -> None:
        """Under a memory limit, fewer reads run at a time, and one that cannot fit is refused."""
        self.memory = ReadMemory(self.clock, MemoryAccount(MemoryLimit(256 * MIB)))
        self.assertEqual(
            self.assertRaises(readmemory.ResponseTooLargeError, self.memory.check, 200 * MIB).code,
            Code.RESOURCE_EXHAUSTED,
        )
        self.assertEqual([runs(self.reserve(20 * MIB)) for _ in range(3)], [True, True, False])

    def limit_memory(self) -> MemoryAccount:
        account = MemoryAccount(MemoryLimit(256 * MIB))
        self.memory = ReadMemory(self.clock, account)
        self.pool = self.memory.large
        return account

    def test_the_account_has_all_phases(self) -> None:
        account, peer = self.limit_memory(), connection()
        unread = self.respond(self.reserve(20 * MIB, peer))
        waiting, running = self.reserve(20 * MIB, peer), self.reserve(1_000)
        self.assertEqual(account.used_bytes(Part.RESPONSES), 20 * MIB + 1_000 + 3 * waiting.request_bytes)
        for each in (waiting, running):
            each.pool.release(each)
        unread.call.unread_bytes = 0
        self.poll()
        self.assertEqual(account.used_bytes(), 0)
        self.reserve(1_000)
        self.memory.stop()
        self.assertEqual(account.used_bytes(), 0)

    def test_fewer_reads_run_when_keys_take_the_memory(self) -> None:
        account = self.limit_memory()
        for key_bytes, count in ((0, 7), (90 * MIB, 4)):
            account.add(Part.KEYS, lambda size=key_bytes: size)
            reads = [self.reserve(5 * MIB) for _ in range(10)]
            self.assertEqual(sum(map(runs, reads)), count)
            for each in reversed(reads):
                self.pool.release(each)

    def test_a_connection_leaves_others_room_under_a_memory_limit(self) -> None:
        """That holds for its responses, and for its waiting reads, of which it loses only a few at a time."""
        account, peer, refused = self.limit_memory(), connection(), []

        def read() -> None:
            reservation = self.reserve(500_000, peer)
            self.respond(reservation) if runs(reservation) else reservation.turn.addErrback(refused.append)

        for _ in range(10_000):
            read()
        self.assertApproximates(self.memory.small.waiting_bytes, readmemory.WAITING_BYTES // 8, 2_000)
        self.assertTrue(runs(self.reserve(500_000)))
        account.add(Part.KEYS, lambda: 96 * MIB)
        refused.clear()
        read()
        self.assertEqual(len(refused), 2)

    def test_many_connections_give_a_client_no_more_turns(self) -> None:
        noisy = [self.reserve(100 * MIB, connection_of("noisy")) for _ in range(20)]
        quiet = self.reserve(100 * MIB, connection_of("quiet"))
        self.assertFalse(runs(quiet))
        for each in noisy[:2]:
            self.pool.release(each)
        self.assertEqual([runs(quiet), runs(noisy[4])], [True, False])

    def test_a_few_reads_of_a_connection_at_a_time(self) -> None:
        peer = connection()
        reads = [self.reserve(1, peer) for _ in range(20)]
        self.assertEqual(sum(map(runs, reads)), CONNECTION_READS)

    def test_a_stalled_client_delays_only_itself(self) -> None:
        """A stalled client keeps its responses while nobody needs their memory, and continues once it reads them."""
        peer = connection_of("ann")
        unread = [self.respond(self.reserve(15 * MIB, peer)) for _ in range(3)]
        waiting = self.reserve(15 * MIB, peer)
        self.poll(3 * READ_RATE_POLLS)
        self.assertEqual(
            [runs(waiting), runs(self.reserve(150 * MIB)), runs(self.reserve(1, peer))], [False, True, True]
        )
        self.assertTrue(all(each.call.unread_bytes for each in unread))
        unread[0].call.unread_bytes = 0
        peer.sender.notify()
        self.poll()
        self.assertTrue(runs(waiting))

    def test_a_stalled_client_is_not_polled(self) -> None:
        """It still loses its responses as soon as their memory is needed."""
        unread = [self.respond(self.reserve(200 * MIB)) for _ in range(2)]
        self.poll(READ_RATE_POLLS)
        self.assertEqual(self.clock.getDelayedCalls(), [])
        waiting = self.reserve(200 * MIB)
        self.poll()
        self.assertEqual([runs(waiting), *(bool(each.call.unread_bytes) for each in unread)], [True, False, True])

    def test_many_responses_are_measured_in_several_polls(self) -> None:
        self.patch(readmemory, "POLLED_RESPONSES", 3)
        peer = connection_of("ann")
        unread = [self.respond(self.reserve(2 * MIB, peer)) for _ in range(9)]
        self.poll(READ_RATE_POLLS)
        for each in unread:
            each.call.unread_bytes = 0
        peer.sender.notify()
        for left in (6, 3, 0):
            self.poll()
            self.assertEqual(len(self.pool._held.sizes), left)
        self.assertEqual((self.clock.getDelayedCalls(), peer.sender.listeners), ([], {}))

    def test_many_connections_are_measured_in_several_polls(self) -> None:
        self.patch(readmemory, "POLLED_RESPONSES", 3)
        for each in [self.respond(self.reserve(2 * MIB)) for _ in range(9)]:
            each.call.unread_bytes = 0
        for left in (6, 3, 0):
            self.poll()
            self.assertEqual(len(self.pool._held.sizes), left)

    def test_any_of_many_responses_is_measured_after_activity(self) -> None:
        self.patch(readmemory, "POLLED_RESPONSES", 3)
        peer = connection_of("ann")
        unread = [self.respond(self.reserve(10_000, peer)) for _ in range(100)]
        self.poll(READ_RATE_POLLS)
        for count, each in enumerate(unread[::40], 1):
            each.call.unread_bytes = 0
            peer.sender.notify()
            self.poll(40)
            self.assertEqual((len(self.memory.tiny._held.sizes), self.clock.getDelayedCalls()), (100 - count, []))

    def test_many_responses_are_discarded_in_several_polls(self) -> None:
        self.patch(readmemory, "POLLED_RESPONSES", 3)
        unread = [self.respond(self.reserve(25 * MIB)) for _ in range(10)]
        self.poll(READ_RATE_POLLS + 4)
        waiting = [self.reserve(200 * MIB) for _ in range(2)]
        for left in (7, 4, 2):
            self.poll()
            self.assertEqual(sum(bool(each.call.unread_bytes) for each in unread), left)
        self.assertTrue(all(map(runs, waiting)))

    def test_clients_that_are_too_slow_make_room(self) -> None:
        """Only as many lose their responses as necessary, and never one that reads fast enough."""
        steady, trickling, stalled, little = (
            self.respond(self.reserve(each * MIB)).call for each in (120, 110, 100, 20)
        )
        waiting = self.reserve(300 * MIB)
        for _ in range(READ_RATE_POLLS):
            self.assertFalse(runs(waiting))
            steady.unread_bytes -= 50_000
            trickling.unread_bytes -= 1
            self.poll()
        self.assertTrue(runs(waiting))
        self.assertEqual([bool(each.unread_bytes) for each in (steady, trickling, stalled, little)], [1, 0, 1, 1])

    def test_a_client_is_not_blamed_for_the_transport(self) -> None:
        """A response that is still being converted to JSON is not discarded."""
        self.patch(SlowCall, "waits_for_client", False)
        unread = [self.respond(self.reserve(200 * MIB)) for _ in range(2)]
        waiting = self.reserve(200 * MIB)
        self.poll(3 * READ_RATE_POLLS)
        self.assertEqual([runs(waiting), *(bool(each.call.unread_bytes) for each in unread)], [False, True, True])

    def test_too_many_waiting_reads(self) -> None:
        """The connection with the most of them loses its newest."""
        peer = connection()
        reads = [self.reserve(200 * MIB, peer) for _ in range(4)]
        self.reserve(200 * MIB)
        self.patch(readmemory, "WAITING_BYTES", self.pool.waiting_bytes)
        other = self.reserve(200 * MIB)
        self.assertEqual(self.failureResultOf(reads[-1].turn).value.code, Code.RESOURCE_EXHAUSTED)
        self.assertNoResult(other.turn)

    def test_dropped_calls_are_not_begun(self) -> None:
        """A read that is not cancelled with its connection, because it belongs to a change, begins afterwards."""
        peer = connection_of("ann")
        running, waiting = (self.reserve(100 * MIB, peer) for _ in range(2))
        peer.sender.dropped_calls = 1
        self.pool.release(running)
        self.assertEqual([runs(waiting), runs(self.reserve(1, peer)), runs(self.reserve(2 * MIB))], [0, 0, 1])
        peer.sender.dropped_calls = 0
        peer.sender.notify()
        self.poll()
        self.assertTrue(runs(waiting))

    def test_the_largest_item_never_counts(self) -> None:
        random, held = Random(1), HeldSizes()
        for _ in range(2_000):
            item, size = random.randrange(8), random.randrange(1, 50)
            after = {**held.sizes, item: size}.values()
            is_largest = held.sizes.get(item, 0) == max(held.sizes.values(), default=0)
            self.assertEqual(held.has_room(item, size, 60), is_largest or sum(after) - max(after) <= 60)
            held.set(item, size) if random.random() < 0.5 else held.discard(item)

    def test_a_stop(self) -> None:
        peer = connection()
        self.respond(self.reserve(100 * MIB, peer))
        waiting = self.reserve(100 * MIB, peer)
        self.memory.stop()
        self.failureResultOf(waiting.turn, StoppedError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    @slow
    def test_random_reads(self) -> None:
        """While reads come, grow and are cancelled, the limit holds. All end, and nothing is left."""
        for seed in range(20):
            random, peers = Random(seed), [connection_of("") for _ in range(8)]
            reads: list[ReadReservation] = []
            calls: list[SlowCall] = []
            for step in range(5_000):
                if step < 100:
                    reads.append(self.reserve(random.choice([2, 2, 30, 100, 400]) * MIB, random.choice(peers)))
                    calls.append(reads[-1].call)
                if not reads:
                    break
                read, chance = random.choice(reads), random.random()
                if chance < 0.05:
                    self.pool.release(read)
                    reads.remove(read)
                elif runs(read) and chance < 0.3:
                    self.pool.grow(read, read.wanted_bytes + 50 * MIB)
                elif runs(read):
                    reads.remove(self.respond(read))
                reader = random.choice(calls)
                reader.unread_bytes = 0
                reader.peer.sender.notify()
                self.poll()
                self.assertLessEqual(self.pool.held_bytes, self.pool.limit_bytes)
            for call in calls:
                call.unread_bytes = 0
                call.peer.sender.notify()
            self.poll()
            self.assertEqual((reads, self.pool.waiting_bytes, self.pool._connections), ([], 0, {}))
            self.assertEqual(self.clock.getDelayedCalls(), [])
