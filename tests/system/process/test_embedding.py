"""Members inside another Twisted application, which here is trial."""

import atexit
import gc
import os
import signal
import socket
import sys
import urllib.request
from pathlib import Path
from typing import Any

from twisted.internet import reactor  # noqa: TID251 - trial's
from twisted.internet.error import CannotListenError
from twisted.internet.threads import deferToThread
from twisted.logger import globalLogPublisher
from twisted.trial.unittest import TestCase

from tests.support.servers.launchers.processes import free_ports
from twistedkv import embed
from twistedkv.admin.facts import ask_members
from twistedkv.admin.probe import probe
from twistedkv.app.data.urls import open_backend
from twistedkv.app.service import MemberService
from twistedkv.client.client import Client
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.errors import PermissionDeniedError, RequestTooLargeError, RPCError
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.methods import (
    AUTH_DISABLE,
    AUTH_ENABLE,
    MEMBER_LIST,
    ROLE_ADD,
    ROLE_GRANT_PERMISSION,
    USER_ADD,
    USER_GRANT_ROLE,
)
from twistedkv.pb.rpc_pb2 import (
    AuthDisableRequest,
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    MemberListRequest,
)


def process_state() -> dict[str, Any]:
    """Global state of the process that a member must not change."""
    umask = os.umask(0o077)
    os.umask(umask)
    return {
        "signals": [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)],
        "functions at exit": atexit._ncallbacks(),  # type: ignore[attr-defined]
        "umask": umask,
        "collector": (gc.isenabled(), gc.get_freeze_count(), gc.get_threshold()),
        "log observers": list(globalLogPublisher._observers),
        "streams": (sys.stdout, sys.stderr),
        "clock": reactor.seconds,  # type: ignore[attr-defined]
        "directory": os.getcwd(),
    }


class EmbeddingTests(TestCase):
    async def test_one_cannot_start(self) -> None:
        """If a member cannot start, the other one serves. Neither changes anything global to the process."""
        await deferToThread(int)  # after that, trial's reactor runs and has its signal handlers
        open_backend("sqlite:///unused")  # imports SQLAlchemy, which registers a function at exit
        before = process_state()
        refused, good = self.serve_on_taken_port(), self.serve(storage=None)
        self.assertIsInstance(await refused.when_failed(), CannotListenError)
        await good.when_ready()
        answer = await deferToThread(self._get, f"{good.client_urls[0]}/health")
        self.assertEqual(answer, b'{"health":"true","reason":""}')
        self.assertEqual(process_state(), before)

    def serve_on_taken_port(self) -> MemberService:
        """Start a member whose client port is in use."""
        taken = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(taken.close)
        return self.serve(listen_client_urls=f"http://127.0.0.1:{taken.getsockname()[1]}")

    def serve(self, **options: embed.Value | None) -> MemberService:
        """Start a member on free ports, with its data in memory unless ``options`` say otherwise."""
        defaults: dict[str, embed.Value] = {
            "data_dir": str(Path(self.mktemp()).absolute()),
            "storage": "memory:",
            "allow_plaintext": True,
            "listen_client_urls": "http://127.0.0.1:0",
            "listen_peer_urls": "http://127.0.0.1:0",
        }
        member = embed.member(**{**defaults, **options})
        self.addCleanup(member.stopService)
        member.startService()
        return member

    async def test_own_client(self) -> None:
        """A client of a member in the process needs no address. Watches, leases and locks work, too."""
        member = self.serve()
        await member.when_ready()
        async with member.client() as kv, kv.watch("greeting") as changes, kv.lease(10) as lease:
            await kv.put("greeting", bytes(1_000_000), lease)
            change = await anext(aiter(changes))
            self.assertEqual(change.value, bytes(1_000_000))
            async with kv.lock("door", lease):
                self.assertEqual(len(await kv.get_prefix("door")), 1)
            await lease.revoke()
            self.assertIsNone((await anext(aiter(changes))).value)
            with self.assertRaises(RequestTooLargeError):
                await kv.put("greeting", bytes(1_600_000))

    async def test_users(self) -> None:
        """With authentication, the client of a member is root, or any other user that the program names."""
        member = self.serve()
        await member.when_ready()
        async with member.client() as kv, member.client(user="alice") as alice:
            await kv.call(ROLE_ADD, AuthRoleAddRequest(name="reader"))
            permission = Permission(permType=Permission.READ, key=b"greeting")
            await kv.call(ROLE_GRANT_PERMISSION, AuthRoleGrantPermissionRequest(name="reader", perm=permission))
            for name, role in (("root", "root"), ("alice", "reader")):
                await kv.call(USER_ADD, AuthUserAddRequest(name=name, password="secret"))
                await kv.call(USER_GRANT_ROLE, AuthUserGrantRoleRequest(user=name, role=role))
            await kv.call(AUTH_ENABLE, AuthEnableRequest())
            await kv.put("greeting", "hello")
            found = await alice.get("greeting")
            assert found is not None
            self.assertEqual(found.value, b"hello")
            with self.assertRaises(PermissionDeniedError):
                await alice.put("greeting", "bye")
            with self.assertRaises(PermissionDeniedError):
                await alice.call(AUTH_DISABLE, AuthDisableRequest())

    async def test_restart(self) -> None:
        """The same client works after the member was stopped and started, and its ports stay the same."""
        member = self.serve(storage=None)
        await member.when_ready()
        urls = member.client_urls, member.peer_urls
        async with member.client() as kv:
            await kv.put("greeting", "hello")
            await member.stopService()
            with self.assertRaisesRegex(ConnectError, "member default: it is not running"):
                await kv.get("greeting")
            member.startService()
            await member.when_ready()
            self.assertIsNotNone(await kv.get("greeting"))
        self.assertEqual((member.client_urls, member.peer_urls), urls)

    async def test_call_while_starting(self) -> None:
        """Calls wait until the member serves. If it cannot start, they fail with the reason."""
        async with self.serve().client() as kv, self.serve_on_taken_port().client() as unreachable:
            self.assertEqual(await kv.put("greeting", "hello"), 2)
            with self.assertRaisesRegex(ConnectError, "member default: it has failed: .*already in use"):
                await unreachable.put("greeting", "hello")

    async def test_metrics(self) -> None:
        """A client in the process can read the metrics, too. Without a server, the error names the URL."""
        (port,) = free_ports(1)
        async with self.serve().client() as kv, Client(f"http://127.0.0.1:{port}") as unreachable:
            (found,) = await ask_members(kv.channel)
            self.assertEqual(found.metrics.get("etcd_server_has_leader", None), 1)
            with self.assertRaisesRegex(RPCError, f"cannot read the metrics: .*127.0.0.1:{port}: connection refused"):
                await probe(unreachable.channel)

    async def test_free_ports(self) -> None:
        """Several members can be in one process. With port 0, each has its own ports, which it also publishes."""
        members = [self.serve(name=name, listen_metrics_urls="http://127.0.0.1:0") for name in ("a", "b")]
        for member in members:
            await member.when_ready()
            async with member.client() as kv:
                await kv.put("name", member.config.name)
                (listed,) = (await kv.call(MEMBER_LIST, MemberListRequest(linearizable=True))).members
            self.assertEqual((list(listed.clientURLs), list(listed.peerURLs)), (member.client_urls, member.peer_urls))
        for member in members:
            async with Client(*member.client_urls) as kv:
                found = await kv.get("name")
                assert found is not None
                self.assertEqual(found.value.decode(), member.config.name)
            metrics = await deferToThread(self._get, f"{member.config.listen_metrics_urls[0]}/metrics")
            self.assertIn(b"etcd_server_has_leader 1", metrics)
        self.assertEqual(len({*members[0].client_urls, *members[0].peer_urls, *members[1].client_urls}), 3)

    async def test_cluster(self) -> None:
        """The members of a cluster can be in one process. A watch on one of them shows a change made on another."""
        urls = {name: f"http://127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
        cluster = [f"{name}={url}" for name, url in urls.items()]
        members = [self.serve(name=name, listen_peer_urls=url, initial_cluster=cluster) for name, url in urls.items()]
        for member in members:
            await member.when_ready()
        async with members[0].client() as first, members[1].client() as second:
            async with second.watch("greeting") as changes:
                await first.put("greeting", "hello")
                self.assertEqual((await anext(aiter(changes))).value, b"hello")
            listed = (await second.call(MEMBER_LIST, MemberListRequest(linearizable=True))).members
        self.assertEqual(
            {each.name: list(each.clientURLs) for each in listed},
            {each.config.name: each.client_urls for each in members},
        )

    @staticmethod
    def _get(url: str) -> bytes:
        with urllib.request.urlopen(url, timeout=30) as response:
            body: bytes = response.read()
            return body
