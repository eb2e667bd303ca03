"""``certs rotate-ca`` with a real channel to a cluster in memory, and the proxies in an invitation."""

from collections.abc import Callable
from contextlib import redirect_stdout
from io import StringIO

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.reconcilers import ReconcilerCase, peer_with
from tests.support.selection import slow
from twistedkv.admin.users.invitations import proxies_among
from twistedkv.app.member.client import own_endpoint
from twistedkv.app.member.ports import log_failure
from twistedkv.app.pki.cluster.records import id_of
from twistedkv.cli.admin.clustercerts import RotationMonitor
from twistedkv.cli.failures import CommandError
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import CallPeer, MethodTable
from twistedkv.protocols.sockets.writebatch import WriteBatch


class ProxyTests(SynchronousTestCase):
    def test_only_what_others_may_need(self) -> None:
        """An invitation gets a load balancer, but no loopback address, and nothing if a member is reached directly."""
        for used, expected in {
            "lb.example:443": ["https://lb.example:443"],
            "https://127.0.0.1:2379 unixs://socket http://lb.example": [],
            "https://10.0.0.9:2379 https://10.0.0.1:2379": [],
        }.items():
            endpoints = [Endpoint.parse(text, secure=True) for text in used.split()]
            self.assertEqual(proxies_among(endpoints, ["https://10.0.0.1:2379"]), expected)


class RotationTests(ReconcilerCase):
    """The command runs with the ``client.crt`` of member 1."""

    def setUp(self) -> None:
        super().setUp()
        self.found()
        self.old = self.files[1].authorities()
        self.output = StringIO()
        self.port = HTTPPort(self.clock, self.serve, None, WriteBatch(self.clock))

    def tearDown(self) -> None:
        self.port.stop()
        super().tearDown()

    def serve(self, peer: CallPeer) -> GrpcServerConnection:
        return GrpcServerConnection(MethodTable(self.methods[1].values()), peer, HTTP2Limits(), 1 << 20, log_failure)

    async def accept(self) -> IProtocol:
        return self.port.build(None, peer_with(self.files[1].certificates()[-1]))

    def rotate(self, *, is_forced: bool = False, confirm: Callable[[], None] | None = None) -> Deferred[None]:
        """Run the command until it has ended."""
        ended = []

        async def run() -> None:
            cert_file = str(self.home(1) / "client.crt")
            try:
                async with Channel([own_endpoint("m1", self.accept)], self.clock) as channel:
                    await RotationMonitor(
                        channel, cert_file=cert_file, is_forced=is_forced, timeout_s=10, confirm=confirm
                    ).run()
            finally:
                ended.append(True)

        with redirect_stdout(self.output):
            running = Deferred.fromCoroutine(run())
            self.until(lambda: ended)
        return running

    def assert_replaced(self) -> None:
        self.assertEqual(self.registry.authority.stage, pb.STEADY)
        self.until_stage(pb.STEADY)
        (new,) = self.files[1].authorities()
        self.assertNotIn(new, self.old)

    @slow
    def test_asks_once(self) -> None:
        """The user is asked once, while both CAs are trusted. Without a terminal, no line is printed twice."""
        asked_in = []
        self.successResultOf(self.rotate(confirm=lambda: asked_in.append(self.registry.authority.stage)))
        self.assert_replaced()
        self.assertEqual(asked_in, [pb.CLIENTS])
        lines = self.output.getvalue().splitlines()
        self.assertEqual((len([each for each in lines if not each.startswith(" ")]), len(set(lines))), (3, len(lines)))

    @slow
    def test_user_declines(self) -> None:
        """If the user says no, both CAs stay, and the next command continues with the same new CA."""

        def decline() -> None:
            raise CommandError("no")

        self.failureResultOf(self.rotate(confirm=decline), CommandError)
        self.run_for(10.0)
        _, new = self.files[1].authorities()
        self.successResultOf(self.rotate())
        self.assert_replaced()
        self.assertEqual(self.files[1].authorities(), [new])

    @slow
    def test_names_who_is_late(self) -> None:
        """After its timeout the command names a client with the old CA, and succeeds once that has renewed."""
        shop = self.user("shop")
        self.assertIn("shop", str(self.failureResultOf(self.rotate(), CommandError).value))
        self.assertFalse(self.registry.authority.finishes)
        self.renewed(shop)
        self.successResultOf(self.rotate())
        self.assert_replaced()
        self.assertEqual(self.registry.revoked, set())

    @slow
    def test_force_after_finish(self) -> None:
        """``--force`` also ends a replacement that an earlier command has told to finish, and revokes who is late."""
        shop = self.user("shop")
        self.answer("Rotate", pb.RotateRequest())
        self.answer("Rotate", pb.RotateRequest(finishes=True))
        self.successResultOf(self.rotate(is_forced=True))
        self.assert_replaced()
        self.assertEqual(self.registry.revoked, {id_of(shop)})
