"""Programs on asyncio that lead, mirror keys and are registered, while their server is killed, paused and stopped."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from tests.support.clients.library import client_of
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess
from twistedkv.client import BlockingClient

TTL_S = 2


class OutageTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.leaders: set[str] = set()
        self.max_leaders = 0
        self.configs: list[Mapping[Any, bytes]] = []

    def test_outages(self) -> None:
        """After each outage one program leads again, never two, and mirrors and registered keys are complete."""
        (server,) = self.start(TwistedkvProcess)
        asyncio.run(asyncio.wait_for(self._outages(server), 2 * HANG_S))
        self.assertEqual((self.leaders, self.max_leaders), (set(), 1))

    def test_mirror_without_leader(self) -> None:
        """A mirror is not current while its server has no leader, although their connection is intact."""
        cluster = ClusterOfProcesses(Path(self.mktemp()).absolute(), [TwistedkvProcess] * 2, secure=False)
        self.addCleanup(cluster.kill_all)
        cluster.start()
        ours, other = cluster.members
        with BlockingClient(ours.endpoint) as kv, kv.mirror("config/") as config:
            self.assertTrue(config.is_current)
            other.pause()
            until("the mirror is not current", lambda: not config.is_current)
            other.resume()
            until("the mirror is current", lambda: config.is_current)

    async def _outages(self, server: ServerProcess) -> None:
        self.changed = asyncio.Event()
        programs = [asyncio.create_task(self._program(server, name)) for name in "ab"]
        async with client_of(server) as kv, kv.mirror("", self._notify) as everything:
            for stop, start in (
                (server.kill9, server.start),
                (server.pause, server.resume),
                (server.stop, server.start),
            ):
                await self._until(lambda: len(self.leaders) == 1)
                await asyncio.to_thread(stop)
                await self._until(lambda: not self.leaders)  # the lease may have expired, and the leader knows it
                await asyncio.to_thread(start)
                await kv.put("config/last", start.__name__ + stop.__name__)
            await self._until(lambda: len(self.leaders) == 1)
            await self._until(lambda: {b"workers/a", b"workers/b"} <= everything.keys())
            last = everything["config/last"]
            await self._until(lambda: [each.get("config/last") for each in self.configs] == [last, last])
            for program in programs:
                program.cancel()
            await asyncio.wait(programs)
            self.assertEqual([pair.key for pair in await kv.get_prefix("")], [b"config/last"])

    async def _program(self, server: ServerProcess, name: str) -> None:
        async with (
            client_of(server) as kv,
            kv.mirror("config/", self._notify) as config,
            kv.register(f"workers/{name}", name, TTL_S),
            kv.leading("boss", name, TTL_S) as leading,
        ):
            self.configs.append(config)

            async def work() -> None:
                self.leaders.add(name)
                self.max_leaders = max(self.max_leaders, len(self.leaders))
                self.changed.set()
                try:
                    await asyncio.sleep(10 * HANG_S)
                finally:
                    self.leaders.remove(name)
                    self.changed.set()

            await leading.run(work)

    def _notify(self, _: object) -> None:
        self.changed.set()

    async def _until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            self.changed.clear()
            await self.changed.wait()
