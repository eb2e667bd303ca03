"""Which certificates a listener takes for those of workloads, over real TLS in memory."""

from __future__ import annotations

import codecs
import contextlib
import ssl
from dataclasses import replace
from pathlib import Path
from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import ensure_certificates, renew_certificates
from tests.support.security.platforms import WEB, PlatformCA
from tests.unit.protocols.tls.configs import server_config
from twistedkv.app.pki.files.directory import KeyPairFiles, read_certificate
from twistedkv.protocols.tls.certificates import workload_of
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig, client_context
from twistedkv.protocols.tls.issued import CA_NAME, DER
from twistedkv.protocols.tls.layer import RELOAD_INTERVAL_S, ServerContext
from twistedkv.protocols.tls.spiffe import check_id, has_spiffe_id

INVALID_IDS = (
    *("spiffe://example.org", "spiffe://example.org/", "spiffe:///a", "spiffe://example.org/a/", "spiffe://a//b"),
    *("spiffe://Example.org/a", "spiffe://example.org:1/a", "spiffe://me@example.org/a", "SPIFFE://example.org/a"),
    *("spiffe://a/.", "spiffe://a/../b", "spiffe://a/b?c", "spiffe://a/b#c", "spiffe://a/%62", "spiffe://a/b\n"),
    *("spiffe://a/b c", "spiffe://a/b\0", "https://example.org/a", "root"),
)


class WorkloadTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.home, self.clock = Path(self.mktemp()).absolute(), Clock()
        self.made = ensure_certificates(self.home)
        self.platform, self.file = PlatformCA.create(), self.home / "platform.crt"
        self.config = replace(server_config(self.made), workload_ca_file=str(self.file))
        self.server = ServerContext(self.config, self.clock)
        self.trust(self.platform.pem)

    def trust(self, content: bytes) -> None:
        self.file.write_bytes(content)
        self.clock.advance(RELOAD_INTERVAL_S)

    def issue(self, authority: PlatformCA | None = None, **fields) -> KeyPairFiles:
        return (authority or self.platform).issue(self.home / "web", **fields)

    def connect(self, pair: KeyPairFiles) -> str | None:
        """The SPIFFE ID that the server sees; empty for another client, and None if the handshake fails."""
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = client_context(TLSConfig(str(pair.certificate), str(pair.key), str(self.made.ca.certificate)))
        self.client = context.wrap_bio(to_client, to_server, server_hostname="localhost")
        server = self.server.wrap(to_server, to_client)
        for side in (self.client, server, self.client):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
        try:
            server.do_handshake()
        except ssl.SSLError:
            return None
        return workload_of(server)

    def test_ids(self) -> None:
        for text in (WEB, "spiffe://a_b-1.c/A_b-1.c/...", "spiffe://a/.b", "spiffe://a/" + "b" * 2037):
            self.assertEqual(self.connect(self.issue(uris=[text])), text)
        for text in INVALID_IDS:
            self.assertRaises(ValueError, check_id, text)
            self.assertIsNone(self.connect(self.issue(uris=[text])), text)

    def test_invalid_leaves(self) -> None:
        """A leaf has exactly one URI name, and cannot sign."""
        for fields in (
            {"uris": [], "subject": "CN=root"},
            {"uris": [WEB, WEB + "2"]},
            {"uris": [WEB, "https://example.org/"]},
            {"is_ca": True},
            {"usages": ("digital_signature", "key_cert_sign")},
            {"usages": ("digital_signature", "crl_sign")},
        ):
            self.assertIsNone(self.connect(self.issue(**fields)), fields)

    def test_damaged_certificates(self) -> None:
        """A damaged certificate causes no other error than that of an invalid one."""
        der, random = read_certificate(self.issue()).public_bytes(DER), Random(0)
        results = set()
        for _ in range(2000):
            damaged = bytearray(der)
            damaged[random.randrange(len(der))] = random.randrange(256)
            results.add(has_spiffe_id(bytes(damaged)))
        self.assertEqual(results, {False, True})

    def test_intermediate_cas(self) -> None:
        """The file may have the root or an intermediate CA, whatever their names are."""
        root = PlatformCA.create(f"CN={CA_NAME}")
        middle = PlatformCA.create("O=Middle", root)
        pair = self.issue(PlatformCA.create("O=Last", middle))
        for content in (root.pem, middle.pem):
            self.trust(content)
            self.assertEqual([self.connect(each) for each in (pair, self.made.client)], [WEB, ""])

    def test_other_cas(self) -> None:
        """Another trusted CA issues no workloads, even with an ID, or if that CA is below the platform's."""
        self.assertEqual(self.connect(self.issue(PlatformCA.of(self.made.ca), subject="CN=ann")), "")
        below = PlatformCA.create("O=Clients", self.platform)
        (self.home / "clients.crt").write_bytes(below.pem)
        self.server = ServerContext(replace(self.config, trusted_ca_file=str(self.home / "clients.crt")), self.clock)
        self.assertEqual(self.connect(self.issue(below, subject="CN=ann")), "")
        self.assertEqual(self.connect(self.issue(subject="CN=ann")), WEB)
        forged = PlatformCA.create("O=Clients", self.platform)
        self.assertEqual(self.connect(self.issue(forged, subject="CN=ann")), WEB)

    def test_refused_files(self) -> None:
        """The file needs a certificate, and must have no CA whose certificates a port accepts anyway."""
        cluster, peers = PlatformCA.of(self.made.ca), PlatformCA.create("O=Peers")
        (self.home / "peers.crt").write_bytes(peers.pem)
        config = replace(self.config, peer_ca_file=str(self.home / "peers.crt"))
        shared = (cluster, peers, PlatformCA.create(parent=cluster), PlatformCA.create(parent=peers))
        for content in (
            b"",
            b"text",
            self.platform.pem.replace(b"MII", b"AAA"),
            *(self.platform.pem + ca.pem for ca in shared),
        ):
            self.trust(content)
            self.assertRaises(CertificateError, ServerContext(config, self.clock).current)
        self.file.unlink()
        self.assertRaises(CertificateError, ServerContext(config, self.clock).current)

    def test_file_as_saved(self) -> None:
        self.trust(codecs.BOM_UTF8 + self.platform.pem.replace(b"\n", b"\r\n") + "# für Pods\r\n".encode())
        self.assertEqual(self.connect(self.issue()), WEB)

    def test_rotation(self) -> None:
        new = PlatformCA.create()
        pairs = [self.issue(), new.issue(self.home / "new")]
        for content, expected in (
            (self.platform.pem, [WEB, None]),
            (self.platform.pem + new.pem, [WEB, WEB]),
            (new.pem, [None, WEB]),
        ):
            self.trust(content)
            self.assertEqual([self.connect(each) for each in pairs], expected)

    def test_unusable_change(self) -> None:
        """The old CAs stay, and the member's own certificate is still reloaded."""
        pair = self.issue()
        self.connect(pair)
        for content in (b"", self.made.ca.certificate.read_bytes()):
            renew_certificates(self.home)
            self.trust(content)
            self.assertEqual([self.connect(each) for each in (pair, self.made.client)], [WEB, ""])
            self.assertEqual(self.client.getpeercert(True), read_certificate(self.made.server).public_bytes(DER))
