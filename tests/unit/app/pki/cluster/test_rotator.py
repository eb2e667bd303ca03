"""Members with a wrong clock delete no record, shut out no client, and issue nothing that is refused later."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta

from cryptography import x509

from tests.support.members.reconcilers import ReconcilerCase
from tests.support.selection import slow
from twistedkv.app.pki.cluster.records import authorities_of, id_of
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.tls.issued import new_key

YEAR = 365
LAST_DAYS = 3630  # At this age, the first CA is in its last days.


class WrongClockTests(ReconcilerCase):
    def setUp(self) -> None:
        super().setUp()
        self.found()
        self.shop = self.user("shop")

    @contextmanager
    def wrong(self, days: float, members: Iterable[int] = (1, 2, 3)) -> Iterator[None]:
        """Let the clocks of these members be wrong during the block."""
        self.ahead = dict.fromkeys(members, timedelta(days=days))
        self.run_for(3.0)
        yield
        self.ahead = {}
        self.run_for(3.0)

    def assert_valid(self, *certificates: x509.Certificate) -> None:
        for each in certificates:
            self.assertTrue(each.not_valid_before_utc < self.now < each.not_valid_after_utc, each.subject)

    def assert_unharmed(self, stage: pb.Stage) -> None:
        self.assertEqual((self.registry.authority.stage, self.registry.authority.is_forced), (stage, False))
        self.assertFalse(self.registry.issued(id_of(self.shop)).is_revoked)
        for files in self.files.values():
            self.assert_valid(*files.authorities(), *files.certificates())

    @slow
    def test_for_a_day(self) -> None:
        """The leader, a follower or all members forget nothing, and begin no new CA."""
        for days, members in ((LAST_DAYS, [1]), (8 * YEAR, [2]), (8 * YEAR, [1, 2, 3]), (500, [1, 2, 3])):
            with self.wrong(days, members):
                self.jump(days=1)
            self.assert_unharmed(pb.STEADY)

    @slow
    def test_during_a_replacement(self) -> None:
        """The old CA stays for a client that needs it, and the replacement ends when that client has renewed."""
        self.answer("Rotate", pb.RotateRequest())
        self.answer("Rotate", pb.RotateRequest(finishes=True))
        self.until_stage(pb.CLIENTS)
        for days in (400, LAST_DAYS, -3 * YEAR):
            with self.wrong(days):
                waiting = self.answer("List", pb.ListRequest()).waiting_for
                self.assertIn("shop", [each.split()[0] for each in waiting])
            self.assert_unharmed(pb.CLIENTS)
        self.renewed(self.shop)
        self.until_stage(pb.STEADY)

    @slow
    def test_new_authority(self) -> None:
        """A CA that an administrator has asked for is valid by the right time, and lasts."""
        for days in (8 * YEAR, -12 * YEAR):
            with self.wrong(days, [1]):
                self.answer("Rotate", pb.RotateRequest())
                new = authorities_of(self.registry.authority)[-1]
            self.assert_valid(new)
            self.assertGreater(new.not_valid_after_utc, self.now + timedelta(days=9 * YEAR))
            self.answer("Rotate", pb.RotateRequest(is_forced=True))
            self.until_stage(pb.STEADY)
            self.assertEqual(authorities_of(self.registry.authority), [new])

    @slow
    def test_old_authority_stays_for_a_year(self) -> None:
        """The year for clients that no member knows does not begin at a time that is too early."""
        self.jump(days=500)
        self.answer("Rotate", pb.RotateRequest())
        self.until_stage(pb.CLIENTS)
        self.jump(days=4)
        self.assertEqual(self.registry.authority.stage, pb.CLIENTS)

    def test_renewal(self) -> None:
        """A client's new certificate is valid by both times, and is not renewed again at once."""
        for days in (300, -3 * YEAR):
            with self.wrong(days, [2]):
                content = self.answer("Renew", pb.RenewRequest(is_forced=True), self.shop, at=2).certificate
                renewed = x509.load_pem_x509_certificate(content)
                self.assertEqual(self.renewed(renewed, at=2), renewed)
            self.assert_valid(renewed)

    def test_joining(self) -> None:
        """A member and a user get valid certificates from a member whose clock is years behind."""
        of_member, of_user = self.invite("d", is_member=True), self.invite("ann")
        self.run_for(6.0)
        with self.wrong(-3 * YEAR, [2]):
            self.assert_valid(*self.redeem(of_member, [new_key() for _ in range(3)], at=2))
            self.assert_valid(*self.redeem(of_user, [new_key()], at=2))

    def test_off_for_years(self) -> None:
        """If the years have really passed, the cluster does what is due three days later."""
        self.jump(days=8 * YEAR)
        self.assert_unharmed(pb.STEADY)
        self.jump(days=3)
        self.until_stage(pb.CLIENTS)
        self.assertIsNone(self.registry.issued(id_of(self.shop)))
