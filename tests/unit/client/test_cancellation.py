"""A caller that is cancelled leaves no key, lease or watch behind."""

import asyncio
import contextlib
from functools import partial
from itertools import count, product

from twisted.internet.defer import CancelledError, Deferred

from tests.support.clientside.blocks import BLOCKS, TTL_S
from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.selection import slow
from twistedkv.client import Client, KVError
from twistedkv.pb.methods import LEASE_LEASES, TXN
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.scheduling.cleanup import FINISH_TIMEOUT_S


async def use(block):
    async with block:
        pass


async def then(acquiring, release):
    await acquiring
    await release()


# These acquire something without a block.
CALLS = {
    "grant": lambda kv, lease: then((own := kv.lease(TTL_S)).grant(), own.revoke),
    "acquire": lambda kv, lease: then((lock := kv.lock("job", ttl_s=TTL_S)).acquire(), lock.release),
    "acquire with a lease": lambda kv, lease: then((lock := kv.lock("job", lease)).acquire(), lock.release),
    "try": lambda kv, lease: then((lock := kv.lock("job", ttl_s=TTL_S)).acquire(False), lock.release),
    "try with a lease": lambda kv, lease: then((lock := kv.lock("job", lease)).acquire(blocking=False), lock.release),
    "acquire with a timeout": lambda kv, lease: then((lock := kv.lock("job", lease)).acquire(60), lock.release),
    "campaign": lambda kv, lease: then((election := kv.election("boss", lease)).campaign("me"), election.resign),
}
JOBS = CALLS | {name: lambda kv, lease, make=make: use(make(kv, lease)) for name, make in BLOCKS.items()}


class CancellationTests(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.kv = Client.over(self.channel())
        self.lease = self.kv.lease(TTL_S)
        self.run_now(self.lease.grant())

    def tearDown(self):
        self.run_now(self.lease.revoke())
        super().tearDown()

    def held(self):
        """Return the keys, the number of leases besides that of the test, and the number of watches."""
        self.cluster.pump()
        keys = [pair.key for pair in self.run_now(self.kv.get_prefix(""))]
        leases = self.run_now(self.kv.call(LEASE_LEASES, LeaseLeasesRequest())).leases
        return keys, len(leases) - 1, self.member.member.requests.hub.watchers

    def assert_nothing_is_held(self, what=None):
        self.assertEqual(self.held(), ([], 0, 0), what)

    async def cancel_task_at(self, step, job):
        """Let the network and the task take turns, and cancel it at a step. Return whether it was still running."""

        async def run():
            await job(self.kv, self.lease)

        task = asyncio.create_task(run())
        for number in range(step):
            await asyncio.sleep(0) if number % 2 == 0 else self.cluster.step()
        was_running = task.cancel()
        while not task.done() or len(asyncio.all_tasks()) > 1:
            await asyncio.sleep(0)
        self.assertEqual(task.cancelled(), was_running)
        return was_running

    @slow
    def test_asyncio_task_is_cancelled_at_every_step(self):
        """An asyncio task holds nothing after a cancellation at any step.

        That includes the step between the arrival of the result and the task's next turn.
        """

        async def cancel_all():
            for name, job in JOBS.items():
                for step in count():
                    was_running = await self.cancel_task_at(step, job)
                    self.assert_nothing_is_held((name, step))
                    if not was_running:
                        break

        asyncio.run(cancel_all())

    def test_twisted_coroutine_is_cancelled_at_every_step(self):
        """The caller gets its error immediately, and does not wait for the server."""
        for name, job in JOBS.items():
            for step in count():
                running = Deferred.fromCoroutine(job(self.kv, self.lease))
                for _ in range(step):
                    self.cluster.step()
                if running.called:
                    self.successResultOf(running)
                    break
                running.cancel()
                self.failureResultOf(running, CancelledError)
                self.assert_nothing_is_held((name, step))

    @slow
    def test_closing_waits_for_the_release(self):
        """A program that ends right after the cancellation leaves nothing behind either."""
        for name, job in JOBS.items():
            for step in count():
                kv = Client.over(self.channel())
                self.run_now(kv.get("a"))  # It connects.
                running = Deferred.fromCoroutine(job(kv, self.lease))
                for _ in range(step):
                    self.cluster.step()
                was_done = running.called
                running.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
                self.run_now(kv.close())
                self.assert_nothing_is_held((name, step))
                if was_done:
                    break

    def test_closing_does_not_wait_long_for_a_silent_server(self):
        self.cluster.replace(ServerMethod(TXN, lambda call: None))
        kv = Client.over(self.channel())
        releasing, closing = self.begin(kv.lock("job", self.lease).release()), self.begin(kv.close())
        self.cluster.advance(FINISH_TIMEOUT_S)
        self.successResultOf(closing)
        self.failureResultOf(releasing, KVError)

    def test_cancelled_waiter_leaves_the_holder_alone(self):
        """Tasks that share a lock take turns."""
        lock = self.kv.lock("job", ttl_s=TTL_S)
        self.run_now(lock.__aenter__())
        waiting = self.begin(use(lock))
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.assertTrue(self.run_now(self.kv.txn([lock.held])))
        self.run_now(lock.__aexit__())

    def test_failing_try_is_cancelled_at_every_step(self):
        """The holder keeps the lock, even if the task shares its object or lease, and releases in ``finally``."""

        async def try_lock(lock, argument, *_):
            try:
                with contextlib.suppress(TimeoutError):
                    self.assertFalse(await asyncio.create_task(lock.acquire(argument)))
            finally:
                lock.release().addErrback(lambda failure: failure.trap(RuntimeError))

        async def cancel_all(holder):
            before = self.held()
            for lock, argument in product((holder, self.kv.lock("job"), self.kv.lock("job", self.lease)), (False, 0)):
                for step in count():
                    was_running = await self.cancel_task_at(step, partial(try_lock, lock, argument))
                    self.assertEqual((self.held(), holder.is_held), (before, True), step)
                    if not was_running:
                        break

        for holder in self.kv.lock("job"), self.kv.lock("job", self.lease):
            self.run_now(holder.acquire())
            asyncio.run(cancel_all(holder))
            self.run_now(holder.release())

    def test_holder_that_enters_again_is_cancelled_at_every_step(self):
        """It keeps the lock until the end of the outer block."""
        lock = self.kv.lock("job", self.lease)
        for step in count():
            self.run_now(lock.__aenter__())
            entering = lock.__aenter__()
            for _ in range(step):
                self.cluster.step()
            was_done = entering.called
            entering.close()
            self.assertTrue(self.run_now(self.kv.txn([lock.held])))
            self.run_now(lock.__aexit__())
            self.assert_nothing_is_held(step)
            if was_done:
                break

    def test_block_is_entered_again_while_it_is_still_ending(self):
        """The late release does not remove what the next block has acquired."""
        for name in "lock", "lock with a lease", "leading", "registered key":
            block = BLOCKS[name](self.kv, self.lease)
            self.run_now(block.__aenter__())
            block.__aexit__().addErrback(lambda failure: failure.trap(CancelledError)).cancel()
            self.run_now(block.__aenter__())
            self.assertEqual(len(self.held()[0]), 1, name)
            self.run_now(block.__aexit__())
            self.assert_nothing_is_held(name)

    def test_deletion_does_not_overtake_the_cancelled_request(self):
        """A server may apply concurrent requests in any order."""
        real, delayed = self.cluster.methods[TXN.path], []

        def delay_the_first(call):
            real.handler(call) if delayed else delayed.append(call)

        self.cluster.replace(ServerMethod(TXN, delay_the_first))
        acquiring = self.begin(Client.over(self.channel()).lock("job", self.lease).acquire())
        acquiring.cancel()
        self.failureResultOf(acquiring, CancelledError)
        self.cluster.pump()
        real.handler(delayed[0])
        self.assert_nothing_is_held()

    def fail_to_release(self):
        lock = self.kv.lock("job", self.lease)
        self.run_now(lock.acquire())
        self.cluster.stop(1)
        releasing = self.begin(lock.release())
        self.cluster.advance(10)
        self.failureResultOf(releasing, KVError)
        self.cluster.down.clear()

    def test_release_goes_on_after_an_outage(self):
        """A failed release is repeated after an outage, or a lease that outlasts it would hold the lock for ever."""
        self.fail_to_release()
        self.cluster.advance(5)
        self.assert_nothing_is_held()

    def test_block_that_fails_during_an_outage_keeps_its_error_and_is_released_later(self):
        async def fail_in(block, waiting):
            async with block:
                await waiting

        for name, make in BLOCKS.items():
            running = self.begin(fail_in(make(self.kv, self.lease), waiting := Deferred()))
            self.cluster.stop(1)
            waiting.errback(ZeroDivisionError())
            self.cluster.advance(10)
            self.failureResultOf(running, ZeroDivisionError)
            self.cluster.down.clear()
            self.cluster.advance(5)
            self.assert_nothing_is_held(name)

    def test_repeated_release_spares_the_next_acquisition(self):
        self.fail_to_release()
        lock = self.kv.lock("job", self.lease)
        acquiring = self.begin(lock.acquire())
        self.cluster.advance(10)
        self.successResultOf(acquiring)
        self.assertTrue(self.run_now(self.kv.txn([lock.held])))

    def test_cancelled_put_revokes_its_unused_lease(self):
        putting = self.kv.put("a", "1", ttl_s=TTL_S)
        putting.cancel()
        self.failureResultOf(putting, CancelledError)
        self.assert_nothing_is_held()
