"""Jobs in threads, pools, tasks and callbacks share lock objects and leases, and no two are ever inside at once."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context
from random import Random

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Client

SEEDS = 12
JOBS = 40


class ExclusionTests(MemoryClusterCase):
    """A runner makes a call in its thread or context. Only one runs at a time, so the seed decides the order."""

    def setUp(self):
        super().setUp()
        self.clients = [Client.over(self.channel()) for _ in range(2)]
        self.leases = [client.lease(600) for client in self.clients]
        for lease in self.leases:
            self.run_now(lease.grant())
        self.pool = [self.thread() for _ in range(2)]
        self.callbacks = Context().run
        self.inside = []  # The runners in which the jobs that are inside have acquired the lock.
        self.seen = Counter()

    def tearDown(self):
        for lease in self.leases:
            self.run_now(lease.revoke())
        super().tearDown()

    def thread(self):
        executor = self.enterContext(ThreadPoolExecutor(1))
        return lambda *call: executor.submit(*call).result()

    def pause(self, longest_s):
        return deferLater(self.cluster.reactor, self.random.uniform(0, longest_s))

    def shared_runner(self):
        return self.random.choice([*self.pool, self.callbacks])

    def own_runner(self):
        return self.thread() if self.random.random() < 0.3 else copy_context().run

    def new_lock(self):
        lease = self.random.choice([None, *self.leases])
        return self.random.choice(self.clients).lock("job", lease), lease

    async def work(self, runner, nested=None):
        self.inside.append(runner)
        try:
            self.assertEqual(len(self.inside), 1)
            if nested:
                await nested
            await self.pause(1)
        finally:
            self.inside.remove(runner)

    async def enter_again(self, run, lock):
        enter, leave = self.random.choice([(lock.acquire, lock.release), (lock.__aenter__, lock.__aexit__)])
        await run(enter)
        await run(leave)
        self.seen["nested"] += 1

    async def block(self, lock, lease):
        run = self.own_runner()
        await run(lock.__aenter__)
        await self.work(run, self.enter_again(run, lock) if lease and self.random.random() < 0.5 else None)
        if self.random.random() < 0.3:
            await run(lock.release)
            await self.pause(2)
        await run(lock.__aexit__)

    async def acquire_and_release(self, lock, _):
        run = self.random.choice([self.shared_runner, self.own_runner])()
        acquiring = run(lock.acquire, self.random.choice([None, None, False, 0, 0.5, 3]))
        if self.random.random() < 0.1:
            self.pause(2).addCallback(lambda _: acquiring.cancel())
        try:
            is_acquired = await acquiring
        except TimeoutError, CancelledError:
            is_acquired = False
        if is_acquired:
            await self.work(run)
            if not await self.release(self.random.choice([run, self.shared_runner()]), lock):
                await Context().run(lock.release)  # Another job has failed in that thread.
        elif run not in self.inside:  # A release in `finally`. In the holder's own thread, it counts as the holder's.
            await self.release(run, lock)

    async def release(self, run, lock):
        try:
            await run(lock.release)
        except RuntimeError:
            self.seen["refused"] += 1
            return False
        return True

    async def job(self, shared):
        await self.pause(JOBS / 2)
        lock, lease = self.random.choice(shared) if self.random.random() < 0.7 else self.new_lock()
        await self.random.choice([self.block, self.acquire_and_release, self.acquire_and_release])(lock, lease)

    def test_one_job_at_a_time(self):
        for seed in range(SEEDS):
            self.random = Random(seed)
            shared = [self.new_lock() for _ in range(self.random.randint(1, 3))]
            jobs = [Deferred.fromCoroutine(self.job(shared)) for _ in range(JOBS)]
            for _ in range(JOBS * 15):
                self.cluster.advance(0.1)
            for job in jobs:
                self.successResultOf(job)
            self.assertEqual(self.run_now(self.clients[0].count("job/")), 0, seed)
        self.assertGreater(min(self.seen["nested"], self.seen["refused"]), SEEDS)
