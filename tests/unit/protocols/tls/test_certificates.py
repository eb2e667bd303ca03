"""Rules for certificates with a valid signature: names and revocation."""

from dataclasses import replace
from pathlib import Path
from ssl import TLSVersion
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.peernet import Network
from tests.support.security.certificates import authority, certificate, signed_pair
from tests.support.security.pki import ensure_certificates, with_own_certificates
from tests.support.security.revocation import revocation_list
from tests.support.selection import slow
from twistedkv.app.pki.files.directory import CertificateFiles, KeyPairFiles
from twistedkv.config.load import load_config
from twistedkv.protocols.peer import origin
from twistedkv.protocols.tls.certificates import is_good_for
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.protocols.tls.revocation import INTERVAL_S, RevocationWatch
from twistedkv.raft.messages import Message, MessageType
from twistedkv.scheduling.turns import Slicer

VOTE = MessageType.VOTE


# What Go's VerifyHostname says to the names of a certificate; tests/compat/cluster/test_names.py asks etcd.
GO_ACCEPTS = {
    "a.example.com": ("a.example.com", "A.Example.COM", "a.example.com."),
    "A.EXAMPLE.com": ("a.example.com",),
    "*.example.com": ("a.example.com", "a.example.com.", "*.example.com"),
    "*.local": ("a.local",),
    "localhost": ("localhost", "LOCALHOST"),
    "etcd_1": ("etcd_1",),
    "xn--bcher-kva.example": ("xn--bcher-kva.example", "XN--BCHER-KVA.example"),
    "10.0.0.1": ("10.0.0.1", "[10.0.0.1]"),
    "fd00::1": ("fd00::1", "FD00:0::1", "[fd00::1]"),
}
GO_REFUSES = {
    "a.example.com": ("b.example.com", "example.com", "", "*.example.com"),
    "a.example.com.": ("a.example.com",),
    "*.example.com": ("x.a.example.com", "example.com", ".example.com"),
    "*.local": ("local",),
    "a*.example.com": ("ab.example.com",),
    "a.*.com": ("a.b.com",),
    "*": ("localhost", "a.b"),
    "**": ("localhost", "a.b"),
    "10.0.0.1": ("10.0.0.2", "010.0.0.1"),
    "fd00::1": ("fd00::2", "fd00::1%eth0"),
}


class HostNameTests(SynchronousTestCase):
    def test_as_go_verifies_names(self) -> None:
        """Each name of a certificate is for the same hosts as in Go."""
        for accepted, table in ((True, GO_ACCEPTS), (False, GO_REFUSES)):
            for name, hosts in table.items():
                made = certificate(name)
                for host in hosts:
                    self.assertEqual(is_good_for(made, host), accepted, (name, host))

    def test_unusable_names(self) -> None:
        """An unusable name does not invalidate the others."""
        made = certificate("*", "a.*.com", "a.example.com", "10.0.0.1")
        for host in ("a.example.com", "10.0.0.1"):
            self.assertTrue(is_good_for(made, host), host)

    def test_international_names(self) -> None:
        """International names match in both spellings."""
        self.assertTrue(is_good_for(certificate("xn--bcher-kva.example"), "B\xfccher.example"))

    def test_common_name_does_not_count(self) -> None:
        """A certificate without alternative names is not valid for any host."""
        self.assertFalse(is_good_for(certificate(common_name="a.example.com"), "a.example.com"))


class RulesTests(SynchronousTestCase):
    """Connections between two members, one of which has rules."""

    def setUp(self) -> None:
        self.made = ensure_certificates(self.mktemp())

    def talks(self, **rules: Any) -> bool:
        """Whether the two members can exchange messages."""
        return self.talk(self.connect(**rules))

    def connect(self, **rules: Any) -> Network:
        """Connect two members, the first of which has rules."""
        network, made = Network(), self.made
        config = TLSConfig(str(made.peer.certificate), str(made.peer.key), str(made.ca.certificate), True)
        for member, own in ((1, replace(config, **rules)), (2, config)):
            network.tls = (
                ServerContext(own, network.reactor, ("http/1.1",)),
                ClientContext(own, network.reactor, ("http/1.1",)),
            )
            network.add(member)
        network.introduce()
        return network

    def talk(self, network: Network) -> bool:
        """Whether a message from each gets through to the other."""
        for receiver in network.receivers.values():
            receiver.messages.clear()
        network.peers[1].send([Message(VOTE, 2, 1, 9)])
        network.peers[2].send([Message(VOTE, 1, 2, 9)])
        network.run(0.2)
        heard = [[message.type for message in network.receivers[each].messages] for each in (1, 2)]
        self.assertIn(heard, ([[VOTE], [VOTE]], [[], []]))
        return heard == [[VOTE], [VOTE]]

    def revoke(self, path: Path, *revoked: str, encoding: Encoding = Encoding.PEM) -> str:
        """Write a revocation list with some of the certificates."""
        files = (pair_of(self.made, role).certificate for role in revoked)
        path.write_bytes(revocation_list(*files, encoding=encoding))
        return str(path)

    @slow
    def test_names(self) -> None:
        """A member with an allowed name can connect in both directions, others in neither."""
        self.assertTrue(self.talks())
        for names, right in {("twistedkv-peer",): True, ("twistedkv",): False, ("x", "twistedkv-peer"): True}.items():
            self.assertEqual(self.talks(allowed_common_names=names), right, names)
        for names, right in {("localhost",): True, ("db.example",): False, ("db.example", "localhost"): True}.items():
            self.assertEqual(self.talks(allowed_hosts=names), right, names)

    @slow
    def test_revocation(self) -> None:
        """A revocation list may be DER, as in etcd, or PEM."""
        for encoding in (Encoding.DER, Encoding.PEM):
            for revoked, right in ((("client", "peer"), False), (("client",), True), ((), True)):
                path = self.revoke(Path(self.mktemp()), *revoked, encoding=encoding)
                self.assertEqual(self.talks(crl_file=path), right, revoked)

    def test_revoked_while_connected(self) -> None:
        """A peer is disconnected in both directions soon after it was revoked."""
        path = Path(self.mktemp())
        network = self.connect(crl_file=self.revoke(path, "client"))
        self.assertTrue(self.talk(network))
        self.revoke(path, "client", "peer")
        network.run(INTERVAL_S + 1)
        self.assertFalse(self.talk(network))

    @slow
    def test_revoked_authority(self) -> None:
        """A member with a certificate from a revoked intermediate authority is refused, or soon disconnected."""
        root = authority(Path(self.mktemp()))
        inter = authority(Path(self.mktemp()), root)
        own = signed_pair(inter, Path(self.mktemp()), "127.0.0.1", "localhost")
        own.certificate.write_bytes(own.certificate.read_bytes() + inter.certificate.read_bytes())
        self.made = replace(self.made, ca=root, peer=own)
        path = Path(self.mktemp())
        path.write_bytes(revocation_list())
        network = self.connect(crl_file=str(path))
        self.assertTrue(self.talk(network))
        path.write_bytes(revocation_list(inter.certificate))
        network.run(INTERVAL_S + 1)
        self.assertFalse(self.talk(network))
        self.assertFalse(self.talks(crl_file=str(path)))

    def test_both_sides_need_a_common_version_and_cipher(self) -> None:
        """Both sides need a TLS version, and for TLS 1.2 a cipher, in common."""
        only_12 = {"max_version": TLSVersion.TLSv1_2}
        self.assertTrue(self.talks(min_version=TLSVersion.TLSv1_3))
        self.assertTrue(self.talks(**only_12, ciphers="ECDHE-ECDSA-AES128-GCM-SHA256"))
        self.assertFalse(self.talks(**only_12, ciphers="ECDHE-RSA-AES128-GCM-SHA256"))  # our keys are not RSA keys

    def test_an_unreadable_list(self) -> None:
        """A member does not start if it cannot read its revocation list."""
        made = ensure_certificates(self.mktemp())
        config = TLSConfig(str(made.peer.certificate), str(made.peer.key), str(made.ca.certificate), crl_file="gone")
        error = self.assertRaises(CertificateError, ServerContext(config, Clock()).current)
        self.assertIn("revocation list gone: ", str(error))

    def test_a_list_of_another_authority(self) -> None:
        """A list of another authority is used, as in etcd, but a warning is logged."""
        made, path = ensure_certificates(self.mktemp()), Path(self.mktemp())
        authority = x509.load_pem_x509_certificate(made.ca.certificate.read_bytes()).subject
        stranger = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Other CA")])
        files = (made.peer.certificate, made.peer.key, made.ca.certificate)
        config = TLSConfig(*map(str, files), crl_file=str(path))
        clock, warnings = Clock(), logged_warnings(self)
        for issuer, expected in ((authority, 0), (stranger, 1)):
            path.write_bytes(revocation_list(issuer=issuer))
            watch = RevocationWatch(ServerContext(config, clock), list, clock, Slicer(clock))
            watch.startService()
            watch.stopService()
            self.assertEqual(len(warnings), expected)
        self.assertIn(f"{path} was issued by CN=Other CA, which is not in {made.ca.certificate}", str(warnings[0]))

    def test_address_is_checked_first(self) -> None:
        """A large message that arrives during the check of the address is processed after it."""
        checks: list[Deferred[bool]] = []

        def check(*_: object) -> Deferred[bool]:
            checks.append(Deferred())
            return checks[-1]

        self.patch(origin, "check_origin", check)
        network = self.connect(checks_origin=True)
        network.partition(2)  # so that it has to send on connections that it has opened
        network.break_all()
        network.peers[2].send([Message(VOTE, 1, 2, 9, context=bytes(500_000))])
        network.run(0.2)
        self.assertEqual(len(network.receivers[1].messages), 0)
        for each in checks:
            each.callback(True)
        network.run(0.2)
        self.assertEqual([len(message.context) for message in network.receivers[1].messages], [500_000])

    def test_refused_address_is_logged_by_both_members(self) -> None:
        """Both members log once that an address is refused.

        The refusing member says how to solve that, and the other one where to look.
        """
        self.patch(origin, "check_origin", lambda *_: succeed(False))
        warnings = logged_warnings(self)
        self.connect(checks_origin=True).run(5)
        self.assertEqual(len(set(warnings)), len(warnings))
        logged = "\n".join(map(str, warnings))
        self.assertIn("add this one with `tkv certs create DIRECTORY --host ", logged)
        self.assertIn("no message stream from 1: it closed the connection without a response; its log may", logged)


class OwnCertificatesTests(SynchronousTestCase):
    """Peers of a member that created its own certificates."""

    def heard_from(self, dialled_with: str, served_with: str) -> list[MessageType]:
        """The messages that a member receives from a peer with these two certificates."""
        config = with_own_certificates(load_config({"data-dir": self.mktemp()}, {}))
        made = ensure_certificates(config.own_certificates_directory)
        network = Network()

        def contexts(
            client: KeyPairFiles, server: KeyPairFiles, names: tuple[str, ...]
        ) -> tuple[ServerContext, ClientContext]:
            authority = str(made.ca.certificate)
            sides = [
                TLSConfig(str(pair.certificate), str(pair.key), authority, allowed_common_names=names)
                for pair in (server, client)
            ]
            return (
                ServerContext(sides[0], network.reactor, ("http/1.1",)),
                ClientContext(sides[1], network.reactor, ("http/1.1",)),
            )

        network.tls = contexts(made.peer, made.peer, config.peer_cert_allowed_cn)
        network.add(1)
        network.tls = contexts(pair_of(made, dialled_with), pair_of(made, served_with), ())
        network.add(2)
        network.introduce()
        network.peers[2].send([Message(VOTE, 1, 2, 9)])
        network.run(0.2)
        return [message.type for message in network.receivers[1].messages]

    def test_certificate_of_a_client_is_not_a_peers(self) -> None:
        """Only a peer's certificate is accepted from peers, not those of servers and clients."""
        self.assertEqual(self.heard_from("peer", "peer"), [VOTE])
        self.assertEqual(self.heard_from("client", "server"), [])


def pair_of(made: CertificateFiles, role: str) -> KeyPairFiles:
    return {"client": made.client, "server": made.server, "peer": made.peer}[role]
