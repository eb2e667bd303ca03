"""The client in threads without an event loop, under gevent, and after its own thread has ended."""

import asyncio
from pathlib import Path

from asgiref.sync import async_to_sync

from tests.support.servers.launchers.processes import HANG_S
from tests.system.client.programs import ProgramCase
from twistedkv.client import Client, KVError

_PUT = """
import sys
from twistedkv.client import Client, asyncioreactor

asyncioreactor.TIMEOUT_S = float(sys.argv[2])
put = Client(sys.argv[1]).put("a", "1")
"""
_THREAD_OF_THE_REACTOR = """
import asyncio, sys
from twisted.internet.task import react
from twisted.internet.threads import deferToThread
from twistedkv.client import Client

async def main(reactor):
    for kv in Client(sys.argv[1], reactor=reactor), Client(sys.argv[1]):
        await deferToThread(kv.put, "a", "1").addErrback(lambda failure: print(failure.type.__name__))
    async def in_own_loop():
        print(await kv.get("a"), type(kv.channel.reactor).__name__)
    await deferToThread(asyncio.run, in_own_loop())

react(main)
"""
_CLOSED_OUTSIDE_THE_REACTOR = """
import asyncio, sys
from twisted.internet.task import react
from twisted.internet.threads import deferToThread
from twistedkv.client import Client

async def main(reactor):
    for kv in Client(sys.argv[1], reactor=reactor), Client(sys.argv[1]):
        await kv.get("a")
        await deferToThread(lambda: asyncio.run(kv.close()))
        await kv.get("a").addErrback(lambda failure: print(failure.value.code.name))

react(main)
"""
_THREAD_ENDS = """
import os, sys
from twisted.internet.defer import Deferred
from twistedkv.client import BlockingClient
from twistedkv.client.loopthread import LoopThread

def end():
    thread._loop.call_soon(sys.exit)
    return Deferred()

kv, thread = BlockingClient(sys.argv[1]), LoopThread.current()
with kv.lease(600) as lease:
    for begin in end, Deferred:
        try:
            thread.run(begin)
        except RuntimeError:
            print(lease.is_alive, flush=True)
if os.fork() == 0:
    os._exit(0)
print(kv.get("a"))
"""
_PATCHES_LATE = """
import sys
from twistedkv.client import BlockingClient
from twistedkv.client.greenlets import has_hub
from twistedkv.client.loopthread import LoopThread

kv = BlockingClient(sys.argv[1])
kv.get("a")
from gevent import monkey; monkey.patch_all()
kv.get("a")
print(LoopThread.current().run(has_hub))
"""
_EXITS_DURING_A_CALLBACK = """
from gevent import monkey, sleep; monkey.patch_all()
from twistedkv.client.greenlets import SerialExecutor

executor = SerialExecutor("changes")
executor.submit(sleep, 0.1)
executor.submit(print, "done")
"""


class ThreadTests(ProgramCase):
    def test_client_of_a_module(self) -> None:
        """A client without a loop of its own refuses a call from another thread, which then has no effect."""
        kv = Client(self.server.endpoint)

        async def use() -> None:
            with self.assertRaises(RuntimeError):
                await asyncio.to_thread(kv.put, "a", "1")
            async with kv.lease(600) as lease, kv.lock("job") as lock, kv.watch("a") as changes:
                for method in lease.revoke, lock.release, aiter(changes).__anext__:
                    with self.assertRaises(RuntimeError):
                        await asyncio.to_thread(method)
                self.assertEqual((lease.is_alive, lock.is_held, await kv.get("a")), (True, True, None))

        asyncio.run(asyncio.wait_for(use(), HANG_S))

    def test_client_of_a_loop(self) -> None:
        """The client's own loop makes the calls of other threads, whichever loop awaits them, if any."""

        def call(kv: Client, loop: asyncio.AbstractEventLoop) -> None:
            asyncio.run_coroutine_threadsafe(kv.put("a", "1"), loop).result(HANG_S)
            self.assertEqual(asyncio.run(kv.get_text("a")), "1")
            kv.put("b", "2")

        async def use() -> None:
            async with Client(self.server.endpoint) as kv, kv.watch("b") as changes:
                await asyncio.to_thread(call, kv, asyncio.get_running_loop())
                await anext(aiter(changes))
                await kv.put("a", "2")

        asyncio.run(asyncio.wait_for(use(), HANG_S), debug=True)  # In this mode, asyncio checks the calling thread.

    def test_close_in_another_thread(self) -> None:
        """The client's only loop closes it, whichever loop awaits the result, if any."""

        async def use(kv: Client, wait) -> None:
            loop, lease = asyncio.get_running_loop(), kv.lease(2)
            await lease.grant()
            lost = await asyncio.to_thread(lease.when_lost)
            await asyncio.to_thread(lambda: wait(kv.close(), loop))
            await lost
            with self.assertRaises(KVError):
                await kv.get("a")

        for wait in (
            lambda reply, loop: asyncio.run_coroutine_threadsafe(reply, loop).result(HANG_S),
            lambda reply, _: asyncio.run(reply),
            lambda *_: None,
        ):
            asyncio.run(asyncio.wait_for(use(Client(self.server.endpoint), wait), HANG_S), debug=True)

    def test_close_one_of_several_loops(self) -> None:
        kv = Client(self.server.endpoint)

        async def get() -> None:
            await kv.get("a")

        def in_second_loop() -> None:
            with asyncio.Runner() as runner:
                runner.run(get())
                runner.run(kv.close())
                self.assertRaises(KVError, runner.run, get())

        async def use() -> None:
            await get()
            await asyncio.to_thread(in_second_loop)
            await get()

        asyncio.run(asyncio.wait_for(use(), HANG_S), debug=True)

    def test_close_unused_client(self) -> None:
        self.successResultOf(asyncio.run(asyncio.to_thread(Client(self.server.endpoint).close)))

    def test_close_outside_the_reactor(self) -> None:
        output = self.python("-c", _CLOSED_OUTSIDE_THE_REACTOR, self.server.endpoint).communicate(timeout=HANG_S)
        self.assertEqual(output, ("CANCELLED\nCANCELLED\n", ""))

    def test_async_to_sync(self) -> None:
        async_to_sync(Client(self.server.endpoint).put)("a", "1")
        self.assertEqual(self.kv.get_text("a"), "1")

    def test_thread_of_the_reactor(self) -> None:
        """Another thread does not use the running reactor, but can run a loop of its own."""
        output = self.python("-c", _THREAD_OF_THE_REACTOR, self.server.endpoint).communicate(timeout=HANG_S)
        self.assertEqual(output, ("RuntimeError\nRuntimeError\nNone LoopReactor\n", ""))

    def test_no_loop_runs(self) -> None:
        """A call that nothing sends is reported when the program ends, or else after a timeout."""
        for rest, timeout_s in ("", "600"), (f"import time; time.sleep({HANG_S}); import os; os._exit(0)", "0.1"):
            program = self.python("-c", _PUT + rest, self.server.endpoint, timeout_s)
            self.assertIn("Client.put", program.stderr.readline())

    def test_reactor_runs_later(self) -> None:
        rest = "from twisted.internet.task import react; react(lambda _: put)"
        output = self.python("-c", _PUT + rest, self.server.endpoint, "600").communicate(timeout=HANG_S)
        self.assertEqual((output, self.kv.get_text("a")), (("", ""), "1"))

    def test_warning_in_a_reactor_is_logged_once(self) -> None:
        rest = "from twisted.internet.task import react; react(lambda _: put.addCallback(warn))"
        warn = "warn = lambda _: Client(sys.argv[1]).leading('v2').when_leader() and None\n"
        log = "from twisted.python.log import startLogging; startLogging(sys.stdout, setStdout=False)\n"
        for setup, counts in ("", [0, 1]), (log, [1, 0]):
            program = self.python("-c", _PUT + setup + warn + rest, self.server.endpoint, "600")
            self.assertEqual([text.count("v2") for text in program.communicate(timeout=HANG_S)], counts)

    def test_thread_of_the_client_ends(self) -> None:
        """The calls of a thread that has ended fail, and the client starts another thread."""
        output, _ = self.python("-c", _THREAD_ENDS, self.server.endpoint).communicate(timeout=HANG_S)
        self.assertEqual(output, "False\nFalse\nNone\n")


class GeventTests(ProgramCase):
    def assert_works(self, moment: str, *excluded: str) -> None:
        url = self.server.endpoint.replace("127.0.0.1", "localhost")
        program = self.python("-Wignore", str(Path(__file__).with_name("patching.py")), url, moment, *excluded)
        self.assertEqual(program.communicate(timeout=HANG_S), ("done\n", ""))

    def test_native_threads(self) -> None:
        self.assert_works("import", "thread")

    def test_native_selectors(self) -> None:
        self.assert_works("import", "select")

    def test_patched_after_the_import(self) -> None:
        self.assert_works("call")

    def test_patched_after_the_first_call(self) -> None:
        self.assert_works("reconnect")

    def test_first_call_in_the_thread_pool(self) -> None:
        self.assert_works("pool")

    def test_native_thread_starts_no_hub_without_need(self) -> None:
        program = self.python("-Wignore", "-c", _PATCHES_LATE, self.server.endpoint)
        self.assertEqual(program.communicate(timeout=HANG_S), ("False\n", ""))

    def test_callbacks_finish_at_the_exit(self) -> None:
        self.assertEqual(self.python("-c", _EXITS_DURING_A_CALLBACK).communicate(timeout=HANG_S), ("done\n", ""))
