"""Who gets which certificate from the members, and who is refused."""

from collections.abc import Iterable
from datetime import timedelta

from cryptography import x509
from twisted.internet.defer import Deferred

from tests.support.members.reconcilers import BEGIN, NEW_URL, ReconcilerCase, own_options, peer_with, redemption
from tests.support.members.wires import removed
from twistedkv.app.pki.cluster import peers
from twistedkv.app.pki.cluster.records import RegistryWriter, id_of
from twistedkv.app.pki.files.directory import read_certificate
from twistedkv.app.pki.files.issuing import ensure_certificates, issue_user_certificate
from twistedkv.app.pki.files.signing import CLIENT_AUTH, hosts_of, subject_names
from twistedkv.errors import Code
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import (
    CLIENT_NAME,
    DER,
    INVITATION_NAME,
    PEER_NAME,
    SERVER_NAME,
    names_its_user,
    new_key,
)
from twistedkv.state.cluster.certificates import RegistryChangedError, revocation

INVALID, DENIED = Code.INVALID_ARGUMENT, Code.PERMISSION_DENIED


class InvitationTests(ReconcilerCase):
    def setUp(self) -> None:
        super().setUp()
        self.found()

    def test_user(self) -> None:
        """An invitation gives one key a client's certificate with the invited name, at any member, also twice."""
        invitation, key = self.invite("shop"), new_key()
        for at in (2, 3):
            (got,) = self.redeem(invitation, [key], at)
            self.assertEqual((common_name(got), got.public_key(), hosts_of(got)), ("shop", key.public_key(), []))
            self.assertEqual(list(got.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value), [CLIENT_AUTH])
            self.assertTrue(names_its_user(got.public_bytes(DER)))
        self.assertIn("used", self.refused("Redeem", redemption([new_key()]), invitation))
        listed = self.answer("List", pb.ListRequest()).issued
        self.assertEqual({each.key for each in listed if each.name == "shop"}, {id_of(invitation), id_of(got)})

    def temporary(self, ttl_s: int, *, is_member: bool = False) -> pb.InviteRequest:
        request = self.invitation("ci", is_member=is_member)
        request.ttl = ttl_s
        return request

    def test_ttl(self) -> None:
        """The certificate ends when the TTL has passed since the invitation, and no renewal extends it."""
        end = self.now + timedelta(days=3)
        invitation = self.answer("Invite", self.temporary(3 * 86_400)).invitation
        self.jump(minutes=30)
        (got,) = self.redeem(x509.load_der_x509_certificate(invitation.certificate), [new_key()], at=2)
        self.assertLess(abs(got.not_valid_after_utc - end), timedelta(seconds=5))
        self.assertTrue(names_its_user(got.public_bytes(DER)))
        self.jump(hours=70)
        self.assertEqual(self.renewed(got), got)
        forced = x509.load_pem_x509_certificate(self.answer("Renew", pb.RenewRequest(is_forced=True), got).certificate)
        self.assertEqual((forced.subject, forced.not_valid_after_utc), (got.subject, got.not_valid_after_utc))
        self.jump(hours=2)
        self.refused("Renew", pb.RenewRequest(), forced)

    def test_short_or_invalid_ttl(self) -> None:
        """An invitation does not outlast its TTL. A member cannot have one."""
        invitation = self.answer("Invite", self.temporary(60)).invitation
        self.jump(minutes=1)
        self.refused("Redeem", redemption([new_key()]), x509.load_der_x509_certificate(invitation.certificate))
        for request in (self.temporary(366 * 86_400), self.temporary(60, is_member=True)):
            self.refused("Invite", request, code=INVALID)

    def test_ttl_with_an_earlier_release(self) -> None:
        """A TTL is refused while a member would extend the certificate."""
        self.patch(
            peers,
            "asdict",
            lambda status: {key: getattr(status, key) for key in ("obstacle", "authorities", "has_key")},
        )
        self.refused("Invite", self.temporary(60))
        self.invite("ci")

    def test_member(self) -> None:
        """An invited member becomes one learner however often it asks, and loses its keys when it is removed."""
        invitation, keys = self.invite("d", is_member=True), [new_key() for _ in range(3)]
        self.run_for(6.0)
        self.answer("Redeem", redemption(keys, "https://192.0.2.8:2380"), invitation)
        got = self.redeem(invitation, keys, at=2)
        self.assertEqual([common_name(each) for each in got], [SERVER_NAME, PEER_NAME, CLIENT_NAME])
        self.assertEqual(hosts_of(got[1]), subject_names(["192.0.2.9"]))
        member = self.stations[1].member
        (new,) = [each for each in member.cluster.membership.listed() if each.is_learner]
        self.assertEqual(new.peer_urls, (NEW_URL,))
        self.assertIn("member remove", self.refused("Revoke", pb.RevokeRequest(name="d")))
        member.requests.proposer.change_members(removed(new.id))
        self.until(lambda: self.registry.revoked == set(map(id_of, got)))
        self.assertIn("used", self.refused("Redeem", redemption(keys), invitation))

    def test_no_other_identity(self) -> None:
        """No invitation or certificate of a client gives a member's certificate, or takes over a known key."""
        for name in (PEER_NAME, SERVER_NAME, CLIENT_NAME, INVITATION_NAME, "", PEER_NAME + "\0", "é" * 33):
            self.refused("Invite", self.invitation(name), code=INVALID)
        key, invitation = new_key(), self.invite("shop")
        (ann,) = self.redeem(self.invite("ann"), [key])
        forged = redemption([new_key()])
        forged.requests[0] = forged.requests[0][:-1] + bytes([forged.requests[0][-1] ^ 1])
        three, garbage = redemption([new_key() for _ in range(3)]), pb.RedeemRequest(requests=[b"x"])
        for request in (three, redemption([]), redemption([key]), forged, garbage):
            self.refused("Redeem", request, invitation, code=INVALID)
        self.refused("Redeem", three, ann, code=DENIED)
        for each in (invitation, *self.files[1].certificates()[:2]):
            self.refused("Renew", pb.RenewRequest(is_forced=True), each, code=DENIED)
        self.assertEqual(common_name(self.redeem(invitation, [new_key()])[0]), "shop")

    def test_bad_requests_of_members(self) -> None:
        """A member cannot have another one's name or URL, a URL without TLS, or one key for all purposes."""
        self.assertIn("m2", self.refused("Invite", self.invitation("m2", is_member=True)))
        invitation, keys = self.invite("d", is_member=True), [new_key() for _ in range(3)]
        for request in (redemption(keys, "http://192.0.2.9:2380"), redemption(keys[:1] * 3), redemption(keys[:1])):
            self.refused("Redeem", request, invitation, code=INVALID)
        self.assertIn("m2", self.refused("Redeem", redemption(keys, "https://192.0.2.2:2380"), invitation))

    def test_expired_revoked_or_unknown(self) -> None:
        """An invitation is refused after an hour, after a revocation, and if the register does not have it."""
        late, revoked, request = self.invite("late"), self.invite("gone"), redemption([new_key()])
        unknown = self.first_issuer.invite(new_key().public_key(), BEGIN, self.now - BEGIN)
        self.answer("Revoke", pb.RevokeRequest(name="gone"))
        for each in (revoked, unknown):
            self.assertIn("revoked", self.refused("Redeem", request, each, at=2))
        self.jump(hours=1)
        self.assertIn("expired", self.refused("Redeem", request, late))

    def test_two_at_once(self) -> None:
        """Of those who redeem an invitation at the same time, at one member or at several, only one succeeds."""
        invitation = self.invite("shop")
        calls = [self.begin("Redeem", redemption([new_key()]), invitation, at) for at in (2, 2, 3)]
        self.done(*calls)
        self.assertEqual([type(each.error) for each in calls if not each.sent], [RegistryChangedError] * 2)

    def test_revoked_while_redeemed(self) -> None:
        """If a user is revoked just before its certificate is recorded, it does not get that certificate."""
        invitation = self.invite("shop")
        propose = RegistryWriter.propose

        def revoke_first(writer: RegistryWriter, records: Iterable[pb.Record]) -> Deferred[bytes]:
            if (known := self.registry.issued(id_of(invitation))) and known.redeemed_by:
                propose(writer, [revocation(known)])
            return propose(writer, records)

        self.patch(RegistryWriter, "propose", revoke_first)
        self.refused("Redeem", redemption([new_key()]), invitation, code=Code.ABORTED)

    def test_revoked_when_half_redeemed(self) -> None:
        """An invitation can be revoked if its first use has failed, although it is already bound to keys."""
        invitation, keys = self.invite("d", is_member=True), [new_key() for _ in range(3)]
        self.refused("Redeem", redemption(keys, "https://192.0.2.2:2380"), invitation)
        self.answer("Revoke", pb.RevokeRequest(name="d"))
        self.assertIn("revoked", self.refused("Redeem", redemption(keys), invitation))


class SingleMemberTests(ReconcilerCase):
    def setUp(self) -> None:
        super().setUp()
        self.found(1)

    def test_renewal(self) -> None:
        """A client gets a certificate for the same key and name when it is due, unless it is expired or foreign."""
        first = self.user("shop")
        self.jump(days=240)
        self.assertEqual(self.renewed(first), first)
        self.assertTrue(self.answer("Renew", pb.RenewRequest(is_forced=True), first).certificate)
        self.jump(days=25)
        second = self.renewed(first)
        self.assertEqual((second.subject, id_of(second)), (first.subject, id_of(first)))
        self.jump(days=101)
        self.assertEqual(self.registry.issued(id_of(first)).expires, second.not_valid_after_utc.timestamp())
        self.assertIn("expired", self.refused("Renew", pb.RenewRequest(), first))
        foreign = read_certificate(ensure_certificates(self.mktemp(), (), now=self.now).client)
        self.assertIn("own CA", self.refused("Renew", pb.RenewRequest(), foreign))

    def test_revocation(self) -> None:
        """A name, an ID or a certificate revokes just its keys, which are not renewed and are never forgotten."""
        shops, (ann, bob) = [self.user("shop"), self.user("shop")], map(self.user, ("ann", "bob"))
        unseen = read_certificate(issue_user_certificate(self.directory / "ca", "cat", None, now=BEGIN))
        self.answer("Revoke", pb.RevokeRequest(name="shop"))
        self.answer("Revoke", pb.RevokeRequest(name=id_of(ann)[:8].upper()))
        self.answer("Revoke", pb.RevokeRequest(certificate=unseen.public_bytes(DER)))
        for name in ("", "nobody", id_of(bob)[:7], "m1"):
            self.refused("Revoke", pb.RevokeRequest(name=name))
        for each in (self.files[1].certificates()[1], *self.files[1].authorities()):
            self.refused("Revoke", pb.RevokeRequest(certificate=each.public_bytes(DER)))
        self.refused("Revoke", pb.RevokeRequest(certificate=b"x"), code=INVALID)
        self.renewed(bob)
        for each in (*shops, ann, unseen):
            self.assertIn("revoked", self.refused("Renew", pb.RenewRequest(), each))
        self.jump(days=400)
        self.jump(days=3)  # which confirms the clock
        self.assertIsNone(self.registry.issued(id_of(bob)))
        self.assertLessEqual(set(map(id_of, (*shops, ann, unseen))), self.registry.revoked)
        self.assertEqual(set((self.home(1) / "revoked").read_text().split()), self.registry.revoked)

    def test_administrators(self) -> None:
        """Only the certificates of root and of members administer, even while authentication is disabled."""
        shop, root = self.user("shop"), self.user("root")
        strangers = (peer_with(shop), peer_with(self.invite("root")), CallPeer("127.0.0.1", 1, None, False))
        for name, request in {
            "Invite": self.invitation("ann"),
            "List": pb.ListRequest(),
            "Revoke": pb.RevokeRequest(name="shop"),
            "Adopt": pb.AdoptRequest(),
            "Rotate": pb.RotateRequest(),
        }.items():
            for each in strangers:
                self.refused(name, request, each, code=DENIED)
            self.answer(name, request, root)

    def test_loopback(self) -> None:
        """A member on loopback invites only for its own machine, and first records the address that it has now."""
        station = self.stations[1]
        self.stop(station)
        options = own_options(station.directory, "127.0.0.1")
        station.options |= {name.replace("_", "-"): value for name, value in options.items()}
        member, request = self.start(station), self.invitation("b", is_member=True)
        self.leader()
        self.assertIn("--address", self.refused("Invite", request))
        request.allows_loopback = True
        self.assertEqual(self.answer("Invite", request).invitation.endpoints, ["https://127.0.0.1:2379"])
        self.assertEqual(member.cluster.membership.members[1].peer_urls, ("https://127.0.0.1:2380",))
