"""What the client port serves to which certificate, over real TLS in memory."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from h2.connection import H2Connection
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import Recorder, Wire, slicer_on
from tests.support.protocols.grpcpeers import Counts, framed
from tests.support.protocols.httpfakes import parse, request
from tests.support.security.pki import issue_user_certificate, renew_certificates, with_own_certificates
from twistedkv.api.rest.site import NoHandlers
from twistedkv.api.standby import RepairEndpoints
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.records import id_of
from twistedkv.app.pki.files.directory import CertificateFiles, KeyPairFiles, read_certificate
from twistedkv.app.pki.files.options import tls_for_clients, tls_for_peers
from twistedkv.config.load import load_config
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.errors import NotServingError
from twistedkv.pb import methods
from twistedkv.protocols.rpc import Call, MethodTable, ServerMethod
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import DER, PEM, key_pem
from twistedkv.protocols.tls.layer import ClientContext, HandshakeLimiter, ServerContext, TLSTransport
from twistedkv.protocols.tls.refusals import HTTP1_REFUSAL, HTTP2_REFUSAL, ConnectionOrigin
from twistedkv.protocols.tls.revocation import INTERVAL_S

METHODS = [each for each in vars(methods).values() if isinstance(each, methods.Method)]
PUT = request("/v3/kv/put", b"{}")


class CertificateTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor, self.home = MemoryReactorClock(), Path(self.mktemp()).absolute() / "pki"
        self.config = config = with_own_certificates(
            load_config({"data-dir": str(self.home.parent), "listen-peer-urls": "https://127.0.0.1:2380"}, {})
        )
        self.files, self.made = OwnFiles(config), CertificateFiles.at(self.home)
        self.called: list[str] = []
        self.seen: list[bytes] = []
        self.ports = self.listen(tls_for_clients(config))

    def listen(self, tls: TLSConfig) -> ClientPorts:
        def handle(call: Call) -> None:
            self.called.append(call.method.path)
            call.reply(b"")

        ports = ClientPorts(
            self.config,
            self.reactor,
            WriteBatch(self.reactor, slicer_on(self.reactor)),
            ServerContext(tls, self.reactor),
            float,
            memory=MemoryAccount(),
            on_client=self.seen.append,
        )
        table = MethodTable(ServerMethod(each, handle) for each in METHODS)
        endpoints = RepairEndpoints()
        ports.serve(table, Counts(), endpoints=endpoints, monitoring=endpoints, rest=NoHandlers(NotServingError()))
        return ports

    def send(self, pair: KeyPairFiles | None, data: bytes, alpn: str = "http/1.1") -> tuple[Recorder, Wire]:
        """Connect to the latest port, and send this if the handshake succeeds. A browser has no ``pair``."""
        files = ("", "") if pair is None else (str(pair.certificate), str(pair.key))
        config, client = TLSConfig(*files, str(self.made.ca.certificate)), Recorder()
        wrap = ClientContext(config, self.reactor, [alpn]).wrap_for("localhost")
        server = self.reactor.tcpServers[-1][1].buildProtocol(None)
        wire = Wire(self.reactor, TLSTransport(client, self.reactor, wrap, HandshakeLimiter()), server)
        wire.pump()
        if client.transport is not None and not client.lost:
            client.transport.write(data)
            wire.pump()
        return client, wire

    def invitation(self) -> KeyPairFiles:
        key, pair = Ed25519PrivateKey.generate(), KeyPairFiles(self.home / "i.crt", self.home / "i.key")
        issuer = self.files.issuer(self.files.authorities()[0])
        assert issuer is not None
        certificate = issuer.invite(key.public_key(), datetime.now(UTC), timedelta(hours=1))
        pair.certificate.write_bytes(certificate.public_bytes(PEM))
        pair.key.write_bytes(key_pem(key))
        return pair

    def test_invitation_over_grpc(self) -> None:
        """Of all methods, an invitation reaches only Redeem, and it does not count as a client."""
        h2 = H2Connection()
        h2.initiate_connection()
        for each in METHODS:
            stream = h2.get_next_available_stream_id()
            head = {":method": "POST", ":scheme": "https", ":authority": "x", ":path": each.path}
            h2.send_headers(stream, [*head.items(), ("content-type", "application/grpc")])
            h2.send_data(stream, framed(b""), end_stream=True)
        calls = h2.data_to_send()
        self.send(self.invitation(), calls, "h2")
        self.assertEqual((self.called, self.seen), ([methods.REDEEM.path], []))
        self.send(self.made.client, calls, "h2")
        self.assertEqual(len(self.called), 1 + len(METHODS))
        self.assertEqual(self.seen, [read_certificate(self.made.client).public_bytes(DER)])

    def test_invitation_over_http(self) -> None:
        """An invitation does not reach the JSON gateway."""
        statuses = [parse(self.send(each, PUT)[0].received)[0] for each in (self.invitation(), self.made.client)]
        self.assertEqual((statuses, self.called), ([404, 200], [methods.PUT.path]))

    def test_peers(self) -> None:
        """With the settings of the peer port, only a peer's certificate gets in, and only until its key is revoked."""
        self.listen(replace(tls_for_peers(self.config), checks_origin=False))
        for each in (self.invitation(), self.made.client, issue_user_certificate(self.home, "root")):
            self.assertEqual(self.send(each, PUT)[0].received, b"")
        self.assertTrue(self.send(self.made.peer, PUT)[0].received)
        self.files.revoke([id_of(read_certificate(self.made.peer))])
        self.reactor.advance(INTERVAL_S)
        self.assertEqual(self.send(self.made.peer, PUT)[0].received, HTTP1_REFUSAL)

    def test_revoked_key(self) -> None:
        """A revocation closes the connections of a key, refuses its later certificates, and is never taken back."""
        ann = issue_user_certificate(self.home, "ann")
        connections = [self.send(each, PUT) for each in (self.made.client, ann)]
        self.files.revoke([id_of(read_certificate(self.made.client))])
        self.files.revoke(["0" * 32])
        self.reactor.advance(INTERVAL_S)
        for _, wire in connections:
            wire.pump()
        self.assertEqual([len(client.lost) for client, _ in connections], [1, 0])
        self.assertEqual(self.ports.certificates(), {read_certificate(ann).public_bytes(DER)})
        renew_certificates(self.home)
        self.assertEqual([self.is_served(each) for each in (self.made.client, ann)], [False, True])

    def revoke(self, pair: KeyPairFiles, *connections: tuple[Recorder, Wire]) -> list[bool]:
        """Revoke a key as a member does. Returns for each connection whether it is closed after the next check."""
        self.files.revoke([id_of(read_certificate(pair))])
        self.ports._tls.revoke([id_of(read_certificate(pair))])
        self.reactor.advance(INTERVAL_S)
        return _closed(connections)

    def is_served(self, pair: KeyPairFiles | None) -> bool:
        return self.send(pair, PUT)[0].received not in (b"", HTTP1_REFUSAL)

    def test_revocations_beside_a_browser(self) -> None:
        """Browsers without a certificate neither hinder revocations nor suffer from them."""
        self.ports = self.listen(replace(tls_for_clients(self.config), admits_browsers=True))
        ann, bob = (issue_user_certificate(self.home, name) for name in ("ann", "bob"))
        connections = [self.send(each, PUT) for each in (None, ann, bob)]
        self.assertEqual(self.revoke(ann, *connections), [False, True, False])
        self.assertEqual(self.revoke(bob, *connections), [False, True, True])
        self.assertEqual([self.is_served(each) for each in (None, ann)], [True, False])

    def test_connection_that_cannot_be_checked(self) -> None:
        """A connection whose check fails is closed. The others are checked, now and after later revocations."""
        ann, bob = (issue_user_certificate(self.home, name) for name in ("ann", "bob"))
        connections = [self.send(each, PUT) for each in (self.made.client, ann, bob)]
        _, first = connections[0]
        self.patch(first.server.protocol, "peer_chain", lambda: 1 / 0)
        self.assertEqual(self.revoke(ann, *connections), [True, True, False])
        self.assertEqual(self.revoke(bob, *connections), [True, True, True])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_revocation_while_the_files_are_unusable(self) -> None:
        """A key is also shut out while the member's own certificate cannot be loaded again."""
        ann = issue_user_certificate(self.home, "ann")
        connections = [self.send(each, PUT) for each in (self.made.client, ann)]
        self.made.server.key.write_text("half written")
        self.assertEqual(self.revoke(ann, *connections), [False, True])
        self.assertFalse(self.is_served(ann))

    def test_revoked_key_without_the_file(self) -> None:
        """A member that cannot write the file of revoked keys refuses them nevertheless."""
        ann = issue_user_certificate(self.home, "ann")
        self.ports._tls.revoke([id_of(read_certificate(ann))])
        self.assertEqual([self.is_served(each) for each in (self.made.client, ann)], [True, False])

    def test_refusal(self) -> None:
        """The holder of a revoked key is told so in its protocol, and its request is not read."""
        self.revoke(self.made.client)
        answers = [self.send(self.made.client, PUT, alpn)[0].received for alpn in ("http/1.1", "h2")]
        self.assertEqual((answers, self.called, self.seen), ([HTTP1_REFUSAL, HTTP2_REFUSAL], [], []))

    def test_enforced_at_once(self) -> None:
        """The ports can be told to close connections now. A spared one is closed by a later check."""
        ann = issue_user_certificate(self.home, "ann")
        connections = [self.send(each, PUT) for each in (self.made.client, ann)]
        _, wire = connections[0]
        context, address = self.ports._tls, wire.server.protocol.getPeer()
        host, port = getattr(address, "host", ""), getattr(address, "port", 0)
        context.revoke([id_of(read_certificate(each)) for each in (self.made.client, ann)])
        with context.enforcement.sparing(ConnectionOrigin(host, port, wire.server.protocol.certificate)):
            self.successResultOf(Deferred.fromCoroutine(context.enforcement.run()))
            self.assertEqual(_closed(connections), [False, True])
            self.reactor.advance(INTERVAL_S)
        self.assertEqual(_closed(connections), [False, True])
        self.reactor.advance(INTERVAL_S)
        self.assertEqual(_closed(connections), [True, True])


def _closed(connections: Sequence[tuple[Recorder, Wire]]) -> list[bool]:
    for _, wire in connections:
        wire.pump()
    return [bool(client.lost) for client, _ in connections]
