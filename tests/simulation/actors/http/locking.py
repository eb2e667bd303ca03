"""Clients that compete for a lock, which is a key with a ``ttl``. :mod:`tests.simulation.checks.locks` judges them."""

from contextlib import suppress
from typing import Any

from tests.simulation.actors.http.connection import HTTPActor, path_of, revision_of
from tests.simulation.checks.locks import LOCK, Tenure
from tests.support.members.rest import Response
from twistedkv.errors import KVError


class Locker(HTTPActor):
    """Takes the lock, and sends heartbeats through any member. Then it releases the lock, perhaps too late or never."""

    def __init__(self, world: Any, name: str) -> None:
        super().__init__(world, pause_s=1.0)
        self._name = name
        self._number = 0  # in the value
        self._ttl_s = 0
        self._tag = ""

    async def act(self) -> None:
        world, random = self.world, self.random
        self._number += 1
        self._ttl_s = random.choice([1, 2])
        until_s = world.clock.wall_s() + self._ttl_s
        response = await self._put("If-None-Match: *", success=201)
        if response.status == 412:
            return
        world.note("lock", 0, self._name)
        tenure = world.tenures.begin(self._name, revision_of(response), until_s)
        for _ in range(random.randrange(8)):
            await self.sleep(random.expovariate(3 / self._ttl_s))
            if world.over:
                break
            with suppress(KVError):  # the next heartbeat goes to another member
                if not await self._beat(tenure):
                    break
        if random.random() < 0.3:
            await self.sleep(random.uniform(0, 2 * self._ttl_s))  # another client may have the lock by then
        if random.random() < 0.7:
            tenure.until_s = min(tenure.until_s, world.clock.wall_s())
            await self.http("DELETE", path_of(LOCK), f"If-Match: {self._tag}", expected=(204, 412))
        world.tenures.check()

    async def _beat(self, tenure: Tenure) -> bool:
        """Send a heartbeat, sometimes with a new value or a longer TTL. Returns whether the lock is still held."""
        self._number += self.random.random() < 0.15
        self._ttl_s += self.random.random() < 0.1
        until_s = self.world.clock.wall_s() + self._ttl_s
        response = await self._put(f"If-Match: {self._tag}", success=200)
        if response.status == 412:
            return False
        self.world.note("heartbeat", 0, self._name)
        tenure.until_s = until_s
        return True

    async def _put(self, condition: str, success: int) -> Response:
        target, value = f"{path_of(LOCK)}?ttl={self._ttl_s}s", f"{self._name}-{self._number}".encode()
        response = await self.http("PUT", target, condition, body=value, expected=(success, 412))
        if response.status == success:
            self._tag = response.etag
        return response
