"""Addresses of servers, and what a user reads when one cannot be reached."""

import os
import ssl
from datetime import UTC, datetime, timedelta
from typing import Any

from twisted.internet.endpoints import HostnameEndpoint, TCP4ClientEndpoint, TCP6ClientEndpoint, UNIXClientEndpoint
from twisted.internet.error import ConnectionAborted, ConnectionRefusedError, DNSLookupError, NoRouteError, TimeoutError
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.security.pki import ensure_certificates
from twistedkv.app.pki.files.directory import CertificateFiles
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError, Endpoint, SettingNames
from twistedkv.pb.methods import RANGE
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig
from twistedkv.protocols.tls.layer import ServerContext


class EndpointTests(SynchronousTestCase):
    def test_parse(self) -> None:
        """Scheme and port may be left out."""
        for text, host, port, secure, socket in (
            ("10.0.0.1", "10.0.0.1", 2379, True, ""),
            (" kv.example:7 ", "kv.example", 7, True, ""),
            ("http://kv.example/", "kv.example", 2379, False, ""),
            ("https://[::1]:7", "::1", 7, True, ""),
            ("unix:///run/kv", "localhost", 0, False, "/run/kv"),
            ("unixs://kv", "localhost", 0, True, "kv"),
        ):
            parsed = Endpoint.parse(text, secure=True)
            self.assertEqual((parsed.host, parsed.port, parsed.secure, parsed.socket), (host, port, secure, socket))
            self.assertEqual(str(parsed), text)

    def test_invalid(self) -> None:
        """Invalid addresses are refused."""
        for text in ("", ":2379", "http://", "kv:port", "kv:65536", "ftp://kv", "http://kv/path", "::1", "unix://"):
            self.assertRaises(ValueError, Endpoint.parse, text)

    def test_authority(self) -> None:
        """IPv6 addresses are in brackets."""
        texts = ("[::1]:7", "kv:7", "unix:///run/kv")
        self.assertEqual([Endpoint.parse(text).authority for text in texts], ["[::1]:7", "kv:7", "localhost"])

    def test_dial(self) -> None:
        """Unix sockets, IP addresses and host names have different endpoints in Twisted."""
        kinds = {
            "unix:///run/kv": UNIXClientEndpoint,
            "127.0.0.1": TCP4ClientEndpoint,
            "[::1]": TCP6ClientEndpoint,
            "kv.example": HostnameEndpoint,
        }
        reactor = MemoryResolver()
        dialled = {text: type(Endpoint.parse(text).dial(reactor, 1.0)) for text in kinds}
        self.assertEqual(dialled, kinds)


class ReasonTests(SynchronousTestCase):
    def reason(self, error: BaseException | None, text: str = "https://kv") -> tuple[str, bool]:
        explained = ConnectError.of(Endpoint.parse(text), error)
        return explained.text.removeprefix(f"{text}: "), explained.permanent

    def test_network(self) -> None:
        """Another attempt may succeed after errors of the network."""
        for error, words in (
            (ConnectionRefusedError(), "connection refused"),
            (DNSLookupError(), "cannot be resolved"),
            (TimeoutError(), "timed out"),
            (ConnectionAborted(), "does not respond"),
            (NoRouteError(113, "No route to host"), "No route to host"),
            (None, "closed the connection"),
        ):
            reason, permanent = self.reason(error)
            self.assertIn(words, reason)
            self.assertFalse(permanent)

    def test_member_of_another_user(self) -> None:
        """sudo helps only if the member is on this machine, and the user is not root."""
        self.patch(os, "geteuid", lambda: 0)
        self.assertNotIn("sudo", self.reason(None, "http://127.0.0.1:2379")[0])
        self.patch(os, "geteuid", lambda: 1000)
        self.assertIn("sudo", self.reason(None, "http://127.0.0.1:2379")[0])
        self.assertNotIn("sudo", self.reason(None, "http://kv:2379")[0])

    def test_certificates(self) -> None:
        """OpenSSL's error codes are explained, with what to do."""
        for code, words in (
            (10, "has expired"),
            (9, "check this machine's clock"),
            (19, "unknown authority"),
            (62, "another name"),
            (7, "was refused"),
        ):
            error = ssl.SSLCertVerificationError(1, "certificate verify failed")
            error.verify_code, error.verify_message = code, "why"
            reason, permanent = self.reason(error)
            self.assertIn(words, reason)
            self.assertTrue(permanent)

    def test_other_tls_errors(self) -> None:
        """Unknown errors have OpenSSL's text."""
        error = ssl.SSLError(1, "[SSL] odd")
        error.reason = "BAD_LUCK"
        self.assertEqual(self.reason(error), ("TLS failed: bad luck", True))

    def test_files(self) -> None:
        """The error for a file that cannot be loaded names the file."""
        self.assertEqual(self.reason(CertificateError("no such file: ca.crt")), ("no such file: ca.crt", True))


class HandshakeTests(MemoryClusterCase):
    """Reasons as they arise between a real client and a real server."""

    def setUp(self) -> None:
        super().setUp()
        self.made = ensure_certificates(self.mktemp())
        self.ca = str(self.made.ca.certificate)

    def serve(self, client_ca: str = "") -> None:
        server = self.made.server
        config = TLSConfig(str(server.certificate), str(server.key), client_ca)
        self.cluster.tls = ServerContext(config, self.cluster.reactor)

    def call(self, url: str = "https://127.0.0.1:1", **options: Any) -> Any:
        channel = Channel([Endpoint.parse(url)], self.cluster.reactor, **options)
        self.channels.append(channel)
        return self.begin(channel.unary(RANGE, RangeRequest(key=b"k")))

    def assertReason(self, call: Any, words: str) -> None:
        error = self.failureResultOf(call, ConnectError).value
        self.assertIn(words, error.text)
        self.assertTrue(error.permanent)

    def test_it_works(self) -> None:
        """With the right CA and client certificate, the call succeeds."""
        self.serve(self.ca)
        client = self.made.client
        tls = TLSConfig(str(client.certificate), str(client.key), self.ca)
        self.successResultOf(self.call(tls=tls))

    def test_unknown_authority(self) -> None:
        """A certificate from an unknown CA is refused, unless verification is off."""
        self.serve()
        other: CertificateFiles = ensure_certificates(self.mktemp())
        tls = TLSConfig("", "", str(other.ca.certificate))
        self.assertReason(self.call(tls=tls), "unknown authority; specify its CA file (ca_file)")
        names = SettingNames("--cacert")
        self.assertReason(self.call(tls=tls, setting_names=names), "specify its CA file (--cacert)")
        self.successResultOf(self.call(verify=False))

    def test_schemes(self) -> None:
        """The error for a wrong scheme names the right one."""
        call = self.call()
        self.cluster.advance(2.0)
        self.assertIn("use http://", self.failureResultOf(call, ConnectError).value.text)
        self.serve()
        self.assertReason(self.call("http://127.0.0.1:1"), "use https://")

    def test_client_certificates(self) -> None:
        """The error says whether the client certificate is missing, or not trusted by the server."""
        self.serve(self.ca)
        self.assertReason(self.call(tls=TLSConfig("", "", self.ca)), "requires a client certificate")
        other = ensure_certificates(self.mktemp()).client
        tls = TLSConfig(str(other.certificate), str(other.key), self.ca)
        self.assertReason(self.call(tls=tls), "rejected the client certificate")

    def test_expired_client_certificate(self) -> None:
        """An expired client certificate is reported as such, and not as one from an unknown CA."""
        old = ensure_certificates(self.mktemp(), now=datetime.now(UTC) - timedelta(days=500))
        self.serve(str(old.ca.certificate))
        tls = TLSConfig(str(old.client.certificate), str(old.client.key), self.ca)
        self.assertReason(self.call(tls=tls), "the client certificate has expired")


class MemoryResolver:
    """A reactor as far as HostnameEndpoint looks at it."""

    nameResolver = None
