"""Results that asyncio and Twisted both await."""

import asyncio
import contextlib
import inspect
import os
from annotationlib import Format, get_annotations
from collections.abc import AsyncGenerator
from functools import partial

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv import client
from twistedkv.client.asyncioreactor import LoopReactor
from twistedkv.client.awaitable import AwaitableDeferred, Iteration, call_async, returns_deferred


class Worker:
    """Does something that takes time."""

    def __init__(self, clock: object) -> None:
        self.clock = clock
        self.cancelled = 0

    @returns_deferred
    async def double(self, number: int) -> int:
        try:
            await deferLater(self.clock, 0.001)  # type: ignore[arg-type]
        except CancelledError:
            self.cancelled += 1
            raise
        if number < 0:
            raise ValueError(number)
        return 2 * number

    @returns_deferred
    async def quadruple(self, number: int) -> int:
        return await self.double(await self.double(number))

    async def count(self) -> AsyncGenerator[int]:
        for number in range(3):
            yield await self.double(number)


class TwistedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = MemoryReactorClock()
        self.worker = Worker(self.clock)

    def test_starts_at_once(self) -> None:
        """The work starts with the call, even if nobody awaits the result."""
        reply = self.worker.double(1)
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.clock.advance(1)
        self.assertEqual(self.successResultOf(reply), 2)

    def test_cancel(self) -> None:
        """Cancelling the reply cancels the work."""
        reply = self.worker.quadruple(1)
        reply.cancel()
        self.failureResultOf(reply, CancelledError)
        self.assertEqual(self.worker.cancelled, 1)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_forgotten_await(self) -> None:
        """The error for an attribute of a result that was not awaited suggests to await it."""
        reply = self.worker.double(1)
        with self.assertRaisesRegex(AttributeError, r"'real'; did you forget to await Worker\.double\(…\)\?"):
            reply.real  # type: ignore[attr-defined]  # noqa: B018
        self.assertFalse(hasattr(reply, "_private"))


class InspectionTests(SynchronousTestCase):
    def test_public_methods(self) -> None:
        """A public method counts as a coroutine function exactly if its result can be awaited."""
        for kind in filter(inspect.isclass, (getattr(client, name) for name in client.__all__)):
            for name, method in inspect.getmembers(kind, inspect.isfunction):
                result = get_annotations(method, format=Format.STRING).get("return", "")
                is_async = inspect.iscoroutinefunction(inspect.unwrap(method)) or result.startswith("AwaitableDeferred")
                if name.startswith("__") or not name.startswith("_"):
                    self.assertEqual(inspect.iscoroutinefunction(method), is_async, method)

    def test_partial(self) -> None:
        self.assertTrue(inspect.iscoroutinefunction(partial(Worker(None).double, 1)))

    def test_state(self) -> None:
        """A reply counts as a coroutine that has started, because anyio cancels no others."""
        self.assertEqual(inspect.getcoroutinestate(Worker(MemoryReactorClock()).double(1)), inspect.CORO_SUSPENDED)


class AsyncioTests(SynchronousTestCase):
    async def _tasks(self) -> None:
        reactor = LoopReactor()
        worker = Worker(reactor)
        self.assertEqual(await worker.quadruple(1), 4)
        self.assertEqual(await asyncio.gather(worker.double(1), worker.quadruple(2)), [2, 8])
        self.assertEqual([number async for number in Iteration(worker.count())], [0, 2, 4])
        with self.assertRaises(ValueError):
            await worker.double(-1)
        done: AwaitableDeferred[None] = AwaitableDeferred()
        done.callback(None)
        await done
        reactor.close()

    def test_tasks(self) -> None:
        """Tasks of asyncio await replies, and get their results and errors."""
        asyncio.run(self._tasks())

    def test_timers_before_and_after_the_first(self) -> None:
        async def wait() -> list[float]:
            reactor, fired = LoopReactor(), asyncio.Queue()
            calls = [reactor.callLater(delay_s, fired.put_nowait, delay_s) for delay_s in (600, 0.01, 0.02, 0.03)]
            calls[1].cancel()
            delays = [await fired.get(), await fired.get()]
            reactor.close()
            return delays

        self.assertEqual(asyncio.run(asyncio.wait_for(wait(), 60)), [0.02, 0.03])

    async def _cancel(self) -> None:
        reactor = LoopReactor()
        worker = Worker(reactor)
        task = asyncio.create_task(self._await(worker))
        await asyncio.sleep(0)
        task.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await task
        self.assertEqual(worker.cancelled, 1)
        reactor.close()

    @staticmethod
    async def _await(worker: Worker) -> None:
        await worker.double(1)

    def test_cancel(self) -> None:
        """Cancelling a task cancels the work that it awaits."""
        asyncio.run(self._cancel())

    async def _as_coroutines(self) -> None:
        reactor = LoopReactor()
        worker = Worker(reactor)
        async with asyncio.TaskGroup() as group:
            task = group.create_task(worker.quadruple(1))
            self.assertIn("pending", repr(task))
        self.assertEqual(task.result(), 4)
        with self.assertRaises(ValueError):
            await asyncio.create_task(worker.double(-1))
        for has_started in False, True:
            pending: Deferred[None] = Deferred()
            waiting = asyncio.create_task(returns_deferred(self._wait_for)(pending))
            if has_started:
                await asyncio.sleep(0)
            waiting.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await waiting
            self.assertTrue(pending.called)
        reactor.close()

    @staticmethod
    async def _wait_for(pending: Deferred[None]) -> None:
        await pending

    def test_as_coroutines(self) -> None:
        """A reply can be a task of its own. Cancelling that cancels the work, even before the task's first step."""
        asyncio.run(self._as_coroutines())

    async def _cancel_after_the_result(self) -> list[int]:
        result: Deferred[int] = Deferred()
        taken_back: list[int] = []

        async def steps() -> AsyncGenerator[int]:
            yield await result

        async def read() -> int:
            return await anext(Iteration(steps(), taken_back.append))

        task = asyncio.create_task(read())
        await asyncio.sleep(0)
        result.callback(1)
        task.cancel()  # before it has run again
        with self.assertRaises(asyncio.CancelledError):
            await task
        return taken_back

    def test_cancel_after_the_result(self) -> None:
        """If a task is cancelled when the result has already arrived, the result can be restored."""
        self.assertEqual(asyncio.run(self._cancel_after_the_result()), [1])

    def test_cancel_while_a_timeout_expires(self) -> None:
        """Work is also cancelled if a timeout of its own is expiring at that moment."""

        async def use() -> None:
            expiring = asyncio.Event()

            async def work() -> None:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(0):
                        try:
                            await asyncio.Event().wait()
                        finally:
                            expiring.set()
                            await asyncio.Event().wait()
                await asyncio.Event().wait()

            working = Deferred.fromCoroutine(call_async(work, in_task=True))
            await expiring.wait()
            working.cancel()
            ended = working.addErrback(lambda failure: failure.type).asFuture(asyncio.get_running_loop())
            self.assertIs(await asyncio.wait_for(ended, 5), asyncio.CancelledError)

        asyncio.run(use())

    def test_called_outside_the_loop(self) -> None:
        """A task cannot await a call that was made before the loop began. It gets an error, and does not hang."""
        early = Worker(MemoryReactorClock()).double(1)
        self.assertRaises(RuntimeError, asyncio.run, asyncio.wait_for(early, 5))

    async def _mixed(self) -> int:
        reactor = LoopReactor()
        worker = Worker(reactor)

        async def of_twisted() -> int:
            return await worker.double(1) + await worker.double(2)

        result = await Deferred.fromCoroutine(of_twisted()).asFuture(asyncio.get_running_loop())
        reactor.close()
        return result

    def test_coroutines_of_twisted(self) -> None:
        """A coroutine run by Twisted can await results on asyncio's loop, too."""
        self.assertEqual(asyncio.run(self._mixed()), 6)

    async def _open_and_close(self) -> None:
        LoopReactor().close()
        await asyncio.sleep(0)  # the loop goes on

    def test_nothing_is_left(self) -> None:
        """After the loop has ended, the reactor has no open files."""
        asyncio.run(self._open_and_close())  # Twisted keeps some of the first one
        before = len(os.listdir("/proc/self/fd"))
        asyncio.run(self._open_and_close())
        self.assertEqual(len(os.listdir("/proc/self/fd")), before)
