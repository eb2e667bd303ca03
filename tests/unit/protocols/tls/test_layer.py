"""TLS over a simulated network: handshakes, errors, timeouts, changed certificates and closing."""

import os
import socket
import ssl
from dataclasses import replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.protocols.fakes import FakeSocket, Recorder, Wire
from tests.support.security.certificates import authority, signed_pair
from tests.support.security.pki import ensure_certificates
from tests.support.security.revocation import revocation_list
from tests.unit.protocols.tls.configs import client_config, server_config
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig, client_context, server_context
from twistedkv.protocols.tls.layer import ClientContext, HandshakeLimiter, ServerContext, TLSTransport, Wrap


class TLSCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.made = ensure_certificates(self.mktemp())
        self.gate = HandshakeLimiter(limit=3)
        self.client, self.server = Recorder(), Recorder()
        self.refused: list[Failure] = []

    def server_end(self, context: ServerContext | None = None) -> TLSTransport:
        context = context or ServerContext(server_config(self.made), self.reactor)
        return TLSTransport(self.server, self.reactor, context.wrap, self.gate)

    def client_end(
        self, config: TLSConfig | None = None, host: str = "localhost", alpn: tuple[str, ...] = ("h2",)
    ) -> TLSTransport:
        context = ClientContext(config or client_config(self.made), self.reactor, alpn)
        return self.wrapped_client(context.wrap_for(host))

    def wrapped_client(self, wrap: Wrap) -> TLSTransport:
        ready: Deferred[None] = Deferred()
        ready.addErrback(self.refused.append)
        return TLSTransport(self.client, self.reactor, wrap, HandshakeLimiter(), ready=ready)

    def connect(self, client: TLSTransport | None = None, server: TLSTransport | None = None, cut: int = 65536) -> Wire:
        wire = Wire(self.reactor, client or self.client_end(), server or self.server_end(), cut)
        wire.pump()
        return wire

    def outgoing(self, protocol: Recorder) -> TLSTransport:
        assert isinstance(protocol.transport, TLSTransport)
        return protocol.transport


class LateCloseNotifyTests(TLSCase):
    def test_last_data_with_close_notify(self) -> None:
        """If the data makes the protocol close gently, the close_notify behind it leaves no timer behind."""
        wire = self.connect()
        server = self.outgoing(self.server)
        self.patch(self.server, "dataReceived", lambda _: server.lose_gently())
        self.patch(server.transport, "loseWriteConnection", lambda: None)
        self.outgoing(self.client).write(b"last words")
        self.outgoing(self.client).loseConnection()
        wire.pump()
        self.assertEqual(self.reactor.getDelayedCalls(), [])


class HandshakeTests(TLSCase):
    def test_both_ends_know_each_other(self) -> None:
        """After the handshake the server knows the client's common name, and both know the protocol."""
        self.connect()
        self.assertEqual((self.client.made, self.server.made), (1, 1))
        server = self.outgoing(self.server)
        self.assertEqual(server.common_name, "twistedkv-client")
        self.assertTrue(server.secure)
        self.assertEqual(server.negotiatedProtocol, b"h2")
        self.assertEqual(self.outgoing(self.client).common_name, "twistedkv-server")
        self.assertEqual(self.reactor.getDelayedCalls(), [])
        self.assertEqual(len(self.gate), 0)

    def test_bytes_pass_however_they_are_cut(self) -> None:
        """Handshake and data work even if one byte arrives at a time."""
        self.server.reply = bytes.upper
        wire = self.connect(cut=1)
        self.outgoing(self.client).write(b"hello")
        wire.pump()
        self.assertEqual(self.client.received, b"HELLO")

    def test_http2_is_preferred(self) -> None:
        """A client that offers both gets HTTP/2; one that offers nothing is served all the same."""
        self.connect(self.client_end(alpn=("http/1.1", "h2")))
        self.assertEqual(self.outgoing(self.server).negotiatedProtocol, b"h2")
        self.client, self.server = Recorder(), Recorder()
        self.connect(self.client_end(alpn=()))
        self.assertIsNone(self.outgoing(self.server).negotiatedProtocol)

    def test_certificate_alone_asks_nothing_of_clients(self) -> None:
        """Without a CA, clients need no certificate."""
        context = ServerContext(server_config(self.made, mutual=False), self.reactor)
        self.connect(self.client_end(client_config(self.made, with_certificate=False)), self.server_end(context))
        self.assertEqual(self.server.made, 1)
        self.assertIsNone(self.outgoing(self.server).common_name)

    def test_revocation_list_asks_nothing_of_clients(self) -> None:
        """With a revocation list but no CA, the server does not ask for client certificates."""
        crl = Path(self.mktemp())
        crl.write_bytes(revocation_list())
        config = replace(server_config(self.made, mutual=False), crl_file=str(crl))
        client = self.client_end(client_config(self.made, with_certificate=False))
        self.connect(client, self.server_end(ServerContext(config, self.reactor)))
        self.assertEqual(self.server.made, 1)

    def test_client_without_certificate_is_refused(self) -> None:
        """With a CA, clients need a certificate. Others get an alert, and the server's protocol is never connected."""
        self.connect(self.client_end(client_config(self.made, with_certificate=False)))
        self.assertEqual(self.server.made, 0)
        self.assertIn("CERTIFICATE_REQUIRED", str(self.client.lost[0].value))
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_client_of_another_ca_is_refused(self) -> None:
        """A client certificate from another CA is refused, and the server logs a warning."""
        warnings = logged_warnings(self)
        other = ensure_certificates(self.mktemp())
        config = TLSConfig(str(other.client.certificate), str(other.client.key), str(self.made.ca.certificate))
        self.connect(self.client_end(config))
        self.assertEqual(self.server.made, 0)
        self.assertIn("UNKNOWN_CA", str(self.client.lost[0].value))
        self.assertEqual(["CERTIFICATE_VERIFY_FAILED" in warning for warning in warnings], [True])

    def test_server_certificate_is_no_client_certificate(self) -> None:
        """A client cannot use a server certificate."""
        config = TLSConfig(str(self.made.server.certificate), str(self.made.server.key), str(self.made.ca.certificate))
        self.connect(self.client_end(config))
        self.assertEqual(self.server.made, 0)

    def test_old_tls_is_refused(self) -> None:
        """A client that only supports TLS 1.1 gets an alert."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.made.ca.certificate)
        context.load_cert_chain(self.made.client.certificate, self.made.client.key)
        context.set_ciphers("ALL:@SECLEVEL=0")
        context.minimum_version, context.maximum_version = ssl.TLSVersion.TLSv1, ssl.TLSVersion.TLSv1_1
        self.connect(self.wrapped_client(lambda i, o: context.wrap_bio(i, o, server_hostname="localhost")))
        self.assertEqual((self.server.made, self.client.made), (0, 0))
        self.assertIn("ALERT_PROTOCOL_VERSION", str(self.refused[0].value))

    def test_wrong_name_is_refused_by_the_client(self) -> None:
        """A client refuses a server whose certificate has another name, and reports the error."""
        self.connect(self.client_end(host="elsewhere.example.org"))
        self.assertEqual((self.client.made, self.server.made), (0, 0))
        self.assertOneFailure(self.refused, ssl.SSLCertVerificationError)

    def test_common_name_is_no_host_name(self) -> None:
        """Like Go, a client does not look for the server's name in the common name of its certificate."""
        server = signed_pair(self.made.ca, Path(self.mktemp()))  # its common name is "peer"
        config = TLSConfig(str(server.certificate), str(server.key))
        self.connect(self.client_end(host="peer"), self.server_end(ServerContext(config, self.reactor)))
        self.assertEqual(self.client.made, 0)
        self.assertOneFailure(self.refused, ssl.SSLCertVerificationError)

    def test_name_with_a_trailing_dot(self) -> None:
        """A trailing dot in the host name, which avoids search domains, is ignored when checking the certificate."""
        self.connect(self.client_end(host="localhost."))
        self.assertEqual((self.client.made, self.refused), (1, []))

    def assertOneFailure(self, failures: list[Failure], kind: type[BaseException]) -> None:
        self.assertEqual(len(failures), 1)
        self.assertIsNotNone(failures[0].check(kind))

    def test_garbage_is_refused(self) -> None:
        """Invalid TLS closes the connection, without an error in the log."""
        plain = Recorder()
        wire = Wire(self.reactor, plain, self.server_end())
        wire.client.write(b"GET / HTTP/1.1\r\n\r\n")
        wire.pump()
        self.assertEqual((len(plain.lost), self.server.made), (1, 0))
        self.assertEqual(len(self.gate), 0)

    def test_silent_client_is_dropped(self) -> None:
        """A client must complete its handshake within ten seconds."""
        silent = Recorder()
        wire = Wire(self.reactor, silent, self.server_end())
        self.reactor.advance(9.9)
        wire.pump()
        self.assertEqual(silent.lost, [])
        self.reactor.advance(0.2)
        wire.pump()
        self.assertEqual(len(silent.lost), 1)
        self.assertEqual((len(self.gate), self.reactor.getDelayedCalls()), (0, []))

    def test_too_many_unfinished_handshakes(self) -> None:
        """With too many unfinished handshakes the oldest is aborted, so new clients can connect."""
        crowd = [Recorder() for _ in range(3)]
        wires = [Wire(self.reactor, silent, self.server_end()) for silent in crowd]
        self.connect()
        for wire in wires:
            wire.pump()
        self.assertEqual(self.server.made, 1)
        self.assertEqual([len(silent.lost) for silent in crowd], [1, 0, 0])

    def test_connection_closes_during_the_handshake(self) -> None:
        """If the connection closes during the handshake, the client is notified."""
        client = self.client_end()
        socket = FakeSocket(self.reactor, client)
        socket.connect()
        socket.connectionLost(Failure(ConnectionDone()))
        self.assertOneFailure(self.refused, ConnectionDone)
        self.assertEqual((self.client.made, self.client.lost), (0, []))

    def test_renegotiation_and_tickets_are_off(self) -> None:
        """The server allows neither renegotiation nor session tickets."""
        context = ServerContext(server_config(self.made), self.reactor).current()
        self.assertTrue(context.options & ssl.OP_NO_RENEGOTIATION)
        self.assertTrue(context.options & ssl.OP_NO_TICKET)
        self.assertEqual(context.num_tickets, 0)
        self.assertEqual(context.minimum_version, ssl.TLSVersion.TLSv1_2)

    def test_tls12_works(self) -> None:
        """The oldest supported version works."""
        context = ClientContext(client_config(self.made), self.reactor).current()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        self.server.reply = bytes.upper
        wire = self.connect(self.wrapped_client(lambda i, o: context.wrap_bio(i, o, server_hostname="localhost")))
        self.outgoing(self.client).write(b"old")
        wire.pump()
        self.assertEqual(self.client.received, b"OLD")


class DataTests(TLSCase):
    def test_one_read_is_one_delivery(self) -> None:
        """All records from one read are delivered together."""
        wire = self.connect()
        client = self.outgoing(self.client)
        for word in (b"a", b"b", b"c"):
            client.write(word)
        wire.pump()
        self.assertEqual((self.server.received, self.server.reads), (b"abc", 1))

    def test_one_write_is_one_send(self) -> None:
        """A write is encrypted and sent before it returns."""
        wire = self.connect()
        before = wire.client.sends
        self.outgoing(self.client).write(b"x" * 1000)
        self.assertEqual(wire.client.sends, before + 1)

    def test_big_writes_arrive_whole(self) -> None:
        """Large data arrives completely through a small buffer, and the producer is paused meanwhile."""
        wire = self.connect()
        data = os.urandom(3_000_000)
        client = self.outgoing(self.client)
        client.registerProducer(self.client, True)
        wire.client.room = 100_000
        client.write(data)
        self.assertTrue(self.client.paused)
        wire.pump()
        self.assertTrue(self.client.paused)
        wire.client.room = 1 << 40
        wire.pump()
        self.assertFalse(self.client.paused)
        self.assertEqual(self.server.received, data)

    def test_paused_reader_is_not_fed(self) -> None:
        """A paused protocol receives no data."""
        wire = self.connect()
        self.outgoing(self.server).pauseProducing()
        self.outgoing(self.client).write(b"abc")
        wire.pump()
        self.assertEqual(self.server.received, b"")
        self.outgoing(self.server).resumeProducing()
        wire.pump()
        self.assertEqual(self.server.received, b"abc")

    def test_tampered_bytes_end_the_connection(self) -> None:
        """A modified record is not delivered, and closes both ends."""
        wire = self.connect()
        self.outgoing(self.client).write(b"secret")
        wire.client.wire[-1] ^= 1
        wire.pump()
        self.assertEqual(self.server.received, b"")
        self.assertRegex(str(self.server.lost[0].value), "BAD_RECORD_MAC|RECORD_LAYER_FAILURE")  # by OpenSSL's version
        self.assertEqual(len(self.client.lost), 1)

    def test_clean_close(self) -> None:
        """Closing sends all data and close_notify; both ends see a clean close."""
        wire = self.connect()
        server = self.outgoing(self.server)
        server.write(b"the end")
        server.loseConnection()
        server.write(b"never")
        wire.pump()
        self.assertEqual(self.client.received, b"the end")
        self.assertIsNotNone(self.client.lost[0].check(ConnectionDone))
        self.assertIsNotNone(self.server.lost[0].check(ConnectionDone))
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_data_with_close_notify(self) -> None:
        """Data that arrives together with close_notify is delivered."""
        wire = self.connect()
        client = self.outgoing(self.client)
        client.write(b"last words")
        client.loseConnection()
        wire.pump()
        self.assertEqual(self.server.received, b"last words")
        self.assertEqual(len(self.server.lost), 1)

    def test_abrupt_end(self) -> None:
        """A close without close_notify is treated as a normal close."""
        wire = self.connect()
        wire.client.abortConnection()
        wire.pump()
        self.assertEqual(len(self.server.lost), 1)

    def test_error_inside_closes_one_connection(self) -> None:
        """If the protocol raises, the error is logged and only its connection is closed."""

        def crash(data: bytes) -> bytes:
            raise RuntimeError("crash")

        self.server.reply = crash
        wire = self.connect()
        self.outgoing(self.client).write(b"x")
        wire.pump()
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
        self.assertEqual((len(self.server.lost), len(self.client.lost)), (1, 1))


class RevocationTests(TLSCase):
    """A client whose certificate, or that of its authority, is revoked by a list."""

    def setUp(self) -> None:
        super().setUp()
        self.root = authority(Path(self.mktemp()))
        self.inter = authority(Path(self.mktemp()), self.root)
        self.pair = signed_pair(self.inter, Path(self.mktemp()), "localhost")
        self.trusted, self.chain, self.crl = (Path(self.mktemp()) for _ in range(3))
        self.trusted.write_bytes(self.root.certificate.read_bytes())
        self.chain.write_bytes(self.pair.certificate.read_bytes() + self.inter.certificate.read_bytes())
        self.crl.write_bytes(revocation_list())
        config = TLSConfig(str(self.chain), str(self.pair.key), str(self.trusted), crl_file=str(self.crl))
        self.context = ServerContext(config, self.reactor)

    def revoke(self, content: bytes) -> None:
        self.crl.write_bytes(content)
        self.reactor.advance(1)  # lists are read once a second

    def gets_in(self, certificate: Path | None = None) -> bool:
        """Whether the client is served when it sends the certificates in this file; all of its own by default."""
        config = TLSConfig(str(certificate or self.chain), str(self.pair.key), str(self.root.certificate))
        self.server = Recorder()
        self.connect(self.client_end(config), self.server_end(self.context))
        return self.server.made == 1

    def test_each_certificate_of_the_chain_counts(self) -> None:
        """A client is refused if its certificate or that of an intermediate authority was revoked."""
        self.assertTrue(self.gets_in())
        for revoked in (self.pair, self.inter):
            self.revoke(revocation_list(revoked.certificate))
            self.assertFalse(self.gets_in())
        self.revoke(revocation_list())
        self.assertTrue(self.gets_in())

    def test_intermediate_authority_that_the_server_has(self) -> None:
        """The client need not send an intermediate authority that the server has; its revocation still counts."""
        self.trusted.write_bytes(self.root.certificate.read_bytes() + self.inter.certificate.read_bytes())
        self.assertTrue(self.gets_in(self.pair.certificate))
        subject = x509.load_pem_x509_certificate(self.root.certificate.read_bytes()).subject
        self.revoke(revocation_list(self.inter.certificate, issuer=subject))
        self.assertFalse(self.gets_in(self.pair.certificate))
        self.trusted.write_bytes(self.inter.certificate.read_bytes())  # nobody is left to trust
        self.reactor.advance(1)
        self.assertFalse(self.gets_in(self.pair.certificate))

    def test_resumed_session(self) -> None:
        """A client of TLS 1.2 cannot get in by resuming a session from before the revocation."""
        context = ClientContext(
            TLSConfig(str(self.chain), str(self.pair.key), str(self.root.certificate)), self.reactor
        ).current()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        session: ssl.SSLSession | None = None
        used: list[ssl.SSLObject] = []

        def wrap(incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> ssl.SSLObject:
            used.append(context.wrap_bio(incoming, outgoing, server_hostname="localhost", session=session))
            return used[-1]

        for resumed in (False, True):
            wire = self.connect(self.wrapped_client(wrap), self.server_end(self.context))
            self.assertEqual(used[-1].session_reused, resumed)
            session = used[-1].session
            self.outgoing(self.client).loseConnection()
            wire.pump()
        self.server = Recorder()
        self.revoke(revocation_list(self.inter.certificate))
        self.connect(self.wrapped_client(wrap), self.server_end(self.context))
        self.assertEqual(self.server.made, 0)

    def test_formats_of_revocation_lists(self) -> None:
        """A list may be in DER or PEM, with text before it; a file may have the lists of several authorities."""
        good, bad = revocation_list(), revocation_list(self.inter.certificate)
        for content in (
            revocation_list(self.inter.certificate, encoding=Encoding.DER),
            good + bad,
            b"\xef\xbb\xbf" + bad,
            b"Certificate Revocation List (CRL):\n    Version 2 (0x1)\n" + bad,
            bad.replace(b"\n", b"\r\n"),
        ):
            self.revoke(good)
            self.assertTrue(self.gets_in())
            self.revoke(content)
            self.assertFalse(self.gets_in(), content[:40])

    def test_file_without_a_list(self) -> None:
        """The error says why the file cannot be used."""
        for content in (b"", b"\n", self.trusted.read_bytes()):
            self.crl.write_bytes(content)
            context = ServerContext(self.context.config, self.reactor)
            error = str(self.assertRaises(CertificateError, context.current))
            self.assertEqual(error, f"revocation list {self.crl}: there is no revocation list in it")

    def test_blocking_connections(self) -> None:
        """The rules also count for sockets that are used without Twisted."""
        self.crl.write_bytes(revocation_list(self.inter.certificate))
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        self.addCleanup(theirs.close)
        config = TLSConfig("", "", str(self.root.certificate), crl_file=str(self.crl))
        context, server = client_context(config), server_context(TLSConfig(str(self.chain), str(self.pair.key)))
        client = context.wrap_socket(ours, server_hostname="localhost", do_handshake_on_connect=False)
        other = server.wrap_socket(theirs, server_side=True, do_handshake_on_connect=False)
        for end in (client, other):
            end.setblocking(False)
            self.addCleanup(end.close)
        self.assertRaises(ssl.SSLWantReadError, client.do_handshake)
        self.assertRaises(ssl.SSLWantReadError, other.do_handshake)
        error = self.assertRaises(ssl.SSLCertVerificationError, client.do_handshake)
        self.assertIn("was revoked", str(error))


class RotationTests(TLSCase):
    def setUp(self) -> None:
        super().setUp()
        self.other = ensure_certificates(self.mktemp())
        self.context = ServerContext(server_config(self.made), self.reactor)
        self.first = self.context.current()

    def replace(self, certificate: bool = True, key: bool = True) -> None:
        for wanted, old, new in (
            (certificate, self.made.server.certificate, self.other.server.certificate),
            (key, self.made.server.key, self.other.server.key),
        ):
            if wanted:
                temporary = Path(self.mktemp())
                temporary.write_bytes(new.read_bytes())
                temporary.replace(old)

    def test_unchanged_files_are_not_read_again(self) -> None:
        """The context is reused while the files do not change."""
        self.reactor.advance(5)
        self.assertIs(self.context.current(), self.first)

    def test_new_files_count_for_new_connections(self) -> None:
        """A second after the files change, new connections use the new certificate."""
        self.replace()
        self.assertIs(self.context.current(), self.first)
        self.reactor.advance(1)
        self.assertIsNot(self.context.current(), self.first)
        self.connect(self.client_end(client_config(self.made)), self.server_end(self.context))
        self.assertEqual(self.client.made, 0)  # the client's CA does not know the new one
        self.assertEqual(len(self.refused), 1)

    def test_half_a_rotation_keeps_the_old_pair(self) -> None:
        """While only the certificate has changed and not its key, the old pair stays in use."""
        self.replace(key=False)
        self.reactor.advance(1)
        self.assertIs(self.context.current(), self.first)
        self.replace(certificate=False)
        self.reactor.advance(1)
        self.assertIsNot(self.context.current(), self.first)

    def test_missing_file_keeps_the_old_pair(self) -> None:
        """If a file is removed, the server continues with the old certificate."""
        self.made.server.key.unlink()
        self.reactor.advance(1)
        self.assertIs(self.context.current(), self.first)

    def test_unusable_files_say_so_at_the_start(self) -> None:
        """If the first load fails, the error names the file in one line."""
        self.made.server.certificate.write_text("nonsense")
        fresh = ServerContext(server_config(self.made), self.reactor)
        self.assertIn("server.crt", str(self.assertRaises(CertificateError, fresh.current)))
        self.made.server.key.unlink()
        missing = str(
            self.assertRaises(CertificateError, ServerContext(server_config(self.made), self.reactor).current)
        )
        self.assertTrue(missing.endswith(f"No such file or directory: '{self.made.server.key}'"), missing)
        nothing = ServerContext(TLSConfig(), self.reactor)
        self.assertRaises(CertificateError, nothing.current)
        half = ClientContext(TLSConfig(cert_file="client.crt"), self.reactor)
        self.assertRaises(CertificateError, half.current)
        no_ca = ClientContext(TLSConfig(trusted_ca_file="missing.crt"), self.reactor)
        self.assertIn("missing.crt", str(self.assertRaises(CertificateError, no_ca.current)))

    def test_connection_without_usable_files_is_dropped(self) -> None:
        """Without a usable certificate, connections are closed and the reason is logged once."""
        self.made.server.certificate.write_text("nonsense")
        fresh = ServerContext(server_config(self.made), self.reactor)
        plain = Recorder()
        Wire(self.reactor, plain, self.server_end(fresh)).pump()
        self.assertEqual((len(plain.lost), self.server.made), (1, 0))
