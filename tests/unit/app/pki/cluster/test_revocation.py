"""What a revocation and the deletion of a user shut out, and what the members confirm."""

from collections.abc import Callable
from functools import partial

from cryptography import x509
from twisted.internet.defer import Deferred

from tests.support.members.reconcilers import BEGIN, ReconcilerCase, peer_with, redemption
from tests.support.members.wires import removed
from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.reconciler import ReconcilerState
from twistedkv.app.pki.cluster.records import described, id_of
from twistedkv.app.pki.cluster.revocation import CONFIRM_PATH
from twistedkv.app.pki.files.directory import CertificateFiles, read_certificate, read_keys
from twistedkv.app.pki.files.issuing import ensure_certificates, issue_user_certificate
from twistedkv.errors import Code, StoppedError, UserNotFoundError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.tls.certificates import rules_of
from twistedkv.protocols.tls.issued import CLIENT_NAME, DER, new_key
from twistedkv.protocols.tls.refusals import GRACE_S, ConnectionOrigin
from twistedkv.server.peersite import PeerSite

CONFIRMED = pb.Confirmation.CONFIRMED
SHOP = pb.RevokeRequest(name="shop")


def by_file(certificate: x509.Certificate) -> pb.RevokeRequest:
    return pb.RevokeRequest(certificate=certificate.public_bytes(DER))


class _Case(ReconcilerCase):
    def setUp(self) -> None:
        super().setUp()
        self.found()
        self.shop = self.user("shop")

    def outcomes(self, request: pb.RevokeRequest = SHOP, at: int = 1) -> list[int]:
        return [each.outcome for each in self.answer("Revoke", request, at=at).confirmations]

    def refuses(self, member_id: int, certificate: x509.Certificate) -> bool:
        rules = rules_of(self.contexts[member_id].current())
        return rules is not None and rules.has_revoked_key([certificate])


class ConfirmationTests(_Case):
    def test_all_confirm(self) -> None:
        """When the response comes, each member refuses the key, without having waited for its reconciler."""
        for reconciler in self.reconcilers.values():
            self.patch(reconciler, "tick", lambda: None)
        self.assertEqual(self.outcomes(at=2), [CONFIRMED] * 3)
        self.assertEqual([self.refuses(each, self.shop) for each in (1, 2, 3)], [True] * 3)

    def test_waits_for_the_connections(self) -> None:
        """A member confirms only when its ports have closed the connections."""
        closed: Deferred[None] = Deferred()
        self.contexts[3].enforcement.add(lambda: closed)
        call = self.begin("Revoke", SHOP)
        self.run_for(5.0)
        self.assertFalse(call.done)
        closed.callback(None)
        self.done(call)

    def test_cut_off(self) -> None:
        """A member that is cut off is named. The same request gets its confirmation later."""
        self.wires.isolate(3)
        self.assertEqual(self.outcomes(), [CONFIRMED, CONFIRMED, pb.Confirmation.NO_ANSWER])
        self.clock.callLater(3.0, self.wires.heal)  # while the command waits
        self.assertEqual(self.outcomes(), [CONFIRMED] * 3)

    def test_stop_between_two_attempts(self) -> None:
        """A command that waits to ask a member again ends as soon as its own member stops."""
        self.wires.isolate(3)
        call = self.begin("Revoke", SHOP)
        self.run_for(1.2)
        self.assertFalse(call.done)
        self.reconcilers[1].stopService()
        self.assertIsInstance(call.error, StoppedError)
        self.reconcilers[1].startService()

    def test_behind(self) -> None:
        """A member that answers, but does not get the log, does not confirm."""
        self.wires.cut[frozenset((1, 3))] = self.clock.seconds()
        self.assertEqual(self.outcomes(at=2), [CONFIRMED, CONFIRMED, pb.Confirmation.NO_ANSWER])
        self.assertFalse(self.refuses(3, self.shop))

    def test_down_or_earlier_release(self) -> None:
        """A closed port and an earlier release are told from a member that does not answer."""
        self.sites[2] = PeerSite()
        self.stop(self.stations[3])
        self.assertEqual(self.outcomes(), [CONFIRMED, pb.Confirmation.EARLIER_RELEASE, pb.Confirmation.PORT_CLOSED])

    def test_invalid_question(self) -> None:
        """A question without an index is refused."""
        for body in (b"", b"-1", b"9" * 5000):
            self.assertEqual(self.successResultOf(self.sites[1].answer("POST", CONFIRM_PATH, body)).status, 400)

    def test_while_a_step_hangs(self) -> None:
        """The command does not wait for a reconciler that is stuck, and knows the clients that it has not recorded."""
        sharing = []
        self.share = lambda: sharing.append(Deferred()) or sharing[-1]
        self.answer("Rotate", pb.RotateRequest())
        self.until(lambda: sharing and self.reconcilers[1].state is ReconcilerState.OUTDATED)
        ann = read_certificate(issue_user_certificate(self.directory / "ca", "ann", None, now=BEGIN))
        self.seen[1].saw(ann.public_bytes(DER))
        self.assertEqual(self.outcomes(pb.RevokeRequest(name="ann")), [CONFIRMED] * 3)
        self.assertIn(id_of(ann), self.registry.revoked)

    def test_renewed_meanwhile(self) -> None:
        """A change of the record that comes first does not save the key."""
        self.writer(1).propose([pb.Record(issued=described(self.shop))])
        self.patch(self.stations[1].member.requests.reads, "at_once", True)  # so the command reads the old record
        self.outcomes()
        self.assertIn(id_of(self.shop), self.registry.revoked)

    def test_foreign_certificate(self) -> None:
        """The certificate of another cluster is not reported as revoked."""
        foreign = read_certificate(ensure_certificates(self.mktemp(), (), now=self.now).client)
        self.assertIn("another cluster", self.refused("Revoke", by_file(foreign)))


class MemberKeyTests(_Case):
    def client_of(self, member_id: int) -> x509.Certificate:
        pair = CertificateFiles.at(self.home(member_id)).client
        certificate = read_certificate(pair)
        self.assertEqual(read_keys(pair)[0].public_key(), certificate.public_key())
        return certificate

    def test_client_key(self) -> None:
        """A member replaces its revoked client key before it confirms, or at its start, and records the new one."""
        old = {each: self.client_of(each) for each in (1, 2, 3)}
        self.stop(self.stations[3])
        self.outcomes(pb.RevokeRequest(name=id_of(old[2])[:8]))
        self.assertNotEqual(id_of(self.client_of(2)), id_of(old[2]))
        self.outcomes(by_file(old[3]))
        self.start(self.stations[3])
        self.until(lambda: id_of(self.client_of(3)) != id_of(old[3]))
        for each in (2, 3):
            self.until(lambda: id_of(self.client_of(each)) in self.registry.progress(each).keys)  # noqa: B023
            self.answer("List", pb.ListRequest(), self.client_of(each))
            self.refused("List", pb.ListRequest(), old[each], code=Code.PERMISSION_DENIED)
        self.assertEqual((self.client_of(1), self.registry.revoked), (old[1], {id_of(old[2]), id_of(old[3])}))

    def test_full_disk(self) -> None:
        """A member that cannot save a new key refuses the old one nevertheless, and tries again."""

        def fail(*_: object) -> None:
            raise OSError("no space")

        old = self.client_of(2)
        full = self.patch(OwnFiles, "replace_client_key", fail)
        self.assertEqual(self.outcomes(by_file(old)), [CONFIRMED] * 3)
        self.run_for(2.0)
        full.restore()
        self.until(lambda: self.client_of(2) != old)

    def test_removed_member(self) -> None:
        """A member that is removed does not give itself a valid client.crt before it stops."""
        self.run_for(2.0)
        old, member = self.client_of(3), self.stations[3].member
        self.patch(member.lifecycle, "halt", lambda _: None)
        self.stations[1].member.requests.proposer.change_members(removed(3))
        self.until(lambda: self.refuses(3, old))
        self.run_for(2.0)
        self.assertEqual(self.client_of(3), old)

    def test_member_keys_are_revoked_only_after_replacement(self) -> None:
        """A member's server and peer keys can be revoked only after the member has got new keys."""
        old = self.files[2].certificates()[:2]
        for each in old:
            self.assertIn("m2", self.refused("Revoke", by_file(each)))
        self.stop(self.stations[2])
        for name in ("server.key", "peer.key"):
            (self.home(2) / name).unlink()
        self.start(self.stations[2])
        self.until(lambda: set(self.registry.progress(2).keys).isdisjoint(map(id_of, old)))
        for each in old:
            self.outcomes(by_file(each))
        self.assertEqual(self.registry.revoked, set(map(id_of, old)))

    def test_own_key(self) -> None:
        """Only a caller who revokes its own key keeps its connection, and only for that response."""
        caller = peer_with(self.client_of(1))
        is_spared = partial(
            self.contexts[1].enforcement.spares, ConnectionOrigin(caller.host, caller.port, caller.certificate)
        )
        self.outcomes()
        self.assertFalse(is_spared())
        self.outcomes(by_file(self.client_of(1)))
        self.assertTrue(is_spared())
        self.run_for(GRACE_S + 1)
        self.assertFalse(is_spared())


class DeletionTests(_Case):
    meanwhile: tuple[pb.Issued, ...] = ()  # recorded between the revocation and the end of the deletion

    def delete(self, name: str, check: Callable[[], None] = lambda: None) -> Deferred[bytes]:
        """Delete a user at member 2. ``revoked_before`` has the keys that were revoked when that was proposed."""

        async def delete() -> bytes:
            self.revoked_before = set(self.stations[2].member.state.applier.registry.revoked)
            await self.writer(2).propose([pb.Record(issued=each) for each in self.meanwhile])
            return b"deleted"

        ended: list[object] = []
        deletion = Deferred.fromCoroutine(self.deleters[2](name, peer_with(self.shop), check, delete))
        deletion.addBoth(lambda result: ended.append(result) or result)
        self.until(lambda: ended)
        return deletion

    def test_revoked_first(self) -> None:
        """A user's certificates and invitations are revoked before the deletion, and one that races with it after."""
        self.user("ann")
        invitation = self.invite("shop")
        self.meanwhile = (pb.Issued(key="late", name="shop", use=pb.Issued.USER_INVITATION),)
        self.assertEqual(self.successResultOf(self.delete("shop")), b"deleted")
        self.assertLessEqual({id_of(self.shop), id_of(invitation)}, self.revoked_before)
        self.assertEqual(
            self.registry.revoked, {each.key for each in self.registry.all_issued() if each.name == "shop"}
        )
        self.refused("Renew", pb.RenewRequest(), self.shop, at=3)
        self.refused("Redeem", redemption([new_key()]), invitation, at=3)

    def test_refused(self) -> None:
        """A deletion that is refused revokes nothing."""

        def check() -> None:
            raise UserNotFoundError

        self.failureResultOf(self.delete("shop", check), UserNotFoundError)
        self.assertEqual(self.registry.revoked, set())

    def test_namesakes(self) -> None:
        """Members, their invitations and the administrators' certificates outlive users with the same names."""
        self.invite("d", is_member=True)
        administrator = read_certificate(CertificateFiles.at(self.directory / "ca").client)
        self.seen[2].saw(administrator.public_bytes(DER))
        for name in ("m1", "d", CLIENT_NAME):
            self.successResultOf(self.delete(name))
        self.assertEqual(self.registry.revoked, set())
