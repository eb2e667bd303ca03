"""Which certificates a listener takes for those of workloads, over real TLS in memory."""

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

from tests.support.logs import logged_warnings
from tests.support.security.pki import ensure_certificates, renew_certificates
from tests.support.security.platforms import WEB, PlatformCA, bundle
from tests.support.security.revocation import revocation_list
from tests.unit.protocols.tls.configs import server_config
from twistedkv.app.pki.files.directory import KeyPairFiles, read_certificate
from twistedkv.client.transport.renewal import is_check_due
from twistedkv.protocols.tls import issuers
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig, client_context
from twistedkv.protocols.tls.issued import CA_NAME, DER
from twistedkv.protocols.tls.issuers import workload_of
from twistedkv.protocols.tls.layer import RELOAD_INTERVAL_S, ServerContext
from twistedkv.protocols.tls.revocation import RevocationWatch
from twistedkv.protocols.tls.spiffe import check_id, has_spiffe_id
from twistedkv.scheduling.turns import Slicer

PARTNER, GUEST = "spiffe://partner.example", "spiffe://partner.example/app"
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
        """A written file must be valid, and must have no CA whose certificates a port accepts anyway."""
        cluster, peers = PlatformCA.of(self.made.ca), PlatformCA.create("O=Peers")
        (self.home / "peers.crt").write_bytes(peers.pem)
        config = replace(self.config, peer_ca_file=str(self.home / "peers.crt"))
        shared = (cluster, peers, PlatformCA.create(parent=cluster), PlatformCA.create(parent=peers))
        p256, der = bytes.fromhex("2a8648ce3d030107"), self.platform.certificate.public_bytes(DER)
        for content in (
            ssl.DER_cert_to_PEM_cert(der.replace(p256, p256[:-1] + b"\x7f")).encode(),  # an unknown curve
            b"text",
            b"{}",
            b'{"keys": {}}',
            b'{"keys": ' + b"[" * 100_000,
            bundle(self.platform.jwk(x5c=["AAAA"])),
            cluster.pem + self.platform.pem[:100],
            *(bundle(self.platform.jwk(), ca.jwk()) for ca in shared),
            self.platform.pem.replace(b"MII", b"AAA"),
            *(self.platform.pem + ca.pem for ca in shared),
        ):
            self.trust(content)
            self.assertRaises(CertificateError, ServerContext(config, self.clock).current)

    def test_unwritten_at_the_start(self) -> None:
        """With a missing, empty or incomplete file, a listener warns, and serves others until the file is written."""
        warnings, pem = logged_warnings(self), self.platform.pem
        self.file = self.home / "later" / "platform.crt"
        for content in (None, b"", b" \r\n", pem[:3], pem[:100], pem[:-3], bundle(self.platform.jwk())[:-1], bundle()):
            if content is not None:
                self.trust(content)
            self.server = ServerContext(replace(self.config, workload_ca_file=str(self.file)), self.clock)
            warnings.clear()
            self.assertEqual([self.connect(each) for each in (self.issue(), self.made.client)], [None, ""])
            self.assertEqual((len(warnings), self.server.has_usable_workload_file), (1, False))
            self.file.parent.mkdir(exist_ok=True)
            self.trust(pem)
            self.assertEqual((self.connect(self.issue()), self.server.has_usable_workload_file), (WEB, True))

    def test_refused_file_appears(self) -> None:
        """A file that would prevent the start gives no rights if it appears later."""
        cluster = PlatformCA.of(self.made.ca)
        self.file.unlink()
        self.server.current()
        for content in (self.platform.pem + cluster.pem, bundle(self.platform.jwk(), cluster.jwk())):
            self.trust(content)
            self.assertEqual([self.connect(self.issue(ca)) for ca in (self.platform, cluster)], [None, ""])

    def test_bundle(self) -> None:
        """A SPIFFE bundle may have a byte order mark, CRLF and leading space."""
        for start in (b"", b" \n", codecs.BOM_UTF8, codecs.BOM_UTF8 + b"\r\n"):
            self.trust(start + bundle(self.platform.jwk()).replace(b"\n", b"\r\n"))
            self.server = ServerContext(self.config, self.clock)
            self.assertEqual(self.connect(self.issue()), WEB)

    def test_ignored_keys(self) -> None:
        """X509-SVID §6.2: only the first certificate of a key with a known type and the use x509-svid counts."""
        other = PlatformCA.create("O=Other")
        for key in (
            *(other.jwk(use=use) for use in ("jwt-svid", "X509-SVID", "sig", None)),
            *(other.jwk(kty=kind) for kind in ("oct", None)),
            *(other.jwk(x5c=chain) for chain in ([], None, [1], self.platform.jwk()["x5c"] + other.jwk()["x5c"])),
            None,
        ):
            self.trust(bundle(key, self.platform.jwk()))
            self.server = ServerContext(self.config, self.clock)
            self.assertEqual([self.connect(self.issue(ca)) for ca in (self.platform, other)], [WEB, None], key)

    def test_bundle_without_cas(self) -> None:
        """A bundle without CAs revokes the former ones, and an unusable file does not bring them back."""
        for content in (bundle(), bundle(self.platform.jwk(use="jwt-svid"))):
            results = []
            for each in (self.platform.pem, content, b"{"):
                self.trust(each)
                results.append(self.connect(self.issue()))
            self.assertEqual(results, [WEB, None, None])

    def test_revocation_list_of_a_bundle(self) -> None:
        """A list from a CA in a bundle causes no warning, but one from an unknown CA does."""
        self.trust(bundle(self.platform.jwk()))
        warnings, config = logged_warnings(self), replace(self.config, crl_file=str(self.home / "crl"))
        for authority, expected in ((self.platform, 0), (PlatformCA.create("O=Other"), 1)):
            (self.home / "crl").write_bytes(revocation_list(issuer=authority.certificate.subject))
            watch = RevocationWatch(ServerContext(config, self.clock), list, self.clock, Slicer(self.clock))
            watch.startService()
            watch.stopService()
            self.assertEqual(len(warnings), expected)

    def signable(self, authority: PlatformCA) -> list[str]:
        """The IDs for which the listener accepts this CA, out of one of our trust domain and one of the partner's."""
        return [name for name in (WEB, GUEST) if self.connect(self.issue(authority, uris=[name]))]

    def test_trust_domains(self) -> None:
        """SPIFFE Federation §7.3: a CA counts only for the trust domain that it names, whatever the file's format."""
        partner, unnamed = PlatformCA.create("O=Partner", uris=[PARTNER]), PlatformCA.create("O=Unnamed", uris=[])
        similar = PlatformCA.create("O=Similar", uris=["spiffe://example.org.test"])
        unusual = PlatformCA.create("O=Unusual", uris=["https://example.org", "SPIFFE://Partner.example/ca"])
        cas = (self.platform, partner, unnamed, similar, unusual)
        for content in (b"".join(ca.pem for ca in cas), bundle(*(ca.jwk() for ca in cas))):
            self.trust(content)
            self.assertEqual(list(map(self.signable, cas)), [[WEB], [GUEST], [WEB, GUEST], [], [GUEST]])

    def test_one_trust_domain(self) -> None:
        """If all CAs name the same trust domain, they count for any. A CA that names none ends that."""
        for uris, expected in ((["spiffe://example.org"], [WEB, GUEST]), ([], [WEB])):
            self.trust(self.platform.pem + PlatformCA.create("O=Next", uris=uris).pem)
            self.assertEqual(self.signable(self.platform), expected)

    def test_trust_domains_of_intermediate_cas(self) -> None:
        """Each CA between a workload and the file restricts the trust domain, and none widens it."""
        partner, root = PlatformCA.create("O=Partner", uris=[PARTNER]), PlatformCA.create("O=Root", uris=[])
        self.trust(self.platform.pem + partner.pem + root.pem)
        for parent, uris, expected in (
            (partner, [], [GUEST]),
            (partner, [PARTNER], [GUEST]),
            (partner, ["spiffe://example.org"], []),
            (root, [PARTNER], [GUEST]),
            (root, [], [WEB, GUEST]),
        ):
            self.assertEqual(self.signable(PlatformCA.create("O=Middle", parent, uris)), expected)

    def test_key_of_two_trust_domains(self) -> None:
        """A key that is listed for two trust domains counts for both, in either order."""
        twin = self.platform.renewed([PARTNER])
        for content in (self.platform.pem + twin.pem, twin.pem + self.platform.pem):
            self.trust(content)
            self.assertEqual(self.signable(self.platform), [WEB, GUEST])
            self.assertIsNone(self.connect(self.issue(uris=["spiffe://third.example/a"])))

    def test_resumed_in_another_trust_domain(self) -> None:
        """A session neither undoes a refusal, nor outlasts a change of the file that restricts its CA."""
        config = self.config_of(self.issue(uris=[GUEST]))
        context = client_context(replace(config, max_version=ssl.TLSVersion.TLSv1_2))
        self.assertEqual(self.handshake(context), GUEST)
        self.trust(self.platform.pem + PlatformCA.create("O=Partner", uris=[PARTNER]).pem)
        self.assertEqual([self.handshake(context, self.client.session) for _ in range(2)], [None, None])
        self.assertTrue(self.client.session_reused)

    def test_incomplete_change(self) -> None:
        """In an incomplete file, the first CA does not count for the trust domains of the others, also at the start."""
        partner = PlatformCA.create("O=Partner", uris=[PARTNER])
        self.trust(partner.pem + self.platform.pem)
        self.server.current()
        for length in (1, 20, 100, -3):
            self.trust(partner.pem + self.platform.pem[:length])
            self.assertEqual(self.signable(partner), [GUEST])
            self.server = ServerContext(self.config, self.clock)
            self.assertEqual(self.signable(partner), [GUEST])
        self.trust(b"")
        self.assertEqual(self.signable(partner), [GUEST])

    def test_far_below_a_trusted_ca_without_the_file(self) -> None:
        """Workloads do not become clients of the CA above theirs, on any port. Its other clients are served."""
        root, trusted = PlatformCA.create("O=Root"), self.home / "clients.crt"
        below = PlatformCA.create("O=Pods", middle := PlatformCA.create("O=Middle", root))
        trusted.write_bytes(root.pem)
        for content, admits in ((b"", True), (b"", False), (bundle(), True), (b'{"keys": null}', True)):
            self.trust(content)
            config = replace(self.config, trusted_ca_file=str(trusted), admits_workloads=admits)
            self.server = ServerContext(config, self.clock)
            clients = ((below, [WEB]), (middle, []), (root, [WEB]))
            results = [self.connect(self.issue(ca, uris=uris, subject="CN=root")) for ca, uris in clients]
            self.assertEqual(results, [None, "", ""])

    def test_last_certificate_is_cut_off(self) -> None:
        """As in release 1.4, the complete ones count, at the start and after a change. That is logged."""
        warnings, new = logged_warnings(self), PlatformCA.create()
        for ca in (self.platform, new):
            self.trust(ca.pem + ca.pem[:100])
            self.assertEqual((self.connect(self.issue(ca)), self.server.has_usable_workload_file), (WEB, False))
        self.assertEqual((len(warnings), self.connect(self.issue())), (2, None))

    def test_types_of_keys(self) -> None:
        for kind in ("EC", "RSA", "OKP"):
            ca = PlatformCA.create()
            self.trust(bundle(ca.jwk(kty=kind)))
            self.assertEqual(self.connect(self.issue(ca)), WEB)

    def test_file_as_saved(self) -> None:
        self.trust(codecs.BOM_UTF8 + self.platform.pem.replace(b"\n", b"\r\n") + "# für Pods\r\n".encode())
        self.assertEqual(self.connect(self.issue()), WEB)
        self.trust(b"{ from Vault }\n" + self.platform.pem + b"---\n")
        self.assertEqual((self.connect(self.issue()), self.server.has_usable_workload_file), (WEB, True))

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
        for content in (b"", b"{", b"{}", self.made.ca.certificate.read_bytes()):
            renew_certificates(self.home)
            self.trust(content)
            self.assertEqual([self.connect(each) for each in (pair, self.made.client)], [WEB, ""])
            self.assertEqual(self.client.getpeercert(True), read_certificate(self.made.server).public_bytes(DER))
