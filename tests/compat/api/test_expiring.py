"""Keys with a TTL leave no leases behind, on etcd as on twistedkv."""

import asyncio

from tests.support.clients.library import client_of
from tests.support.clients.users import PASSWORD, enable_users
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.client import Client, KVError
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission


class ExpiringTests(ServerCase):
    not_preset = (AUTHENTICATION,)

    def test_leases(self) -> None:
        """Racing writers leave one lease, refused ones none, and a user who may only write can put and delete."""
        for server in self.start(EtcdProcess, Etcd37Process, TwistedkvProcess):
            asyncio.run(self._race(server))
            asyncio.run(self._only_write(server))

    async def _leases(self, kv: Client) -> list[int]:
        return [each.ID for each in (await kv.call(methods.LEASE_LEASES, pb.LeaseLeasesRequest())).leases]

    async def _race(self, server: ServerProcess) -> None:
        async with client_of(server) as one, client_of(server) as other:
            clients = [one, other] * 3
            await asyncio.gather(*(kv.put("k", "0", ttl_s=3600) for kv in clients))
            await asyncio.gather(*(kv.update_json("k", lambda old: old + 1, ttl_s=3600) for kv in clients))
            with self.assertRaises(KVError):
                await one.put("", "no key", ttl_s=3600)
            (pair,) = await one.get_prefix("k")
            self.assertEqual((pair.value, [pair.lease]), (b"6", await self._leases(one)))
            await other.delete("k")
            self.assertEqual(await self._leases(one), [])

    async def _only_write(self, server: ServerProcess) -> None:
        async with client_of(server) as kv:
            permission = Permission(permType=Permission.WRITE, key=b"k")
            await kv.call(methods.ROLE_ADD, pb.AuthRoleAddRequest(name="w"))
            await kv.call(methods.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="w", perm=permission))
            await kv.call(methods.USER_ADD, pb.AuthUserAddRequest(name="w", password=PASSWORD))
            await kv.call(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="w", role="w"))
            await enable_users(kv)
        async with client_of(server, user="w", password=PASSWORD) as kv:
            with self.assertRaises(KVError):
                await kv.put("forbidden", "", ttl_s=3600)
            self.assertEqual(await self._leases(kv), [])
            await kv.put("k", "v", ttl_s=3600)
            self.assertTrue(await kv.delete("k"))
