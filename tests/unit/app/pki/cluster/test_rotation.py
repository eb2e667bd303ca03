"""What a new CA means for programs that trust only the old one."""

import ssl
from datetime import timedelta

from cryptography import x509

from tests.simulation.machines.tls import shake_hands, without_date_checks
from tests.support.members.reconcilers import ReconcilerCase
from tests.support.security.pki import limit_path_length
from tests.support.selection import slow
from twistedkv.app.pki.cluster.records import id_of
from twistedkv.app.pki.files import crosssigning
from twistedkv.app.pki.files.directory import CertificateFiles, read_chain
from twistedkv.app.pki.files.signing import Issuer, subject_of
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import DER, PEM, Key, key_pem, new_key
from twistedkv.protocols.tls.layer import ClientContext, ServerContext

ROTATE, FINISH = pb.RotateRequest(), pb.RotateRequest(finishes=True)
RESTARTED = pb.RotateRequest(are_restarted=True)


class RotationCase(ReconcilerCase):
    def setUp(self) -> None:
        super().setUp()
        patches = without_date_checks()
        patches.patch()
        self.addCleanup(patches.restore)

    @property
    def newest(self) -> x509.Certificate:
        return self.files[1].authorities()[-1]

    def replace(self) -> x509.Certificate:
        """Replace the CA, and return the old one."""
        old = self.newest
        self.answer("Rotate", ROTATE)
        self.answer("Rotate", FINISH)
        self.until_stage(pb.STEADY)
        return old

    def status(self) -> pb.RegisterResponse:
        self.run_for(5.0)
        return self.answer("List", pb.ListRequest())

    def saved(self, *certificates: x509.Certificate, key: Key | None = None) -> str:
        file = self.directory / f"{x509.random_serial_number()}.pem"
        file.write_bytes(b"".join(each.public_bytes(PEM) for each in certificates) + (key_pem(key) if key else b""))
        return str(file)

    def connects(self, client: TLSConfig, server: ServerContext) -> bool:
        context = ClientContext(client, self.clock)
        context.current().verify_flags |= ssl.VERIFY_X509_STRICT  # as by default
        server.refresh()
        try:
            shake_hands(context, server, "localhost")
        except ssl.SSLError:
            return False
        return True

    def verifies(self, authority: x509.Certificate, member_id: int = 1) -> bool:
        """Whether a client with a current certificate, which trusts only this CA, can connect."""
        own = CertificateFiles.at(self.home(member_id)).client
        tls = TLSConfig(str(own.certificate), str(own.key), self.saved(authority))
        return self.connects(tls, self.contexts[member_id])

    def admits(self, key: Key, *chain: x509.Certificate) -> bool:
        """Whether member 1 accepts a client with these certificates."""
        pair = self.saved(*chain, key=key)
        return self.connects(TLSConfig(pair, pair, self.saved(self.newest)), self.contexts[1])

    def chain(self, member_id: int = 1) -> list[x509.Certificate]:
        return read_chain(CertificateFiles.at(self.home(member_id)).server)


class CrossSigningTests(RotationCase):
    @slow
    def test_each_stage_of_two_replacements(self) -> None:
        """All earlier CAs verify all members at each moment, although only the newest CA and its key are left."""
        self.found()
        trusted = [self.newest]

        def has_ended() -> bool:
            self.assertTrue(all(self.verifies(ca, member) for ca in trusted for member in self.files))
            return all(files.authorities()[0] not in trusted for files in self.files.values())

        for _ in range(2):
            self.answer("Rotate", ROTATE)
            self.answer("Rotate", FINISH)
            for _ in range(40):
                self.run_for(0.25)
                if has_ended():
                    break
            self.assertTrue(has_ended())
            trusted.append(self.newest)
        self.assertTrue(self.verifies(self.newest))
        self.assertEqual([key.public_key() for key in self.files[2].keys()], [self.newest.public_key()])  # noqa: SIM118

    @slow
    def test_renewal_and_restart(self) -> None:
        """A renewal keeps the cross-certificates without a quorum, and a member without them gets them at its start."""
        self.found()
        old = self.replace()
        self.reconcilers[2].stopService()
        before = self.files[2].certificates()[0]
        self.jump(days=300)
        self.assertNotEqual(self.files[2].certificates()[0], before)
        self.assertTrue(self.verifies(old, 2))
        self.reconcilers[2].startService()
        self.stop(self.stations[3])
        (self.home(3) / "server.crt").unlink()
        self.start(self.stations[3])
        self.until(lambda: self.reconcilers[3].running)
        self.assertTrue(self.verifies(old, 3))

    def test_cross_certificates_are_sent_until_the_announced_day(self) -> None:
        """Cross-certificates are sent until the announced day, before any alert.

        A clock that was beyond that day has deleted nothing.
        """
        self.found(1)
        self.jump(days=5 * 365)
        old = self.replace()
        end = old.not_valid_after_utc - timedelta(days=45)
        (note,) = self.status().notes
        self.assertIn(f"{end:%Y-%m-%d}", note)
        self.assertIn(id_of(old)[:8], note)
        self.jump(days=(end - self.now).days - 1)
        self.assertTrue(self.verifies(old))
        self.jump(days=3)
        self.assertEqual((self.chain(), list(self.status().notes)), ([], []))
        self.jump(days=-3)
        self.assertTrue(self.verifies(old))

    def test_limit(self) -> None:
        """The chain and the register keep only the latest CAs."""
        self.patch(crosssigning, "MAX_CHAIN", 2)
        self.found(1)
        replaced = [self.replace() for _ in range(3)]
        self.assertEqual([self.verifies(each) for each in replaced], [False, True, True])
        self.assertEqual((len(self.registry.authority.predecessors), len(self.status().notes)), (2, 2))

    def test_path_length_of_one_lasts_for_one_replacement(self) -> None:
        """A CA with a path length of 1 lasts for one replacement, and nothing is promised after the second."""
        limit_path_length(self.ca, 1)
        self.found(1)
        first = self.replace()
        self.assertTrue(self.verifies(first))
        second = self.replace()
        (note,) = self.status().notes
        self.assertIn(id_of(second)[:8], note)

    def test_new_ca_is_given_up(self) -> None:
        """If a replacement begins again, the earlier cross-certificates stay, and the next new CA gets one."""
        self.found(1)
        first = self.replace()
        second = self.newest
        self.answer("Rotate", ROTATE)
        self.until_stage(pb.CLIENTS)
        (self.home(1) / "ca.key").write_bytes(key_pem(self.files[1].issuer(second).key))
        self.run_for(5.0)
        self.replace()
        self.assertTrue(self.verifies(first) and self.verifies(second))
        self.assertEqual(len(self.registry.authority.predecessors), 2)

    def test_invitation(self) -> None:
        """The chain has the key that an invitation pins, in a certificate that verifies the member."""
        self.found(1)
        self.replace()
        (pin,) = self.answer("Invite", self.invitation("shop")).invitation.pins
        (pinned,) = [each for each in self.chain() if id_of(each) == pin.hex()]
        self.assertTrue(self.verifies(pinned))


class ShutOutTests(RotationCase):
    """Cross-certificates, and the path length that they need, let no client in."""

    def setUp(self) -> None:
        super().setUp()
        self.found(1)
        self.key = new_key()

    def issued_by(self, issuer: Issuer) -> x509.Certificate:
        return issuer.issue(subject_of("root"), self.key.public_key(), self.now)

    def test_replaced_authorities(self) -> None:
        """A client of a replaced CA is refused, whatever it sends with its certificate."""
        self.replace()
        second = self.files[1].issuer(self.newest)
        self.assertFalse(self.admits(self.key, self.issued_by(self.first_issuer), *self.chain()))
        self.assertTrue(self.admits(self.key, self.issued_by(second), *self.chain()))
        self.replace()
        for issuer in (self.first_issuer, second):
            self.assertFalse(self.admits(self.key, self.issued_by(issuer), *self.chain(), issuer.certificate))

    def test_server_with_the_old_ca(self) -> None:
        """A cross-certificate does not make the new CA's clients valid for a server that trusts only the old CA."""
        old = self.saved(self.replace())
        own = CertificateFiles.at(self.home(1)).server
        server = ServerContext(TLSConfig(str(own.certificate), str(own.key), old), self.clock)
        for issuer, is_admitted in ((self.first_issuer, True), (self.files[1].issuer(self.newest), False)):
            pair = self.saved(self.issued_by(issuer), *self.chain(), key=self.key)
            self.assertEqual(self.connects(TLSConfig(pair, pair, old), server), is_admitted)

    def test_clients_cannot_sign_certificates(self) -> None:
        """Neither a client's certificate nor an invitation, which has no constraints, can sign another one."""
        key = new_key()
        of_client = self.first_issuer.issue(subject_of("shop"), key.public_key(), self.now)
        invitation = self.first_issuer.invite(key.public_key(), self.now, timedelta(hours=1))
        for certificate in (of_client, invitation):
            self.assertFalse(self.admits(self.key, self.issued_by(Issuer(certificate, key)), certificate))

    def test_intermediate_ca(self) -> None:
        """With a stolen key, nobody can hide clients from the register below another CA."""
        hidden = Issuer.create("hidden", self.now)
        own = hidden.certificate
        dates = (own.not_valid_before_utc, own.not_valid_after_utc)
        builder = x509.CertificateBuilder(self.newest.subject, own.subject, own.public_key(), 1, *dates)
        for extension in own.extensions:
            builder = builder.add_extension(extension.value, extension.critical)
        intermediate = builder.sign(self.first_issuer.key, own.signature_hash_algorithm)
        self.assertFalse(self.admits(self.key, self.issued_by(hidden), intermediate))
        self.assertTrue(self.admits(self.key, self.issued_by(self.first_issuer), intermediate))


class RestartTests(RotationCase):
    """A Go program is connected to member 2, and connects again with its renewed certificate."""

    def begin_with_program(self) -> None:
        self.found()
        self.shop = self.user("shop")
        self.go_clients[2].add(self.shop.public_bytes(DER))
        self.answer("Rotate", ROTATE)
        self.until_stage(pb.CLIENTS)

    def awaited(self) -> list[str]:
        return [each.split()[0] for each in self.status().waiting_for]

    def test_cross_signed(self) -> None:
        """The program is not waited for."""
        self.begin_with_program()
        self.renewed(self.shop)
        self.assertEqual(self.awaited(), [])

    @slow
    def test_ca_of_an_earlier_release(self) -> None:
        """The program is waited for, also while it is disconnected, until it was restarted after its renewal."""
        limit_path_length(self.ca, 0)
        self.begin_with_program()
        self.answer("Rotate", FINISH)
        self.answer("Rotate", RESTARTED)  # too early
        self.renewed(self.shop)
        self.go_clients[2].clear()
        self.stop(self.stations[2])
        self.start(self.stations[2])
        self.assertEqual((self.awaited(), self.registry.authority.stage), (["shop"], pb.CLIENTS))
        self.answer("Rotate", RESTARTED)
        self.until_stage(pb.STEADY)
        self.assertEqual((self.chain(), list(self.status().notes)), ([], []))
        self.refused("Rotate", RESTARTED)
        second = self.newest
        self.answer("Revoke", pb.RevokeRequest(name="shop"))
        self.replace()
        self.assertTrue(self.verifies(second))

    def test_revoked_program(self) -> None:
        """A program whose certificate is revoked is no longer waited for."""
        limit_path_length(self.ca, 0)
        self.begin_with_program()
        self.answer("Revoke", pb.RevokeRequest(name="shop"))
        self.assertEqual(self.awaited(), [])
