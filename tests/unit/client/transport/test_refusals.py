"""Users with fewer permissions than an optional request needs are not refused again and again."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.support.memorycluster import MemoryClusterCase
from twistedkv.client import Client, Instance
from twistedkv.client.discovery.statuses import STATUSES, maintenance_key
from twistedkv.client.transport import refusals
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.methods import LEASE_LEASES
from twistedkv.pb.rpc_pb2 import LeaseLeasesRequest


class RefusalTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.kv = Client.over(self.channel())
        self.is_refused: Callable[[Any], bool] = lambda request: False
        self.refused = 0
        unary = self.kv.channel.unary

        async def call(method: Any, request: Any, *more: Any, **options: Any) -> Any:
            if self.is_refused(request):
                self.refused += 1
                raise PermissionDeniedError
            return await unary(method, request, *more, **options)

        self.patch(self.kv.channel, "unary", call)

    def test_services(self) -> None:
        """A program that polls a service is refused its statuses once, and gets them some time after a grant."""
        web = Instance("web", "10.0.0.5:80")
        self.run_now(self.kv.put(web.key, web.encoded()))
        self.run_now(self.kv.put(maintenance_key(web), ""))
        self.is_refused = lambda request: request.key.startswith(STATUSES)
        self.assertEqual([self.run_now(self.kv.services("web")) for _ in range(5)], [[web]] * 5)
        self.assertEqual(self.refused, 1)
        self.is_refused = lambda request: False
        self.cluster.advance(refusals.REMEMBERED_S + 1)
        self.assertEqual(self.run_now(self.kv.services("web")), [])

    def test_only_write(self) -> None:
        """A user who may only write is refused the previous value once, for any number of keys."""
        self.is_refused = lambda request: getattr(request, "prev_kv", False)
        for key in "abc":
            self.run_now(self.kv.put(key, "", ttl_s=60))
            self.assertTrue(self.run_now(self.kv.delete(key)))
        self.assertEqual(self.refused, 1)

    def test_forbidden_key(self) -> None:
        """After a key that may not be written at all, the leases of other keys are still revoked."""
        self.is_refused = lambda request: getattr(request, "key", b"") == b"forbidden"
        self.failureResultOf(self.begin(self.kv.delete("forbidden")), PermissionDeniedError)
        self.run_now(self.kv.put("k", "", ttl_s=60))
        self.run_now(self.kv.delete("k"))
        self.assertFalse(self.run_now(self.kv.call(LEASE_LEASES, LeaseLeasesRequest())).leases)

    def test_limit(self) -> None:
        """The oldest refusal makes room."""
        self.patch(refusals, "MAX_REMEMBERED", 2)
        remembered = self.kv.channel.refusals
        for what in "abac":
            remembered.add(what)
        self.assertEqual([what for what in "abc" if what in remembered], ["a", "c"])
