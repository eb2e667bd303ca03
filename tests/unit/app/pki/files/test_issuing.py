"""Automatically created certificates."""

import contextlib
import datetime
import ssl
import stat
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.certificates import authority
from tests.support.security.pki import real_now
from twistedkv.app.pki.files.authority import has_authority, keeps_key_elsewhere
from twistedkv.app.pki.files.directory import CertificateFileError, CertificateFiles, KeyPairFiles
from twistedkv.app.pki.files.issuing import (
    ensure_certificates,
    given_certificates,
    issue_certificates,
    issue_user_certificate,
    renew_certificates,
)
from twistedkv.protocols.tls.contexts import TLSConfig, client_context, server_context

START = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)


def load(pair: KeyPairFiles) -> x509.Certificate:
    return x509.load_pem_x509_certificate(pair.certificate.read_bytes())


class EnsureCertificatesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.home = Path(self.mktemp())
        self.now = START

    def ensure(self, *hosts: str) -> CertificateFiles:
        return ensure_certificates(self.home, hosts, now=self.now)

    def content(self) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in self.home.iterdir()}

    def later(self, days: float) -> None:
        self.now = START + datetime.timedelta(days=days)

    def test_files_have_the_promised_names(self) -> None:
        """The directory has a certificate and a key for each of the four, and nothing else."""
        self.ensure()
        names = {f"{name}.{kind}" for name in ("ca", "server", "peer", "client") for kind in ("crt", "key")}
        self.assertEqual(set(self.content()), names)

    def test_keys_are_private(self) -> None:
        """Only the owner has access to directory and files, even if the directory was open before."""
        self.home.mkdir(mode=0o755)
        self.ensure()
        self.assertEqual(stat.S_IMODE(self.home.stat().st_mode), 0o700)
        ours, other = [*self.home.iterdir()], self.home / "script"
        for path in (*ours, other):
            path.touch()
            path.chmod(0o755)
        self.ensure()
        self.assertEqual({stat.S_IMODE(path.stat().st_mode) & 0o077 for path in ours}, {0})
        self.assertEqual(stat.S_IMODE(other.stat().st_mode), 0o755)  # not ours

    def test_each_pair_is_what_it_is_for(self) -> None:
        """The certificates are valid for server, client or both, and clients have their own common name."""
        made = self.ensure()
        usages = {
            name: set(load(pair).extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
            for name, pair in (("server", made.server), ("peer", made.peer), ("client", made.client))
        }
        server, client = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
        self.assertEqual(usages, {"server": {server}, "peer": {server, client}, "client": {client}})
        name = load(made.client).subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value
        self.assertEqual(name, "twistedkv-client")

    def test_leaves_are_signed_by_the_ca_and_openssl_takes_them(self) -> None:
        """The certificates are signed by the CA, and OpenSSL accepts them."""
        made = self.ensure()
        for pair in (made.server, made.peer, made.client):
            load(pair).verify_directly_issued_by(load(made.ca))
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(pair.certificate, pair.key)
            context.load_verify_locations(made.ca.certificate)

    def test_server_answers_to_its_names(self) -> None:
        """The server's certificate is valid for loopback and the given hosts."""
        made = self.ensure("kv.example.org", "192.0.2.9", "fd00::1", "[fd00::2]")
        names = load(made.server).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        dns = names.get_values_for_type(x509.DNSName)
        addresses = [str(address) for address in names.get_values_for_type(x509.IPAddress)]
        self.assertTrue({"localhost", "kv.example.org"} <= set(dns))
        self.assertTrue({"127.0.0.1", "::1", "192.0.2.9", "fd00::1", "fd00::2"} <= set(addresses))

    def test_second_start_changes_nothing(self) -> None:
        """Valid certificates are kept."""
        self.ensure()
        before = self.content()
        self.later(243)
        self.ensure()
        self.assertEqual(self.content(), before)

    def test_leaves_are_renewed_in_time(self) -> None:
        """Soon after two thirds of its life, a certificate is renewed by the same CA, for the same key."""
        self.ensure()
        before = self.content()
        self.later(262)
        made = self.ensure()
        after = self.content()
        changed = {name for name, content in after.items() if content != before[name]}
        self.assertEqual(changed, {"server.crt", "peer.crt", "client.crt"})
        self.assertGreater(load(made.server).not_valid_after_utc, self.now + datetime.timedelta(days=360))

    def test_clock_was_ahead(self) -> None:
        """Certificates that were renewed while the clock was a year ahead are replaced once it is right."""
        self.ensure()
        self.later(365)
        self.ensure()
        self.later(1)
        made = self.ensure()
        for pair in (made.server, made.peer, made.client):
            self.assertLess(load(pair).not_valid_before_utc, self.now)

    def test_clock_is_behind(self) -> None:
        """While the clock shows a time before the CA was created, certificates are kept."""
        self.ensure()
        before = self.content()
        self.later(-365)
        self.ensure()
        self.assertEqual(self.content(), before)

    def test_new_host_renews_the_serving_pairs_only(self) -> None:
        """A new host only renews the certificates of server and peer."""
        self.ensure()
        before = self.content()
        self.ensure("kv.example.org")
        after = self.content()
        self.assertNotEqual(after["server.crt"], before["server.crt"])
        self.assertEqual(after["client.crt"], before["client.crt"])

    def test_pair_that_does_not_fit_is_made_again(self) -> None:
        """If key and certificate do not match, or are damaged, they are created again."""
        made = self.ensure()
        made.server.key.write_bytes(made.client.key.read_bytes())
        made.peer.certificate.write_bytes(b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
        made.client.key.unlink()
        made = self.ensure()
        for pair in (made.server, made.peer, made.client):
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(pair.certificate, pair.key)

    def test_peer_that_others_refuse_is_made_again(self) -> None:
        """A peer certificate with the wrong common name is replaced."""
        made = self.ensure()
        made.peer.certificate.write_bytes(made.client.certificate.read_bytes())
        made.peer.key.write_bytes(made.client.key.read_bytes())
        self.home.joinpath("client.crt").unlink()
        name = load(self.ensure().peer).subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value
        self.assertEqual(name, "twistedkv-peer")

    def test_pair_of_another_ca_is_made_again(self) -> None:
        """A certificate from another CA is replaced."""
        other = ensure_certificates(self.mktemp(), (), now=self.now)
        made = self.ensure()
        made.client.certificate.write_bytes(other.client.certificate.read_bytes())
        made.client.key.write_bytes(other.client.key.read_bytes())
        load(self.ensure().client).verify_directly_issued_by(load(made.ca))

    def test_crash_before_the_ca_was_whole_heals(self) -> None:
        """A CA key without certificate is replaced, and temporary files are ignored."""
        made = self.ensure()
        made.ca.certificate.unlink()
        (self.home / "ca.key.new").write_bytes(b"half")
        made = self.ensure()
        load(made.server).verify_directly_issued_by(load(made.ca))
        self.assertFalse((self.home / "ca.key.new").exists())

    def test_damaged_ca_is_never_replaced(self) -> None:
        """A damaged CA gives a one-line error, and its files are kept."""
        made = self.ensure()
        made.ca.key.write_bytes(made.client.key.read_bytes())
        before = self.content()
        error = self.assertRaises(CertificateFileError, self.ensure)
        self.assertIn("ca.key is not the key of ca.crt", str(error))
        self.assertEqual(self.content(), before)

    def test_expired_ca_is_named(self) -> None:
        """An expired CA gives an error that names it."""
        self.ensure()
        self.later(3651)
        error = self.assertRaises(CertificateFileError, self.ensure)
        self.assertIn("ca.crt has expired", str(error))


class OneAuthorityTests(SynchronousTestCase):
    """Certificates for several members from one CA."""

    def setUp(self) -> None:
        self.root = Path(self.mktemp())
        self.now = START

    def issue(self, name: str, *hosts: str) -> CertificateFiles:
        return issue_certificates(self.root / name, self.root / "ca", hosts, now=self.now)

    def given(self, name: str, *hosts: str) -> CertificateFiles:
        return given_certificates(self.root / name, hosts, now=self.now)

    def later(self, days: float) -> None:
        self.now = START + datetime.timedelta(days=days)

    def test_members_verify_each_other(self) -> None:
        """Each member gets a peer certificate for its own hosts from the same CA, but not the CA's key."""
        made = [self.issue(name, host) for name, host in (("a", "10.0.0.1"), ("b", "b.example"))]
        for files in made:
            load(files.peer).verify_directly_issued_by(load(made[0].ca))
            self.assertEqual(files.ca.certificate.read_bytes(), made[0].ca.certificate.read_bytes())
            self.assertFalse((files.peer.certificate.parent / "ca.key").exists())
            self.assertEqual(files.ca.key, self.root / "ca" / "ca.key")
        self.given("a", "10.0.0.1")
        self.given("b", "b.example", "127.0.0.1")

    def test_kept_and_renewed_where_the_key_is(self) -> None:
        """Calling it again keeps valid certificates and renews others."""
        self.issue("a", "10.0.0.1")
        before = (self.root / "a" / "peer.crt").read_bytes()
        self.issue("a", "10.0.0.1")
        self.assertEqual((self.root / "a" / "peer.crt").read_bytes(), before)
        self.issue("a", "10.0.0.1", "10.0.0.9")
        self.assertNotEqual((self.root / "a" / "peer.crt").read_bytes(), before)
        self.later(340)
        made = self.issue("a", "10.0.0.9")
        self.assertGreater(load(made.peer).not_valid_after_utc, self.now + datetime.timedelta(days=360))

    def test_two_authorities(self) -> None:
        """A directory that has its own CA is refused."""
        ensure_certificates(self.root / "a", (), now=self.now)
        self.assertIn("has a CA of its own", str(self.assertRaises(CertificateFileError, self.issue, "a")))
        self.issue("b")
        with self.assertRaises(CertificateFileError):
            issue_certificates(self.root / "b", self.root / "other", (), now=self.now)
        with self.assertRaises(CertificateFileError):
            issue_certificates(self.root / "ca", self.root / "ca", (), now=self.now)

    def test_authority_is_replaced(self) -> None:
        """While ``ca.crt`` has the old and the new CA, certificates from either are good, in any order."""
        self.issue("a", "10.0.0.1")
        new = ensure_certificates(self.root / "new", (), now=self.now).ca.certificate
        text = str(
            self.assertRaises(
                CertificateFileError, renew_certificates, self.root / "a", self.root / "new", (), now=self.now
            )
        )
        self.assertIn(f"first append {new} to {self.root / 'a' / 'ca.crt'}", text)
        trusted = self.root / "a" / "ca.crt"
        both = trusted.read_bytes() + new.read_bytes()
        trusted.write_bytes(both)
        self.given("a", "10.0.0.1")
        made = renew_certificates(self.root / "a", self.root / "new", (), now=self.now)
        user = issue_user_certificate(self.root / "a", "ann", self.root / "new", now=self.now)
        for pair in (made.server, made.peer, made.client, user):
            load(pair).verify_directly_issued_by(x509.load_pem_x509_certificate(new.read_bytes()))
        self.given("a", "10.0.0.1")
        self.assertEqual(trusted.read_bytes(), both)
        trusted.write_bytes(new.read_bytes())
        self.given("a", "10.0.0.1")

    def test_whether_the_key_is_elsewhere(self) -> None:
        """A directory with the CA's certificate but not its key is recognized."""
        self.assertEqual((has_authority(self.root / "a"), keeps_key_elsewhere(self.root / "a")), (False, False))
        self.issue("a")
        self.assertEqual((has_authority(self.root / "a"), keeps_key_elsewhere(self.root / "a")), (True, True))
        self.assertEqual((has_authority(self.root / "ca"), keeps_key_elsewhere(self.root / "ca")), (True, False))

    def test_what_will_not_do(self) -> None:
        """The error for an unusable certificate names the reason and the command to create another one."""
        made = self.issue("a", "10.0.0.1")
        text = str(self.assertRaises(CertificateFileError, self.given, "a", "10.0.0.2"))
        self.assertIn("server.crt cannot be used: it is not valid for 10.0.0.2", text)
        self.assertIn(f"`tkv certs create {self.root / 'a'} --ca=CA-DIRECTORY --host=10.0.0.2`", text)
        self.later(366)
        self.assertIn("it has expired", str(self.assertRaises(CertificateFileError, self.given, "a", "10.0.0.1")))
        self.later(0)
        (self.root / "a" / "peer.key").unlink()
        self.assertIn("peer.key", str(self.assertRaises(CertificateFileError, self.given, "a")))
        for source, target in ((made.client.certificate, "peer.crt"), (made.client.key, "peer.key")):
            (self.root / "a" / target).write_bytes(source.read_bytes())
        self.assertIn(
            "its common name is not twistedkv-peer", str(self.assertRaises(CertificateFileError, self.given, "a"))
        )
        other = ensure_certificates(self.root / "other", (), now=self.now)
        for file in (other.peer.certificate, other.peer.key):
            (self.root / "a" / file.name).write_bytes(file.read_bytes())
        self.assertIn("not signed by the CA", str(self.assertRaises(CertificateFileError, self.given, "a")))
        (self.root / "a" / "ca.crt").write_text("none")
        self.assertIn("ca.crt cannot be used", str(self.assertRaises(CertificateFileError, self.given, "a")))


class OtherAuthorityTests(SynchronousTestCase):
    """A CA that was made by openssl, cfssl, kubeadm or the like."""

    def setUp(self) -> None:
        self.root = Path(self.mktemp())

    def issue(self) -> CertificateFiles:
        return issue_certificates(self.root / "a", self.root / "ca", ("10.0.0.1",), now=real_now())

    def assertRefused(self, reason: str) -> None:
        self.assertIn(reason, str(self.assertRaises(CertificateFileError, self.issue)))
        self.assertFalse((self.root / "a").exists())

    def test_any_kind_of_key(self) -> None:
        """Members and clients with certificates from it trust each other. Its directory is left as it is."""
        for key in (
            rsa.generate_private_key(65537, 2048),
            ec.generate_private_key(ec.SECP384R1()),
            ed25519.Ed25519PrivateKey.generate(),
        ):
            self.root = Path(self.mktemp())
            authority(self.root / "ca", key=key)
            (self.root / "ca").chmod(0o755)
            made = self.issue()
            self.assertTrue(trust_each_other(made), key)
            self.assertEqual(stat.S_IMODE((self.root / "ca").stat().st_mode), 0o755)

    def test_key_formats(self) -> None:
        """An RSA key may be in PKCS#1, as kubeadm writes it. Of an encrypted one the error says so."""
        key = rsa.generate_private_key(65537, 2048)
        path = authority(self.root / "ca", key=key).key
        for encoding in (PrivateFormat.TraditionalOpenSSL, PrivateFormat.PKCS8):
            path.write_bytes(key.private_bytes(Encoding.PEM, encoding, BestAvailableEncryption(b"secret")))
            self.assertRefused("ca.key is encrypted; ")
        path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
        self.assertTrue(trust_each_other(self.issue()))

    def test_file_names_of_cfssl(self) -> None:
        """The CA may be in ca.pem and ca-key.pem, for renewals, too."""
        made = authority(self.root / "ca")
        made.certificate.rename(self.root / "ca" / "ca.pem")
        made.key.rename(self.root / "ca" / "ca-key.pem")
        before = load(self.issue().server)
        after = load(renew_certificates(self.root / "a", self.root / "ca", (), now=real_now()).server)
        self.assertNotEqual(before, after)
        self.assertEqual({path.name for path in (self.root / "ca").iterdir()}, {"ca.pem", "ca-key.pem"})

    def test_no_authority(self) -> None:
        """A certificate that may not sign others is refused. No new CA is created among other certificates."""
        made = ensure_certificates(self.root / "other", (), now=START)
        (self.root / "ca").mkdir()
        for source, name in ((made.server.certificate, "ca.crt"), (made.server.key, "ca.key")):
            (self.root / "ca" / name).write_bytes(source.read_bytes())
        self.assertRefused("ca.crt is not the certificate of a CA")
        (self.root / "ca" / "ca.crt").rename(self.root / "ca" / "rootCA.pem")
        self.assertRefused("has rootCA.pem, but no CA: expected ca.crt and ca.key, or ca.pem and ca-key.pem")

    def test_names_by_wildcard(self) -> None:
        """A certificate for *.example.com is good for a member at a.example.com."""
        issue_certificates(self.root / "a", self.root / "ca", ("*.example.com",), now=START)
        given_certificates(self.root / "a", ("a.example.com",), now=START)
        self.assertRaises(CertificateFileError, given_certificates, self.root / "a", ("a.example.org",), now=START)


def trust_each_other(made: CertificateFiles) -> bool:
    """Whether a server and a client with these certificates can connect."""
    ca = str(made.ca.certificate)
    server = server_context(TLSConfig(str(made.server.certificate), str(made.server.key), ca))
    client = client_context(TLSConfig(str(made.client.certificate), str(made.client.key), ca))
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(to_client, to_server, server_hostname="10.0.0.1"),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    finished = 0
    for end in ends * 2:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
            finished += 1
    return finished == 2
