"""Users with fewer permissions than an optional request needs are not refused again and again.

The error for a denied request names its keys.
"""

from collections.abc import Callable
from typing import Any

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Client, Instance
from twistedkv.client.discovery.statuses import STATUSES, maintenance_key
from twistedkv.client.transport import refusals
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import LEASE_LEASES, RANGE_STREAM, TXN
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


class DeniedKeyTests(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.member.add_user("ada")
        self.cluster.require_login()
        self.kv = Client.over(self.channel(user="ada", password="pw"))

    def denial(self, call):
        error = self.failureResultOf(self.begin(call), PermissionDeniedError).value
        self.assertEqual((type(error), error.text), (PermissionDeniedError, "etcdserver: permission denied"))
        return str(error)

    def test_calls(self):
        """Each kind of call names its key or prefix, and keeps etcd's text."""
        kv = self.kv

        async def scan():
            return [pair async for pair in kv.scan("p/")]

        async def stream():
            call = await kv.channel.stream(RANGE_STREAM)
            call.send(pb.RangeRequest(key=b"a", range_end=b"c"))
            call.half_close()
            await anext(call)

        for begin, expected in (
            (lambda: kv.get("a"), "read the key 'a'"),
            (lambda: kv.put("a", "v"), "write the key 'a'"),
            (lambda: kv.delete("a"), "write the key 'a'"),
            (scan, "read the prefix 'p/'"),
            (stream, "from 'a' up to 'c'"),
            (kv.watch("w").__aenter__, "read the key 'w'"),
            (kv.mirror("m/").__aenter__, "read the prefix 'm/'"),
            (kv.lock("l").__aenter__, "the prefix 'l/'"),
            (lambda: kv.services("web"), "read the prefix 'services/web/'"),
            (kv.catalog().__aenter__, "read the prefix 'services/'"),
            (kv.register(Instance("web", "10.0.0.5:80")).__aenter__, "write the prefix 'services/web/'"),
        ):
            self.assertIn(expected, self.denial(begin()))

    def test_transaction(self):
        """The keys of comparisons, of both branches and of nested transactions are listed, up to a limit."""
        nested = pb.TxnRequest(failure=[{"request_put": {"key": b"c"}}])
        request = pb.TxnRequest(
            compare=[{"key": b"a"}], success=[{"request_range": {"key": b"b"}}], failure=[{"request_txn": nested}]
        )
        text = self.denial(self.kv.call(TXN, request))
        for expected in ("read the key 'a'", "read the key 'b'", "write the key 'c'"):
            self.assertIn(expected, text)
        many = pb.TxnRequest(success=[{"request_put": {"key": b"%d" % number}} for number in range(100)])
        self.assertIn("90 more", self.denial(self.kv.call(TXN, many)))

    def test_awkward_keys(self):
        """Binary keys and control characters are escaped, and long keys are shortened."""
        self.assertIn(r"'\xff\n'", self.denial(self.kv.get(b"\xff\n")))
        self.assertIn(r"'é\x1b'", self.denial(self.kv.get("é\x1b")))
        text = self.denial(self.kv.get(f"start{'x' * 10_000}end"))
        self.assertRegex(text, r"'startx{1,100}\.\.\.x{1,100}end'")
