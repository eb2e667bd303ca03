"""The results of ``acquire``, and locks whose object or lease is shared."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context
from datetime import timedelta
from math import inf
from multiprocessing.pool import ThreadPool
from threading import Thread
from types import SimpleNamespace

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Client, LockLostError
from twistedkv.errors import LeaseNotFoundError
from twistedkv.pb.methods import LEASE_LEASES, LEASE_REVOKE
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest, LeaseRevokeRequest


class LockCase(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.kv = Client.over(self.channel())
        self.lease = self.kv.lease(30)
        self.run_now(self.lease.grant())

    def tearDown(self):
        self.run_now(self.kv.close())
        self.cluster.advance(20)  # The leases end at their next renewal.
        super().tearDown()

    def both_kinds(self, **options):
        return self.kv.lock("job", **options), self.kv.lock("job", self.lease, **options)

    def acquired(self, lock):
        self.assertIs(self.run_now(lock.acquire()), True)
        return lock

    def holds(self, lock):
        return bool(self.run_now(self.kv.txn([lock.held])))

    def in_task(self, call):
        """Make a call in an asyncio task, which then ends."""

        async def task():
            return self.run_now(call())

        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            return runner.run(task())

    def keys(self):
        return [pair.key for pair in self.run_now(self.kv.get_prefix(""))]


class AcquireTests(LockCase):
    def test_free_lock(self):
        for lock in self.both_kinds():
            for argument in None, True, False, 0, -1, 5, inf, timedelta(0):
                self.assertIs(self.run_now(lock.acquire(argument)), True)
                self.assertTrue(self.holds(lock))
                self.run_now(lock.release())

    def test_try_writes_no_key_and_leaves_no_lease(self):
        holder = self.acquired(self.kv.lock("job"))
        for lock in self.both_kinds(timeout_s=60):
            self.assertIs(self.run_now(lock.acquire(False)), False)
            self.assertIs(self.run_now(lock.acquire(blocking=False)), False)
            self.failureResultOf(self.begin(lock.acquire(0)), TimeoutError)
        for lock in self.both_kinds(timeout_s=0):
            self.failureResultOf(self.begin(lock.__aenter__()), TimeoutError)
        found = self.run_now(self.kv.call(LEASE_LEASES, LeaseLeasesRequest()))
        self.assertEqual((len(found.leases), found.header.revision), (2, holder.revision))

    def test_try_removes_the_key_of_an_earlier_attempt(self):
        holder, lock = self.acquired(self.kv.lock("job")), self.kv.lock("job", self.lease)
        self.run_now(self.kv.put(lock.key, "", self.lease))
        self.assertFalse(self.run_now(lock.acquire(False)))
        self.assertEqual(self.keys(), [holder.key])

    def test_true_is_no_timeout_but_one_is(self):
        holder, patient = self.acquired(self.kv.lock("job")), self.kv.lock("job")
        waiting, timed = self.begin(patient.acquire(True)), self.begin(self.kv.lock("job").acquire(1))
        self.cluster.advance(5)
        self.failureResultOf(timed, TimeoutError)
        self.assertFalse(self.holds(patient))
        self.run_now(holder.release())
        self.assertIs(self.successResultOf(waiting), True)

    def test_forgotten_await(self):
        self.assertRaises(TypeError, bool, trying := self.kv.lock("job").acquire(False))
        self.run_now(trying)

    def test_second_acquire_waits(self):
        for lock in self.both_kinds():
            for begin, end in (lock.acquire, lock.release), (lock.__aenter__, lock.__aexit__):
                revision, waiting = self.acquired(lock).revision, self.begin(begin())
                self.assertNoResult(waiting)
                self.run_now(lock.release())
                self.successResultOf(waiting)
                self.assertGreater(lock.revision, revision)
                self.run_now(end())
                self.assertEqual(self.keys(), [])

    def test_lease_that_may_have_expired_during_the_wait(self):
        """The key still exists, but the next client may get the lock at any moment."""
        lease = SimpleNamespace(id=self.lease.id, is_alive=True)
        holder, waiting = self.acquired(self.kv.lock("job")), self.begin(self.kv.lock("job", lease).acquire())
        lease.is_alive = False
        self.run_now(holder.release())
        self.failureResultOf(waiting, LockLostError)
        self.assertEqual(self.keys(), [])

    def test_try_with_a_timeout(self):
        self.assertRaises(ValueError, self.kv.lock("job").acquire, 5, blocking=False)

    def test_holder_acquires_a_lost_lock_anew(self):
        lock = self.acquired(self.kv.lock("job"))
        self.run_now(self.kv.call(LEASE_REVOKE, LeaseRevokeRequest(ID=self.run_now(self.kv.get(lock.key)).lease)))
        self.cluster.advance(5)
        self.assertTrue(self.run_now(lock.acquire(False)) and self.holds(lock))


class SharedObjectTests(LockCase):
    """A copy of the context stands for a task that the test has started."""

    def test_failed_task_cannot_release(self):
        for lock in self.both_kinds():
            self.acquired(lock)
            task = copy_context()
            self.assertFalse(self.run_now(task.run(lock.acquire, False)))
            self.failureResultOf(self.begin(task.run(lock.release)), RuntimeError)
            self.assertTrue(self.holds(lock))
            self.run_now(copy_context().run(lock.release))
            self.assertEqual(self.keys(), [])

    def test_failed_thread_cannot_release(self):
        lock, results = self.acquired(self.kv.lock("job")), []
        thread = Thread(name="worker", target=lambda: results.extend([lock.acquire(False), lock.release()]))
        thread.start()
        thread.join()
        self.failureResultOf(results[1], RuntimeError)
        self.assertTrue(self.holds(lock))

    def test_failed_task_cannot_release_the_next_in_the_queue(self):
        lock, task = self.acquired(self.kv.lock("job")), Context()
        self.begin(Context().run(lock.acquire))
        self.run_now(task.run(lock.acquire, False))
        self.run_now(lock.release())
        self.failureResultOf(task.run(lock.release), RuntimeError)
        self.assertTrue(self.holds(lock))

    def test_release_after_a_retry_in_another_context(self):
        for lock in self.both_kinds():
            for run in self.in_task, lambda call: self.run_now(Context().run(call)):
                holder = self.acquired(self.kv.lock("job"))
                self.assertFalse(self.run_now(lock.acquire(False)))
                self.run_now(holder.release())
                run(lock.acquire)
                self.run_now(lock.release())
                self.assertEqual(self.keys(), [])

    def test_lock_of_a_task_that_has_ended(self):
        lock = self.kv.lock("job")
        self.in_task(lock.acquire)
        self.assertFalse(self.run_now(lock.acquire(False)))
        self.failureResultOf(lock.release(), RuntimeError)
        self.run_now(Context().run(lock.release))
        self.assertEqual(self.keys(), [])

    def test_failed_job_of_a_pool_cannot_release(self):
        executor, pool = self.enterContext(ThreadPoolExecutor(1)), self.enterContext(ThreadPool(1))
        lock = self.acquired(self.kv.lock("job"))
        for job in pool.apply, lambda call: executor.submit(call).result():
            self.assertFalse(self.run_now(job(lambda: lock.acquire(False))))
            for _ in range(2):
                self.failureResultOf(job(lock.release), RuntimeError)
            self.assertTrue(self.holds(lock))

    def test_block_cannot_release_after_its_failed_try(self):
        """This is what a function with ``release`` in ``finally`` does, if the block calls it."""
        for lock in self.both_kinds():
            self.run_now(lock.__aenter__())
            self.assertFalse(self.run_now(lock.acquire(False)))
            self.failureResultOf(lock.release(), RuntimeError)
            self.run_now(lock.__aexit__())
            self.assertEqual(self.keys(), [])

    def test_loser_releases_in_another_context_during_a_block(self):
        lock = self.run_now(self.kv.lock("job").__aenter__())
        self.run_now(copy_context().run(lock.acquire, False))
        self.failureResultOf(copy_context().run(lock.release), RuntimeError)

    def test_holder_releases_after_its_own_failed_try(self):
        for lock in self.both_kinds():
            self.assertFalse(self.run_now(self.acquired(lock).acquire(False)))
            self.run_now(lock.release())
            self.assertEqual(self.keys(), [])

    def test_release_leaves_a_waiting_task_in_the_queue(self):
        for lock in self.both_kinds():
            holder = self.acquired(self.kv.lock("job"))
            waiting = self.begin(copy_context().run(lock.acquire))
            self.run_now(lock.release())
            self.run_now(holder.release())
            self.assertTrue(self.successResultOf(waiting) and self.holds(lock))
            self.run_now(lock.release())


class BlockTests(LockCase):
    """A new context stands for an unrelated thread or task."""

    def test_next_holder_keeps_the_lock(self):
        for lock in self.both_kinds():
            for begin, end in (lock.__aenter__, lock.__aexit__), (lock.acquire, lock.release):
                for new_context in Context, copy_context:
                    self.run_now(lock.__aenter__())
                    self.begin((other := new_context()).run(begin))
                    self.run_now(lock.release())
                    self.run_now(lock.__aexit__())
                    self.assertTrue(self.holds(lock))
                    self.run_now(other.run(end))
                    self.assertEqual(self.keys(), [])

    def test_only_tasks_of_the_block_can_release(self):
        for lock in self.both_kinds():
            earlier = copy_context()
            self.run_now(lock.__aenter__())
            self.run_now(Context().run(lock.acquire, False))
            self.failureResultOf(earlier.run(lock.release), RuntimeError)
            self.assertTrue(self.holds(lock))
            self.in_task(lock.release)
            self.assertEqual(self.keys(), [])

    def test_block_releases_what_it_has_acquired_again(self):
        for lock in self.both_kinds():
            for call in lock.__aenter__, lock.release, lock.acquire, lock.__aexit__:
                self.run_now(call())
            self.assertEqual(self.keys(), [])

    def test_block_leaves_the_lock_to_a_task_that_it_has_started(self):
        for lock in self.both_kinds():
            self.run_now(lock.__aenter__())
            self.run_now(lock.release())
            self.run_now(copy_context().run(lock.acquire))
            self.run_now(lock.__aexit__())
            self.assertTrue(self.holds(lock))
            self.run_now(lock.release())

    def test_inner_entry_does_not_release(self):
        outer = self.run_now(self.kv.lock("job", self.lease).__aenter__())
        for lock in outer, self.kv.lock("job", self.lease):
            for enter, leave in (lock.acquire, lock.release), (lock.__aenter__, lock.__aexit__):
                self.run_now(enter())
                self.assertEqual((self.holds(lock), lock.revision), (True, outer.revision))
                self.run_now(leave())
                self.assertTrue(self.holds(outer))
        self.run_now(lock.acquire())
        self.run_now(outer.__aexit__())
        self.assertEqual((self.keys(), lock.is_held, lock.revision), ([], False, 0))

    def test_task_of_the_block_waits(self):
        for lock in self.both_kinds():
            self.run_now(lock.__aenter__())
            waiting = self.begin(copy_context().run(lock.acquire))
            self.assertNoResult(waiting)
            self.run_now(lock.__aexit__())
            self.successResultOf(waiting)
            self.run_now(lock.release())

    def test_blocks_end_in_other_contexts(self):
        """Frameworks run the two halves of a generator as different jobs."""
        for lock in self.both_kinds():
            self.run_now((first := Context()).run(lock.__aenter__))
            self.run_now(first.run(lock.release))
            self.run_now(Context().run(lock.__aenter__))
            for is_held in True, False:
                self.run_now(Context().run(lock.__aexit__))
                self.assertEqual(self.holds(lock), is_held)

    def test_block_that_a_finished_task_has_entered(self):
        self.run_now(self.in_task(self.kv.lock("job").__aenter__).__aexit__())
        self.assertEqual(self.keys(), [])

    def test_exit_without_entry(self):
        """This is what ``ExitStack.push`` does."""
        for lock in self.both_kinds():
            self.run_now(self.acquired(lock).__aexit__())
            self.assertEqual(self.keys(), [])

    def test_blocks_of_two_objects_end_in_any_order(self):
        for step in 1, -1:
            locks = [self.run_now(self.kv.lock("job", self.lease).__aenter__()) for _ in range(2)]
            for lock in locks[::step]:
                self.assertTrue(self.holds(lock))
                self.run_now(lock.__aexit__())
            self.assertEqual(self.keys(), [])


class SharedLeaseTests(LockCase):
    def setUp(self):
        super().setUp()
        self.holder, self.other = self.acquired(self.kv.lock("job", self.lease)), self.kv.lock("job", self.lease)

    def test_one_after_the_other(self):
        revision, waiting = self.holder.revision, self.begin(Context().run(self.other.acquire))
        self.assertNoResult(waiting)
        self.run_now(self.holder.release())
        self.run_now(self.holder.release())
        self.successResultOf(waiting)
        self.assertEqual(self.keys(), [b"job/%x" % self.lease.id])
        self.assertGreater(self.other.revision, revision)
        self.run_now(self.other.release())
        self.assertEqual(self.kv.channel.local_locks._groups, {})

    def test_other_name_is_free(self):
        self.acquired(self.kv.lock("other", self.lease))

    def test_loser_does_not_delete_the_key(self):
        waiting = self.begin(Context().run(self.other.acquire, 1))
        self.cluster.advance(2)
        self.failureResultOf(waiting, TimeoutError)
        self.run_now(self.other.release())
        self.assertEqual((self.holds(self.holder), self.holds(self.other)), (True, False))

    def test_end_of_the_lease_ends_the_wait(self):
        waiting = self.begin(Context().run(self.other.acquire))
        self.run_now(self.lease.revoke())
        self.failureResultOf(waiting, LockLostError)
        for lock in self.other, self.holder:
            self.failureResultOf(self.begin(lock.acquire()), LeaseNotFoundError)

    def test_holder_creates_a_deleted_key_again(self):
        self.run_now(self.kv.delete(self.holder.key))
        self.assertTrue(self.holds(self.acquired(self.holder)))

    def test_new_object_creates_a_deleted_key_again(self):
        self.run_now(self.kv.delete(self.holder.key))
        self.assertTrue(self.holds(self.acquired(self.other)))

    def test_new_object_releases(self):
        self.run_now(self.other.release())
        self.assertEqual((self.keys(), self.holder.is_held), ([], False))

    def test_long_wait_on_the_own_lease_is_logged(self):
        self.run_now(self.holder.release())
        self.in_task(self.holder.acquire)
        with self.one_warning():
            waiting = self.begin(self.other.acquire())
            self.cluster.advance(12)
        self.assertNoResult(waiting)
        self.run_now(self.holder.release())
        self.successResultOf(waiting)

    def test_loser_cannot_release_through_a_new_object(self):
        task = Context()
        self.assertFalse(self.run_now(task.run(self.other.acquire, False)))
        self.failureResultOf(task.run(self.kv.lock("job", self.lease).release), RuntimeError)

    def test_another_client_with_the_lease_waits(self):
        lock = Client.over(self.channel()).lock("job", self.lease)
        waiting = self.begin(lock.acquire())
        self.assertNoResult(waiting)
        self.run_now(self.holder.release())
        self.assertTrue(self.successResultOf(waiting) and self.holds(lock))
        self.assertFalse(self.run_now(self.holder.acquire(False)))
        self.run_now(lock.release())
        self.assertEqual(self.keys(), [])


class NewObjectTests(LockCase):
    """One caller makes an object for each job."""

    def new(self):
        return self.kv.lock("job", self.lease)

    def assertWaitsFor(self, holder, acquire):
        with self.one_warning():
            waiting = self.begin(acquire(lock := self.new()))
            self.cluster.advance(12)
        self.assertNoResult(waiting)
        self.assertEqual((self.holds(holder), self.holds(lock)), (True, False))
        revision = holder.revision
        self.run_now(Context().run(holder.release))
        self.successResultOf(waiting)
        self.assertGreater(lock.revision, revision)
        self.run_now(lock.release())

    def test_waits_for_the_holder(self):
        self.assertWaitsFor(self.acquired(self.new()), lambda lock: lock.acquire())
        self.assertWaitsFor(self.acquired(self.new()), lambda lock: lock.__aenter__())

    def test_next_job_of_a_pool_waits(self):
        pool, holder = self.enterContext(ThreadPool(1)), self.new()
        self.run_now(pool.apply(holder.acquire))
        self.assertWaitsFor(holder, lambda lock: pool.apply(lock.acquire))

    def test_try_fails(self):
        holder = self.acquired(self.new())
        self.assertIs(self.run_now(self.new().acquire(False)), False)
        self.assertTrue(self.holds(holder))

    def test_jobs_keep_their_order(self):
        holder, second, third = self.acquired(self.new()), self.new(), self.new()
        _, _, waiting = second.acquire(), holder.release(), self.begin(third.acquire())
        self.assertEqual((second.is_held, third.is_held), (True, False))
        self.run_now(second.release())
        self.successResultOf(waiting)

    def test_joins_inside_a_block_that_has_acquired_again(self):
        holder = self.run_now(self.new().__aenter__())
        self.run_now(holder.release())
        self.assertEqual(self.acquired(holder).revision, self.acquired(self.new()).revision)

    def test_waits_inside_a_block_that_has_released(self):
        block = self.run_now(self.new().__aenter__())
        self.run_now(block.release())
        self.assertWaitsFor(self.acquired(self.new()), lambda lock: lock.acquire())

    def test_waits_although_the_object_is_gone(self):
        self.acquired(self.new())
        gc.collect()
        waiting = self.begin(self.new().acquire())
        self.assertNoResult(waiting)
        self.run_now(self.new().release())
        self.successResultOf(waiting)
