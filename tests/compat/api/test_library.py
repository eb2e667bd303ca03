"""The client library on asyncio, with servers of etcd and twistedkv that are killed while it uses them."""

import asyncio

from tests.support.clients.library import client_of
from tests.support.clients.users import PASSWORD, enable_users
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses
from tests.support.servers.launchers.processes import (
    HANG_S,
    Etcd37Process,
    EtcdProcess,
    ServerProcess,
    TwistedkvProcess,
)
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.client import Change, Client, Key
from twistedkv.client.kv.changes import Changes
from twistedkv.errors import Code, KVError

_ROUNDS = 3  # There is one round for each member.
_TRANSIENT = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)


class FailoverTests(ServerCase):
    """A cluster of etcd 3.5 and twistedkv loses one member after the other, and each restarts."""

    def test_nothing_is_missed(self) -> None:
        """Throughout, a watch receives every change once and in order, a lease stays alive, and a lock is held."""
        cluster = self.cluster_of(EtcdProcess, TwistedkvProcess, TwistedkvProcess)
        cluster.start()
        asyncio.run(asyncio.wait_for(self._use(cluster), 2 * HANG_S))

    async def _use(self, cluster: ClusterOfProcesses) -> None:
        members = cluster.members
        async with (
            client_of(*members) as kv,
            client_of(*members) as other,
            kv.lease(ttl_s=30) as lease,
            kv.lock("job", lease) as lock,
            kv.watch(prefix="w/") as changes,
        ):
            seen = asyncio.create_task(self._read(changes))
            for number in range(_ROUNDS):
                member = members[number % len(members)]
                member.kill9()
                for count in range(20):
                    await self._put(other, f"w/{number}", str(count))
                member.spawn()
                await asyncio.to_thread(member.wait_until_ready)
            self.assertTrue(await kv.txn([lock.held], [Key("w/end").put("")]))
            history = await self._read(other.watch(prefix="w/", revision=1))
            self.assertGreater(len(history), 20 * _ROUNDS)
            self.assertEqual(await seen, history)

    async def _read(self, changes: Changes) -> list[Change]:
        seen = []
        async for change in changes:
            seen.append(change)
            if change.key == b"w/end":
                break
        return seen

    async def _put(self, kv: Client, key: str, value: str) -> None:
        """Repeat a put until it succeeds. Failed ones may have been applied as well."""
        while True:
            try:
                await kv.put(key, value)
                return
            except KVError as error:
                if error.code not in _TRANSIENT:
                    raise


class LoginTests(ServerCase):
    """Servers forget their tokens when they restart."""

    not_preset = (AUTHENTICATION,)

    def test_login(self) -> None:
        """A client logs in again automatically, for calls and for watches."""
        for server in self.start(EtcdProcess, Etcd37Process, TwistedkvProcess):
            asyncio.run(asyncio.wait_for(self._use(server), HANG_S))

    async def _use(self, server: ServerProcess) -> None:
        async with client_of(server) as anybody:
            await enable_users(anybody)
        async with client_of(server, user="root", password=PASSWORD) as kv, kv.watch("k") as changes:
            await kv.put("k", "1")
            server.kill9()  # etcd would wait for the watch to end
            server.start()
            self.assertEqual((await kv.get("k")).value, b"1")  # is sent again, as a put is not
            await kv.put("k", "2")
            iterator = aiter(changes)
            self.assertEqual([(await anext(iterator)).value for _ in range(2)], [b"1", b"2"])
