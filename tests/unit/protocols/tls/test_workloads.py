"""Which certificates a listener takes for those of workloads, over real TLS in memory."""

from __future__ import annotations

import codecs
import contextlib
import ssl
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from types import SimpleNamespace

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import ensure_certificates, renew_certificates
from tests.support.security.platforms import WEB, PlatformCA
from tests.unit.protocols.tls.configs import server_config
from twistedkv.app.pki.files.directory import KeyPairFiles, read_certificate
from twistedkv.client.transport.renewal import is_check_due
from twistedkv.protocols.tls import issuers
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig, client_context
from twistedkv.protocols.tls.issued import CA_NAME, DER
from twistedkv.protocols.tls.issuers import workload_of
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
        self.config = replace(server_config(self.made), workload_ca_file=str(self.file), admits_workloads=True)
        self.server = ServerContext(self.config, self.clock)
        self.sides: list[ssl.SSLObject] = []
        self.trust(self.platform.pem)

    def trust(self, content: bytes) -> None:
        self.file.write_bytes(content)
        self.clock.advance(RELOAD_INTERVAL_S)

    def issue(self, authority: PlatformCA | None = None, **fields) -> KeyPairFiles:
        return (authority or self.platform).issue(self.home / "web", **fields)

    def connect(self, pair: KeyPairFiles) -> str | None:
        """The SPIFFE ID that the server sees; empty for another client, and None if the handshake fails."""
        return self.handshake(client_context(self.config_of(pair)))

    def config_of(self, pair: KeyPairFiles) -> TLSConfig:
        return TLSConfig(str(pair.certificate), str(pair.key), str(self.made.ca.certificate))

    def handshake(self, context: ssl.SSLContext, session: ssl.SSLSession | None = None) -> str | None:
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = context.wrap_bio(to_client, to_server, server_hostname="localhost", session=session)
        server = self.server.wrap(to_server, to_client)
        self.sides.append(server)  # OpenSSL would drop the session with it
        for side in (self.client, server, self.client):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
        try:
            server.do_handshake()
        except ssl.SSLError:
            return None
        finally:
            with contextlib.suppress(ssl.SSLError):
                self.client.do_handshake()
        return workload_of(server)

    def test_resumed_sessions(self) -> None:
        """A resumed session of TLS 1.2 has the result of its first handshake, also if that was a refusal."""
        cluster = PlatformCA.of(self.made.ca)
        for authority, fields, expected in (
            (self.platform, {}, WEB),
            (self.platform, {"uris": []}, None),
            (cluster, {}, ""),
            (PlatformCA.create(parent=cluster), {}, None),
        ):
            config = self.config_of(self.issue(authority, subject="CN=root", **fields))
            context = client_context(replace(config, max_version=ssl.TLSVersion.TLSv1_2))
            results = [self.handshake(context), self.handshake(context, self.client.session)]
            self.assertEqual((results, self.client.session_reused), ([expected, expected], True))

    def test_resumed_after_expiry(self) -> None:
        """A session does not outlast the certificate of a workload. Other clients keep theirs."""
        later = datetime.now(UTC) + timedelta(minutes=61)
        self.patch(issuers, "datetime", SimpleNamespace(now=lambda _: later))
        for authority, expected in ((self.platform, [WEB, None]), (PlatformCA.of(self.made.ca), ["", ""])):
            config = self.config_of(self.issue(authority))
            context = client_context(replace(config, max_version=ssl.TLSVersion.TLSv1_2))
            self.assertEqual([self.handshake(context), self.handshake(context, self.client.session)], expected)

    def test_key_in_both_files(self) -> None:
        """Workloads do not become other clients if their CA's key is added to those CAs in another certificate."""
        trusted, pair = self.home / "clients.crt", self.issue(subject="CN=root")
        trusted.write_bytes(self.made.ca.certificate.read_bytes())
        self.server = ServerContext(replace(self.config, trusted_ca_file=str(trusted)), self.clock)
        self.assertEqual(self.connect(pair), WEB)
        trusted.write_bytes(trusted.read_bytes() + self.platform.renewed().pem)
        self.clock.advance(RELOAD_INTERVAL_S)
        self.assertEqual([self.connect(each) for each in (pair, self.made.client)], [None, ""])

    def test_peer_port(self) -> None:
        """Workloads are refused even if their CA is far below the port's, or is added to the port's file later."""
        root, trusted = PlatformCA.create("O=Root"), self.home / "peers.crt"
        below = PlatformCA.create("O=Pods", middle := PlatformCA.create("O=Middle", root))
        trusted.write_bytes(root.pem)
        self.trust(below.pem + self.platform.pem)
        self.server = ServerContext(
            replace(self.config, trusted_ca_file=str(trusted), admits_workloads=False), self.clock
        )
        for content in (root.pem, root.pem + self.platform.pem):
            trusted.write_bytes(content)
            self.clock.advance(RELOAD_INTERVAL_S)
            self.assertEqual([self.connect(self.issue(ca)) for ca in (middle, below, self.platform)], ["", None, None])

    def test_revoked_intermediate_ca(self) -> None:
        """It is not trusted, although it is in the file and the client does not send it."""
        middle, now = replace(PlatformCA.create("O=Middle", self.platform), chain=b""), datetime.now(UTC)
        revoked = x509.RevokedCertificateBuilder(middle.certificate.serial_number, now).build()
        crl = x509.CertificateRevocationListBuilder(middle.certificate.issuer, now, now + timedelta(1), [], [revoked])
        (self.home / "crl").write_bytes(crl.sign(self.platform.key, hashes.SHA256()).public_bytes(DER))
        self.trust(self.platform.pem + middle.pem)
        self.assertEqual(self.connect(self.issue(middle)), WEB)
        self.server = ServerContext(replace(self.config, crl_file=str(self.home / "crl")), self.clock)
        self.assertEqual([self.connect(self.issue(ca)) for ca in (middle, self.platform)], [None, WEB])

    def test_renewal(self) -> None:
        """A client asks the cluster to renew only the cluster's certificates, with an ID or not."""
        for authority, expected in ((self.platform, False), (PlatformCA.of(self.made.ca), True)):
            pair = self.issue(authority, subject="CN=ann,OU=twistedkv user")
            self.assertEqual(is_check_due(self.config_of(pair)), expected)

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
        p256, der = bytes.fromhex("2a8648ce3d030107"), self.platform.certificate.public_bytes(DER)
        for content in (
            ssl.DER_cert_to_PEM_cert(der.replace(p256, p256[:-1] + b"\x7f")).encode(),  # an unknown curve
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
