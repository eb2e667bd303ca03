"""How members begin the register, pass the CA's key on, renew their certificates, and replace the CA."""

from datetime import timedelta

from cryptography import x509
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.reconcilers import BEGIN, ReconcilerCase
from tests.support.members.wires import removed
from tests.support.selection import slow
from twistedkv.app.pki.cluster import records, rotation
from twistedkv.app.pki.cluster.reconciler import INTERVAL_S, ReconcilerState
from twistedkv.app.pki.cluster.records import authorities_of, id_of
from twistedkv.app.pki.files.issuing import ensure_certificates
from twistedkv.app.pki.files.signing import Issuer, is_signed_by
from twistedkv.errors import Code, StoppedError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.tls.certificates import rules_of
from twistedkv.protocols.tls.issued import CA_NAME, DER, key_pem, new_key
from twistedkv.server.peersite import PeerSite
from twistedkv.state.cluster.certificates import revocation
from twistedkv.state.cluster.levels import CERTIFICATE_REGISTRY
from twistedkv.storage.backend import BackendError, Bucket

ADOPT, ROTATE, FINISH = pb.AdoptRequest(), pb.RotateRequest(), pb.RotateRequest(finishes=True)


class BeginningTests(ReconcilerCase):
    def assert_not_begun(self) -> None:
        self.assertLess(self.stations[1].member.state.applier.feature_level, CERTIFICATE_REGISTRY)
        self.assertEqual(self.registry.changes, 0)

    def test_not_until_needed(self) -> None:
        """Members and clients renew, each at its own time, without raising the level or offering the CA's key."""
        self.found()
        self.run_for(1.0)
        first = [each for files in self.files.values() for each in files.certificates()]
        self.jump(days=243)
        renewed = []
        for _ in range(4):
            now = [each for files in self.files.values() for each in files.certificates()]
            renewed.append(len(set(now) - set(first)))
            self.jump(days=6.3)
        self.assertEqual((renewed[0], renewed[-1], list(map(id_of, now))), (0, 9, list(map(id_of, first))))
        self.assertNotEqual(self.renewed(first[-1]), first[-1])
        self.assertEqual(len(self.answer("List", pb.ListRequest()).issued), 4)
        self.assert_not_begun()
        self.assertEqual(
            self.successResultOf(self.sites[1].answer("GET", "/twistedkv/certificates/keys", b"")).status, 404
        )

    def test_members_that_cannot(self) -> None:
        """A member of etcd, one with other options or another CA, or one that is down prevents the register."""
        self.found()
        self.sites[3], station = PeerSite(), self.stations[3]
        self.assertIn("etcd", self.refused("Invite", self.invitation("shop")))
        self.stop(station)
        self.assertIn("m3 does not answer", self.refused("Rotate", ROTATE))
        for file in self.home(3).iterdir():
            file.unlink()
        ensure_certificates(self.home(3), (), now=BEGIN)
        self.start(station)
        self.assertIn("another CA", self.refused("Adopt", ADOPT))
        self.stop(station)
        station.options["peer-cert-allowed-cn"] = "shop"
        self.start(station)
        for at in (1, 3):
            self.assertIn("--peer-cert-allowed-cn", self.refused("Adopt", ADOPT, at=at))
        self.jump(days=8 * 365)
        self.jump(days=3)  # which confirms the clock
        self.assert_not_begun()

    def test_stop_during_the_beginning(self) -> None:
        """A command that waits for the first report of another member ends when its own member stops."""
        self.found()
        self.until(lambda: all(each.running for each in self.reconcilers.values()))
        self.reconcilers[3].stopService()
        call = self.begin("Invite", self.invitation("shop"))
        self.until(lambda: self.registry.has_reported(1))
        self.assertFalse(call.done)
        self.reconcilers[1].stopService()
        self.assertIsInstance(call.error, StoppedError)
        for member_id in (1, 3):
            self.reconcilers[member_id].startService()

    def test_adoption(self) -> None:
        """The CA's key reaches all members only when it is given to one, and then they renew their certificates."""
        self.found(with_key=())
        self.assertIn("adopt", self.refused("Invite", self.invitation("shop")))
        self.refused("Adopt", pb.AdoptRequest(private_key=key_pem(new_key())))
        self.refused("Adopt", pb.AdoptRequest(private_key=b"x"), code=Code.INVALID_ARGUMENT)
        self.jump(days=300)
        self.assert_not_begun()
        self.assertEqual(
            self.answer("Adopt", pb.AdoptRequest(private_key=self.ca.key.read_bytes()), at=2).outsiders, []
        )
        for files in self.files.values():
            self.assertGreater(min(each.not_valid_after_utc for each in files.certificates()), BEGIN + timedelta(600))

    def test_key_kept_away(self) -> None:
        """A CA that is due is not replaced by itself if a member was deliberately left without its key."""
        self.found(with_key=(1, 2))
        self.jump(days=8 * 365)
        self.jump(days=3)  # which confirms the clock
        self.assert_not_begun()

    def test_expired_authority(self) -> None:
        """A clock that is beyond the end of the CA does not begin the register."""
        self.found()
        self.jump(days=11 * 365)
        self.jump(days=3)  # which confirms the clock
        self.assert_not_begun()

    def test_removal_and_revocation_while_down(self) -> None:
        """A member learns of the revocations that it has missed, and a removal revokes the member's keys."""
        self.found()
        shop = self.user("shop")
        self.stop(self.stations[2])
        self.answer("Revoke", pb.RevokeRequest(name="shop"))
        self.start(self.stations[2])
        self.until(lambda: self.reconcilers[2].running)
        self.assertIn(id_of(shop), (self.home(2) / "revoked").read_text())
        self.stop(self.stations[3])
        self.stations[1].member.requests.proposer.change_members(removed(3))
        self.run_for(1.0)
        for each in self.files[3].certificates():
            self.assertIn(id_of(each), (self.home(2) / "revoked").read_text())

    def test_copied_keys(self) -> None:
        """Members with the same keys do not compete for their records, and the removal of one revokes nothing."""
        self.found(copied=True)
        self.answer("Adopt", ADOPT)
        self.jump(days=300)
        changes = self.registry.changes
        self.jump(days=1)
        self.assertEqual(self.registry.changes, changes)
        self.elect(2)
        self.stop(self.stations[1])
        self.stations[2].member.requests.proposer.change_members(removed(1))
        self.run_for(3.0)
        self.assertEqual((self.registry.progress(1).member, self.registry.revoked), (0, set()))


class StepTests(ReconcilerCase):
    """A member whose step waits for the database of its standby, or fails there."""

    def setUp(self) -> None:
        super().setUp()
        self.found(1)
        self.shop = self.user("shop")
        self.reconciler = self.reconcilers[1]

    def hang(self) -> None:
        """Let the next step wait forever."""
        self.sharing = []
        self.share = lambda: self.sharing.append(Deferred()) or self.sharing[-1]
        self.answer("Rotate", ROTATE)
        self.until(lambda: self.sharing)

    def test_does_nothing_while_nothing_changes(self) -> None:
        """While nothing changes, a reconciler makes no step. A new client causes one."""
        self.run_for(2 * INTERVAL_S)
        authority = self.home(1) / "ca.crt"
        moved = authority.rename(self.home(1) / "moved")  # any step would fail
        self.run_for(10.0)
        self.assertIs(self.reconciler.state, ReconcilerState.CURRENT)
        self.seen[1].saw(self.shop.public_bytes(DER))
        self.run_for(INTERVAL_S)
        self.assertIs(self.reconciler.state, ReconcilerState.OUTDATED)
        moved.rename(authority)
        self.run_for(INTERVAL_S)
        self.assertIs(self.reconciler.state, ReconcilerState.CURRENT)

    def test_revocation_while_a_step_hangs(self) -> None:
        """A revocation takes effect within one interval, whatever the step waits for."""
        self.hang()
        self.writer(1).propose([revocation(self.registry.issued(id_of(self.shop)))])
        self.run_for(INTERVAL_S)
        self.assertEqual([sharing.called for sharing in self.sharing], [False])
        self.assertIn("revoked", rules_of(self.contexts[1].current()).violation([self.shop]))

    def test_stop_while_a_step_hangs(self) -> None:
        """Stopping cancels the step without a warning, and the next start repeats it."""
        self.hang()
        warnings = logged_warnings(self)
        self.reconciler.stopService()
        self.assertEqual((self.reconciler.state, warnings), (ReconcilerState.OUTDATED, []))
        self.share = lambda: succeed(None)
        self.reconciler.startService()
        self.until_stage(pb.CLIENTS)

    def test_cancelled_start(self) -> None:
        """The start of a member can be cancelled while its first step hangs."""
        self.hang()
        self.reconciler.stopService()
        starting = self.reconciler.startService()
        self.assertNoResult(starting)
        starting.cancel()
        self.failureResultOf(starting, CancelledError)

    def test_failing_step(self) -> None:
        """A step that fails is repeated, and logged once. The replacement of the CA waits for it."""
        warnings = logged_warnings(self)
        self.share = lambda: fail(BackendError("the database is away"))
        self.answer("Rotate", ROTATE)
        self.run_for(10.0)
        self.assertEqual(
            (self.reconciler.state, self.registry.authority.stage), (ReconcilerState.OUTDATED, pb.TRUSTING)
        )
        self.assertEqual(len(warnings), 1)
        self.share = lambda: succeed(None)
        self.until_stage(pb.CLIENTS)


class RepeatabilityTests(SynchronousTestCase):
    def history(self) -> list[object]:
        """What a cluster records, and when, with everything left out that is derived from a key."""
        case = ReconcilerCase()
        case.mktemp = self.mktemp  # type: ignore[method-assign]
        case.setUp()
        case.found()
        for name in "dbca":
            case.user(name)
        seen: list[object] = []

        def note() -> None:
            registry = case.registry
            issued = [(each.name, each.use, each.issuer, each.expires) for each in registry.all_issued()]
            seen.append((case.stations[1].member.state.applier.applied_index, registry.changes, issued))

        case.jump(days=243)
        for _ in range(5):  # the members' certificates become due one after the other
            case.jump(days=4)
            note()
        case.answer("Rotate", ROTATE)
        case.answer("Rotate", pb.RotateRequest(is_forced=True))
        case.until_stage(pb.STEADY)
        note()
        case.tearDown()
        return seen

    @slow
    def test_other_keys_same_history(self) -> None:
        """Renewals and a new CA take the same course with other keys, so that a simulation can repeat a run."""
        self.assertEqual(self.history(), self.history())


class RotationTests(ReconcilerCase):
    def setUp(self) -> None:
        super().setUp()
        self.found()
        self.old = self.files[1].authorities()[0]

    def waiting(self) -> list[str]:
        """Who the replacement waits for, after it has had time to go on."""
        self.run_for(5.0)
        return list(self.answer("List", pb.ListRequest()).waiting_for)

    def assert_replaced(self) -> x509.Certificate:
        """Check that the members that run end up with one new CA, only its key, and certificates from it."""
        self.until_stage(pb.STEADY)
        (new,) = authorities_of(self.registry.authority)
        self.assertNotEqual(new, self.old)
        for each in self.wires.ends:
            files = self.files[each]
            self.assertEqual(files.authorities(), [new])
            self.assertEqual([key.public_key() for key in files.keys()], [new.public_key()])  # noqa: SIM118
            self.assertTrue(all(is_signed_by(own, new) for own in files.certificates()))
        return new

    def restore(self, stage: pb.Stage, *authorities: x509.Certificate) -> None:
        """Give the register the CAs of a backup."""
        self.answer("Adopt", ADOPT)
        authority = pb.Authority(certificates=[each.public_bytes(DER) for each in authorities], stage=stage)
        self.writer(1).propose([pb.Record(authority=authority)])
        self.run_for(3.0)

    @slow
    def test_stages(self) -> None:
        """The old CA stays for a member that is down, a client, an invitation, a connection, and the command."""
        shop, invitation = self.user("shop"), self.invite("ann")
        self.clients[2].add(shop.public_bytes(DER))
        self.stop(self.stations[3])
        self.answer("Rotate", ROTATE)
        self.until_stage(pb.CLIENTS)
        old, new = authorities_of(self.registry.authority)
        self.assertEqual(self.issuers(2), [old.subject, old.subject, new.subject])
        self.assertEqual(sorted(each.split()[0] for each in self.waiting()), ["ann", "member", "shop", "shop"])
        self.start(self.stations[3])
        self.assertEqual({self.renewed(shop).issuer, self.redeem(invitation, [new_key()])[0].issuer}, {new.subject})
        self.assertEqual(self.waiting(), ["shop (connected to member m2)"])
        self.clients[2].clear()
        self.assertEqual((self.waiting(), self.registry.authority.stage), ([], pb.CLIENTS))
        self.answer("Rotate", ROTATE)
        self.stop(self.stations[3])
        self.answer("Rotate", FINISH)
        self.assertEqual((self.waiting(), self.registry.authority.stage), (["member m3 (not running)"], pb.SERVERS))
        self.assertEqual((self.issuers(2), self.files[2].authorities()), ([new.subject] * 3, [old, new]))
        self.start(self.stations[3])
        self.assertEqual((self.assert_replaced(), self.registry.revoked), (new, set()))

    def test_trust_comes_first(self) -> None:
        """The new CA signs nothing while a member that runs does not trust it."""
        shop = self.user("shop")
        self.reconcilers[3].stopService()
        self.answer("Rotate", ROTATE)
        self.assertEqual((self.waiting(), self.registry.authority.stage), (["member m3"], pb.TRUSTING))
        self.assertEqual((self.renewed(shop), self.issuers(1)), (shop, [self.old.subject] * 3))
        self.reconcilers[3].startService()
        self.until_stage(pb.CLIENTS)

    @slow
    def test_forced(self) -> None:
        """A forced replacement leaves a member behind, and revokes the old clients in entries of limited size."""
        self.patch(records, "MAX_RECORDS", 2)
        *late, early = map(self.user, "abcd")
        self.stop(self.stations[3])
        self.answer("Rotate", ROTATE)
        self.until_stage(pb.CLIENTS)
        self.renewed(early)
        self.answer("Rotate", pb.RotateRequest(is_forced=True))
        self.assertEqual(len(rotation.next_stage(self.registry, [], (), self.now)), 2)
        self.assert_replaced()
        self.assertEqual(self.registry.revoked, set(map(id_of, late)))

    @slow
    def test_last_call(self) -> None:
        """Shortly before the old CA expires, the replacement stops waiting for a member that is down."""
        self.answer("Adopt", ADOPT)
        self.stop(self.stations[3])
        self.jump(days=8 * 365)
        self.jump(days=3)  # which confirms the clock
        self.jump(days=2 * 365 - 52)
        self.jump(days=3)
        self.assertEqual(self.waiting(), ["member m3 (not running)"])
        self.jump(days=2)
        self.assert_replaced()

    @slow
    def test_wrong_clock(self) -> None:
        """A leader whose clock stays years ahead cannot give the others a CA that is not valid yet."""
        self.answer("Adopt", ADOPT)
        self.ahead[1] = timedelta(days=3630)
        self.jump(days=1)
        self.jump(days=3)  # which confirms the clock
        self.run_for(15.0)
        self.assertEqual((self.registry.authority.stage, self.issuers(2)), (pb.TRUSTING, [self.old.subject] * 3))

    @slow
    def test_old_key_after_a_failed_write(self) -> None:
        """The old CA's key is dropped even if the first attempts to write the file fail."""
        self.answer("Rotate", ROTATE)
        self.until_stage(pb.CLIENTS)
        (obstacle := self.home(2) / "ca.key.new").mkdir()
        self.answer("Rotate", FINISH)
        self.run_for(10.0)
        obstacle.rmdir()
        self.assert_replaced()

    @slow
    def test_creator_is_lost(self) -> None:
        """If the only member with the new key is gone, the next leader creates another CA."""
        self.answer("Adopt", ADOPT)
        self.sites[1] = PeerSite()
        self.begin("Rotate", ROTATE)
        registry = self.stations[2].member.state.applier.registry
        self.until(lambda: registry.authority.stage)
        lost = authorities_of(registry.authority)[-1]
        self.crash(self.stations[1])
        self.until_stage(pb.CLIENTS)
        self.start(self.stations[1])
        self.answer("Rotate", FINISH, at=2)
        self.assertNotEqual(self.assert_replaced(), lost)

    def test_restored_with_another_ca(self) -> None:
        """Members keep their CA if a restored register has another one, which the next command replaces."""
        self.restore(pb.STEADY, Issuer.create(CA_NAME, BEGIN).certificate)
        self.assertEqual(self.files[2].authorities(), [self.old])
        self.assertTrue(is_signed_by(self.user("shop"), self.old))
        self.assertEqual(authorities_of(self.registry.authority), [self.old])

    @slow
    def test_restored_without_the_new_key(self) -> None:
        """A restored replacement begins again if no member has the new key, but not while one might have it."""
        self.answer("Adopt", ADOPT)
        self.stop(self.stations[3])
        self.restore(pb.CLIENTS, self.old, lost := Issuer.create(f"{CA_NAME} 2", BEGIN).certificate)
        self.assertEqual(authorities_of(self.registry.authority), [self.old, lost])
        self.start(self.stations[3])
        self.run_for(5.0)
        self.answer("Rotate", FINISH)
        self.assertNotEqual(self.assert_replaced(), lost)

    @slow
    def test_twelve_years(self) -> None:
        """Without any command, no certificate expires, and a client always has the CA of all servers."""
        client, trusted = self.files[1].certificates()[-1], [self.old]
        client = self.first_issuer.issue(client.subject, new_key().public_key(), self.now)
        for _ in range(12 * 365 // 100):
            self.skipped += timedelta(days=100)
            self.run_for(0.6)
            self.until(lambda: self.registry.authority.stage in (pb.STEADY, pb.CLIENTS))
            for files in self.files.values():
                server, *_ = own = files.certificates()
                self.assertGreater(min(each.not_valid_after_utc for each in (*own, *trusted)), self.now)
                self.assertTrue(any(is_signed_by(server, each) for each in trusted))
            client = self.renewed(client)
            trusted = x509.load_pem_x509_certificates(pb.RenewResponse.FromString(self.responses[-1]).authorities)
        self.assertEqual(trusted, [self.assert_replaced()])

    def test_keys_stay_secret(self) -> None:
        """The keys of the CAs are in no log entry, database or response."""
        self.user("shop")
        self.answer("Adopt", pb.AdoptRequest(private_key=self.ca.key.read_bytes()))
        self.answer("Rotate", ROTATE)
        self.until_stage(pb.CLIENTS)
        self.renewed(self.user("ann"))
        self.waiting()
        log, backend = self.stations[2].member.wal.node.log, self.stations[2].backend
        stored = [value for bucket in Bucket for value in backend.records(bucket).values()]
        entries = [each.data for each in log.slice(1, log.last_index)]
        for place in map(b"".join, (stored, entries, self.responses)):
            self.assertIn(self.old.public_bytes(DER), place)
            for key in self.files[2].keys():  # noqa: SIM118
                self.assertNotIn(key.private_numbers().private_value.to_bytes(32), place)
                self.assertNotIn(key_pem(key).split(b"\n")[1], place)
