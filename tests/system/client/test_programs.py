"""The client in programs as people write and run them, with a real server."""

import asyncio
import contextlib
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.support.clients.library import client_of
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess, free_ports
from tests.system.client.programs import ProgramCase
from twistedkv.client import BlockingClient, Change, Client, Key

# As uWSGI does, it forks without Python's hooks.
_FORK_IN_C = """
import ctypes, os, signal, sys, time
from twistedkv.client import BlockingClient

sys.setswitchinterval(1000)  # otherwise the child could be asked to pass the GIL to a thread that it does not have
kv = BlockingClient(sys.argv[1])
config = kv.mirror("config/")
len(config)
if ctypes.PyDLL(None).fork() == 0:
    signal.alarm(20)
    kv.put("config/a", "child")
    while config.get("config/a") != b"child":
        time.sleep(0.01)
    os._exit(0)
print(os.waitstatus_to_exitcode(os.wait()[1]), kv.get("config/a").value)
"""
_FORK_IN_AN_OUTAGE = """
import os, sys, time
from twistedkv.client import BlockingClient

config = BlockingClient(sys.argv[1], timeout_s=1).mirror("config/")
print(config["config/a"], flush=True)
input()
if os.fork() == 0:
    print(config["config/a"], flush=True)
    while config["config/a"] != b"2":
        time.sleep(0.01)
    print("up to date", flush=True)
    os._exit(0)
os.wait()
"""


class AsyncioTests(ProgramCase):
    def run_loop(self, work: Any) -> Any:
        return asyncio.run(asyncio.wait_for(work, HANG_S))

    def test_client_of_a_module(self) -> None:
        """A client and a mirror that were made outside of any loop work in each loop, and leave no file open."""
        kv = Client(self.server.endpoint.replace("127.0.0.1", "localhost"))
        config = kv.mirror("config/")

        async def use(value: bytes) -> bytes:
            await kv.put("config/a", value)
            async with config:
                return config["config/a"]

        self.assertEqual(self.run_loop(use(b"1")), b"1")
        before = len(os.listdir("/proc/self/fd"))
        self.assertEqual(self.run_loop(use(b"2")), b"2")
        self.assertLessEqual(len(os.listdir("/proc/self/fd")), before)

    def test_calls_while_the_loop_rests(self) -> None:
        """A client that was made in a loop can be called between two runs of that loop."""

        async def connect() -> Client:
            return Client(self.server.endpoint)

        with asyncio.Runner() as runner:
            kv, loop = runner.run(connect()), runner.get_loop()
            revision = loop.run_until_complete(kv.put("a", "1"))
            self.assertEqual(loop.run_until_complete(kv.get("a")).mod_revision, revision)
            loop.run_until_complete(kv.close())

    def test_settings_of_the_channel(self) -> None:
        """An attribute that the program sets reaches the channel of this loop, and those of later loops."""
        kv = Client(self.server.endpoint)

        async def change(timeout_s: float) -> list[float]:
            before = kv.channel.only(kv.channel.endpoints[0])
            kv.channel.timeout_s = timeout_s
            return [before.timeout_s, kv.channel.only(kv.channel.endpoints[0]).timeout_s]

        kv.channel.timeout_s = 66
        self.assertEqual([self.run_loop(change(77)), self.run_loop(change(88))], [[66, 77], [77, 88]])

    def test_callback_and_logging(self) -> None:
        """An async callback may use asyncio. Its exceptions and an outage are reported to ``logging``."""

        async def use(log: Any) -> None:
            async def on_change(change: Change) -> None:
                await asyncio.sleep(0.001)
                raise LookupError(change.value)

            async with Client(self.server.endpoint, timeout_s=1) as kv, kv.mirror("config/", on_change):
                self.kv.put("config/a", "1")
                while not log.records:
                    await asyncio.sleep(0.01)
                self.server.kill9()
                while len(log.records) < 2:
                    await asyncio.sleep(0.01)

        with self.assertLogs("twistedkv.client", "WARNING") as log:
            self.run_loop(use(log))
        self.assertEqual([each.levelname for each in log.records], ["ERROR", "WARNING"])
        self.assertEqual(len(self.flushLoggedErrors(LookupError)), 1)

    def test_cancelled_leader(self) -> None:
        """A task that runs ``leading.run`` ends only after the work has, even if it is cancelled twice."""

        async def use() -> list[str]:
            log: list[str] = []
            steps: asyncio.Queue[None] = asyncio.Queue()

            async def work() -> None:
                for _ in range(2):
                    steps.put_nowait(None)
                    with contextlib.suppress(asyncio.CancelledError):
                        await asyncio.Event().wait()
                await asyncio.sleep(0.05)
                log.append("work")

            async with Client(self.server.endpoint) as kv, kv.leading("job") as leading:
                task = asyncio.ensure_future(leading.run(work))
                for _ in range(2):
                    await steps.get()
                    task.cancel()
                await asyncio.wait([task])
                return [*log, f"cancelled: {task.cancelled()}"]

        self.assertEqual(self.run_loop(use()), ["work", "cancelled: True"])

    def test_all_tasks_are_cancelled(self) -> None:
        """If the work's task is cancelled too, as at the end of ``asyncio.run``, its cleanup is not interrupted."""

        async def use() -> list[str]:
            log: list[str] = []
            working: asyncio.Future[Any] = asyncio.Future()

            async def work() -> None:
                working.set_result(asyncio.current_task())
                try:
                    await asyncio.Event().wait()
                finally:
                    await asyncio.sleep(0.05)
                    log.append("cleaned up")

            async with Client(self.server.endpoint) as kv, kv.leading("job") as leading:
                task = asyncio.ensure_future(leading.run(work))
                (await working).cancel()
                task.cancel()
                await asyncio.wait([task])
            return log

        self.assertEqual(self.run_loop(use()), ["cleaned up"])

    def test_suspended_machine(self) -> None:
        """After a suspend, during which the loop's own clock stands still, a lease is soon reported as lost."""
        real = time.clock_gettime

        async def use() -> None:
            async with Client(self.server.endpoint) as kv, kv.lease(3600) as lease:
                lost = lease.when_lost()
                self.patch(time, "clock_gettime", lambda clock: real(clock) + 3600 * (clock == time.CLOCK_BOOTTIME))
                self.assertFalse(lease.is_alive)
                await asyncio.wait_for(lost, 4)  # before the timeout of any call could wake the loop

        self.run_loop(use())


class BlockingTests(ProgramCase):
    def test_arguments(self) -> None:
        """Servers can be a list or a string with commas, and files can be paths."""
        down = f"127.0.0.1:{free_ports(1)[0]}"
        (server,) = self.start(TwistedkvProcess)
        url, tls = server.endpoint, server.tls
        for endpoints in [down, url], f"{down}, {url},", iter([url]):
            with BlockingClient(endpoints, ca_file=tls.ca, cert_file=tls.client_cert, key_file=tls.client_key) as kv:
                self.assertIsNone(kv.get("a"))
        self.assertRaises(ValueError, Client, [])

    def test_transactions_in_a_mirror(self) -> None:
        """Another thread never sees a part of a transaction, also of one that deletes keys."""
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)
        with self.kv.mirror("db/") as mirror, ThreadPoolExecutor(1) as writer:
            for number in range(1, 21):
                puts = [Key(f"db/{number % 2}/{each}").put(str(number)) for each in range(60)]
                deletions = [Key(f"db/{1 - number % 2}/{each}").delete() for each in range(60)]
                writer.submit(self.kv.txn, then=puts + deletions)
                while (values := list(mirror.values())) != [b"%d" % number] * 60:
                    self.assertEqual(values, [b"%d" % (number - 1)] * 60 * (number > 1))

    def test_fork_without_hooks(self) -> None:
        """A client works in a child process that Python has not been told about, and in the parent."""
        self.assertEqual(
            self.python("-c", _FORK_IN_C, self.server.endpoint).communicate(timeout=HANG_S), ("0 b'child'\n", "")
        )

    def test_fork_in_an_outage(self) -> None:
        """A process that is forked during an outage has the values of its parent, and follows changes afterwards."""
        self.kv.put("config/a", "1")
        program = self.python("-c", _FORK_IN_AN_OUTAGE, self.server.endpoint)
        self.assertEqual(program.stdout.readline(), "b'1'\n")
        self.server.kill9()
        print(file=program.stdin, flush=True)
        self.assertEqual(program.stdout.readline(), "b'1'\n")
        self.server.start()
        with BlockingClient(self.server.endpoint, timeout_s=HANG_S) as kv:
            kv.put("config/a", "2")
        self.assertEqual(program.communicate(timeout=HANG_S)[0], "up to date\n")


class WatchTimeoutTests(ServerCase):
    def test_watch(self) -> None:
        """A program that reads a watch for a short time, again and again, misses no change."""
        (server,) = self.start(TwistedkvProcess)
        self.assertEqual(asyncio.run(asyncio.wait_for(self._read(server, 200), HANG_S)), list(range(200)))

    async def _read(self, server: ServerProcess, count: int) -> list[int]:
        seen: list[int] = []

        async def write(kv: Client) -> None:
            for number in range(count):
                await kv.put("k", str(number))

        async with client_of(server) as kv, kv.watch("k") as changes:
            writing = asyncio.create_task(write(kv))
            while count - 1 not in seen:
                try:
                    async with asyncio.timeout(0.003):
                        async for change in changes:
                            seen.append(int(change.value or b""))
                except TimeoutError:
                    continue
            await writing
        return seen
