"""HTTP/1.1 requests: responses, time limits, kept connections, and which certificates are accepted."""

import os
import ssl
import warnings
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization as pem
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IProtocol
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.fakes import Recorder, Wire
from tests.support.security.certificates import authority, signed_pair
from twistedkv.app.pki.files.directory import KeyPairFiles
from twistedkv.client.transport.channel import CONNECT_TIMEOUT_S, TIMEOUT_S, Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.http import HTTPClient, HTTPResponse
from twistedkv.errors import Code, RPCError
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import RELOAD_INTERVAL_S, HandshakeLimiter, ServerContext, TLSTransport

_OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class HTTPCase(SynchronousTestCase):
    """A client and the connections that it makes, in memory."""

    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.wires: list[Wire] = []

    def tearDown(self) -> None:
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def accept(self, server: IProtocol) -> None:
        """Connect the client's pending attempt to ``server``."""
        _, _, factory, *_ = self.reactor.tcpClients.pop()
        self.wires.append(Wire(self.reactor, factory.buildProtocol(None), server))
        self.pump()

    def pump(self, seconds: float = 0) -> None:
        self.reactor.advance(seconds)
        for wire in self.wires:
            wire.pump()

    def reason(self, reply: Deferred[HTTPResponse]) -> str:
        """Why a request has failed. Its connection must be closed."""
        error = self.failureResultOf(reply, RPCError).value
        self.assertEqual(error.code, Code.UNAVAILABLE)
        self.assertFalse(any(wire.client.connected for wire in self.wires))
        return error.text


class RequestTests(HTTPCase):
    def begin(self, is_bulk: bool = False) -> Deferred[HTTPResponse]:
        """Make a client, and send its first request to :attr:`server`."""
        channel = Channel([Endpoint.parse("http://127.0.0.1:2379")], self.reactor)
        self.client = HTTPClient(channel, channel.endpoints[0], is_bulk=is_bulk)
        self.server = Recorder()
        reply = self.put()
        self.accept(self.server)
        return reply

    def put(self) -> Deferred[HTTPResponse]:
        return Deferred.fromCoroutine(self.client.request("PUT", "/a", b"value=1", {"X-Name": "x"}))

    def respond(self, data: bytes, close: bool = False) -> None:
        self.server.transport.write(data)
        if close:
            self.server.transport.loseConnection()
        self.pump()

    def test_response(self) -> None:
        """The response is returned when it is complete, and the connection is closed."""
        reply = self.begin()
        self.assertRegex(self.server.received, rb"(?s)^PUT /a HTTP/1.1\r\n.*X-Name: x\r\n.*\r\nvalue=1$")
        self.respond(b"HTTP/1.1 503 Unavailable\r\nContent-Length: 4\r\nDate: now\r\n\r\nsi")
        self.assertNoResult(reply)
        self.respond(b"ck")
        self.assertEqual(self.successResultOf(reply), HTTPResponse(503, b"sick", "now", None))
        self.assertTrue(self.server.lost)

    def test_body_without_a_length(self) -> None:
        """Without a length, the body ends with the connection (RFC 9112 §6.3)."""
        reply = self.begin()
        self.respond(b"HTTP/1.0 200 OK\r\n\r\nall", close=True)
        self.assertEqual(self.successResultOf(reply).body, b"all")

    def test_silence(self) -> None:
        """The time limit is for the whole request, wherever the server stops."""
        for sent in (b"", _OK[:10], _OK[:-1]):
            reply = self.begin()
            self.pump(TIMEOUT_S - 1)
            self.respond(sent)
            self.pump(1)
            self.assertEqual(self.reason(reply), "http://127.0.0.1:2379 has not answered an HTTP request within 5 s")

    def test_cancel(self) -> None:
        """A request that its caller cancels is no failure of the server, and closes its connection."""
        for sent in (b"", _OK[:-1]):
            reply = self.begin(is_bulk=True)
            self.respond(sent)
            reply.cancel()
            self.pump()
            self.failureResultOf(reply, CancelledError)
            self.assertTrue(self.server.lost)
        connecting = self.put()
        connecting.cancel()
        self.failureResultOf(connecting, CancelledError)

    def test_invalid_responses(self) -> None:
        """A response that is cut off, or is not HTTP, is an error that says why."""
        for sent, why in ((_OK[:-1], "connection was closed"), (b"SSH-2.0\r\n", "wrong number of parts")):
            reply = self.begin()
            self.respond(sent, close=True)
            self.assertRegex(self.reason(reply), f"^http://127.0.0.1:2379 does not respond by HTTP: .*{why}")

    def test_slow_bulk_response(self) -> None:
        """A bulk response may take longer than the time limit while its data keep arriving."""
        reply = self.begin(is_bulk=True)
        for piece in (_OK[:-1], _OK[-1:]):
            self.pump(TIMEOUT_S - 1)
            self.respond(piece)
        self.assertEqual(self.successResultOf(reply).body, b"ok")
        closing = Deferred.fromCoroutine(self.client.close())
        self.pump()
        self.successResultOf(closing)
        self.assertTrue(self.server.lost)

    def test_kept_connection(self) -> None:
        """Bulk requests share a connection. If the server has closed it, a request is repeated once."""
        self.begin(is_bulk=True)
        self.respond(_OK)
        reply = self.put()
        self.pump()
        self.respond(b"", close=True)
        self.assertEqual(self.server.received.count(b"value=1"), 2)
        self.server = Recorder()
        self.accept(self.server)
        self.assertTrue(self.server.received.endswith(b"value=1"))
        self.respond(b"", close=True)
        self.assertIn("does not respond by HTTP", self.reason(reply))

    def test_nobody_listens(self) -> None:
        """A refused connection is explained as for gRPC."""
        self.begin()
        self.respond(_OK)
        reply = self.put()
        self.reactor.tcpClients.pop()[2].clientConnectionFailed(None, Failure(ConnectionRefusedError()))
        self.assertEqual(self.reason(reply), "http://127.0.0.1:2379: connection refused: no server is listening there")


class _NamedEndpoint(Endpoint):
    """Connects without resolving its host."""

    def dial(self, reactor: Any, timeout_s: float) -> Any:
        return Endpoint.parse("127.0.0.1").dial(reactor, timeout_s)


class CertificateTests(HTTPCase):
    """Requests by pyOpenSSL accept and refuse what gRPC calls do, which use the standard library."""

    def setUp(self) -> None:
        super().setUp()
        self.root = authority(Path(self.mktemp()))
        self.trust = TLSConfig(trusted_ca_file=str(self.root.certificate))
        self.serve("127.0.0.1")
        self.enterContext(warnings.catch_warnings())
        warnings.simplefilter("error", DeprecationWarning)

    def pair(self, *names: str, issuer: KeyPairFiles | None = None, **options: Any) -> KeyPairFiles:
        return signed_pair(issuer or self.root, Path(self.mktemp()), *names, **options)

    def serve(self, *names: str, client_ca: str = "", **options: Any) -> None:
        self.own = self.pair(*names, **options)
        self.context = ServerContext(TLSConfig(str(self.own.certificate), str(self.own.key), client_ca), self.reactor)

    def channel(self, host: str = "127.0.0.1", tls: TLSConfig | None = None, verify: bool = True) -> Channel:
        return Channel([_NamedEndpoint("server", host, 1, secure=True)], self.reactor, tls or self.trust, verify)

    def ask(self, channel: Channel, server: IProtocol | None = None) -> Deferred[HTTPResponse]:
        reply = Deferred.fromCoroutine(HTTPClient(channel, channel.endpoints[0]).request("GET", "/"))
        self.inner = Recorder(lambda data: _OK)
        self.server = TLSTransport(self.inner, self.reactor, self.context.wrap, HandshakeLimiter())
        if self.reactor.tcpClients:
            self.accept(server or self.server)
        return reply

    def assertAccepted(self, channel: Channel) -> None:
        self.assertEqual(self.successResultOf(self.ask(channel)).body, b"ok")

    def assertRefused(self, channel: Channel, words: str) -> None:
        self.assertIn(words, self.reason(self.ask(channel)))
        self.assertEqual(self.inner.received, b"", "the request may contain a password")

    def test_certificate_of_the_server(self) -> None:
        """The response has the server's certificate, also if it was not verified."""
        wanted = ssl.PEM_cert_to_DER_cert(self.own.certificate.read_text())
        for channel in (self.channel(), self.channel("another.example", TLSConfig(), verify=False)):
            self.assertEqual(self.successResultOf(self.ask(channel)).certificate, wanted)
            self.assertEqual(self.server.negotiatedProtocol, b"http/1.1")

    def test_names(self) -> None:
        """The host must match a subject alternative name. Unusual names beside that one do no harm."""
        self.serve("::1", "10.0.0.1", "*.local", "*.example.com", "Kv.test", "xn--bcher-kva.test", common_name="cn")
        for host in ("::1", "10.0.0.1", "a.example.com", "a.example.com.", "kv.TEST", "bücher.test"):
            self.assertAccepted(self.channel(host))
        for host in ("example.com", "a.b.example.com", "a.local", "cn"):
            self.assertRefused(self.channel(host), f"Hostname mismatch, certificate is not valid for '{host}'. Only")
        for host in ("::2", "10.0.0.2"):
            self.assertRefused(self.channel(host), "is for another name: IP address mismatch")
        self.serve(common_name="localhost")
        self.assertRefused(self.channel("localhost"), "is for another name")

    def test_server_name_indication(self) -> None:
        """A name is sent to the server, but an address is not (RFC 6066 §3)."""
        self.serve("kv.test", "10.0.0.1")
        sent: list[str | None] = []
        self.context.current().sni_callback = lambda connection, name, context: sent.append(name)
        self.assertAccepted(self.channel("kv.test."))
        self.assertAccepted(self.channel("10.0.0.1"))
        self.assertEqual(sent, ["kv.test", None])

    def test_authorities(self) -> None:
        """Each certificate in the CA file is trusted, and no other. The name is checked in any case."""
        middle = authority(Path(self.mktemp()), self.root)
        self.serve("127.0.0.1", issuer=middle)
        self.assertRefused(self.channel(), "signed by an unknown authority; specify its CA file (ca_file)")
        for trusted in (middle, self.own):
            tls = TLSConfig(trusted_ca_file=str(trusted.certificate))
            self.assertAccepted(self.channel(tls=tls))
            self.assertRefused(self.channel("10.0.0.1", tls), "is for another name")

    def test_authorities_of_the_system(self) -> None:
        """The system's authorities are trusted only if there is no CA file."""
        self.assertRefused(self.channel(tls=TLSConfig()), "unknown authority")
        self.patch(os, "environ", {"SSL_CERT_FILE": str(self.root.certificate)})
        self.assertAccepted(self.channel(tls=TLSConfig()))
        other = authority(Path(self.mktemp()))
        self.assertRefused(self.channel(tls=TLSConfig(trusted_ca_file=str(other.certificate))), "certificate")

    def test_expired(self) -> None:
        """An expired certificate is refused."""
        self.serve("127.0.0.1", lifetime=timedelta(minutes=-1))
        self.assertRefused(self.channel(), "server: the server's certificate has expired")

    def test_unreadable(self) -> None:
        """A trusted certificate whose names cannot be read is refused."""
        der = ssl.PEM_cert_to_DER_cert(self.own.certificate.read_text())
        version = bytes.fromhex("a003020102")
        self.own.certificate.write_text(ssl.DER_cert_to_PEM_cert(der.replace(version, version[:-1] + b"\x07", 1)))
        self.assertRefused(self.channel(tls=TLSConfig(trusted_ca_file=str(self.own.certificate))), "cannot be read")

    def test_client_certificate(self) -> None:
        """The client sends its certificate with the chain in its file. Changed files apply to new connections."""
        self.serve("127.0.0.1", client_ca=self.trust.trusted_ca_file)
        self.assertRefused(self.channel(), "requires a client certificate (cert_file and key_file)")
        middle = authority(Path(self.mktemp()), self.root)
        own = self.pair(issuer=middle, common_name="ann")
        channel = self.channel(tls=replace(self.trust, cert_file=str(own.certificate), key_file=str(own.key)))
        self.assertRefused(channel, "rejected the client certificate")
        own.certificate.write_text(own.certificate.read_text() + middle.certificate.read_text())
        self.pump(RELOAD_INTERVAL_S)
        self.assertAccepted(channel)
        self.assertEqual(self.server.common_name, "ann")

    def test_unusable_files(self) -> None:
        """The error names the file. Nobody is asked for the password of an encrypted key."""
        self.assertRefused(self.channel(tls=TLSConfig(trusted_ca_file="missing.crt")), "trusted CA missing.crt")
        own = self.pair()
        key = pem.load_pem_private_key(own.key.read_bytes(), None)
        encryption = pem.BestAvailableEncryption(b"secret")
        own.key.write_bytes(key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, encryption))
        tls = TLSConfig(str(own.certificate), str(own.key))
        self.assertRefused(self.channel(tls=tls), f"{own.key}: the key is encrypted")

    def test_server_without_tls(self) -> None:
        """The error says whether the server responds without TLS, or not at all."""
        plain = Recorder(lambda data: b"HTTP/1.1 400 Bad Request\r\n\r\n")
        self.assertIn("does not use TLS; use http://", self.reason(self.ask(self.channel(), plain)))
        reply = self.ask(self.channel(), Recorder())
        self.pump(CONNECT_TIMEOUT_S)
        self.assertEqual(self.reason(reply), "server: the server does not respond")

    def test_cancelled_handshake(self) -> None:
        """Cancelling a request during the handshake closes its connection."""
        silent = Recorder()
        reply = self.ask(self.channel(), silent)
        reply.cancel()
        self.pump()
        self.failureResultOf(reply, CancelledError)
        self.assertTrue(silent.lost)
