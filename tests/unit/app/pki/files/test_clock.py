"""A member starts with a wrong clock, and then with the right one."""

from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.members.reconcilers import BEGIN, SetPlatform
from twistedkv.app.pki.files.automatic import with_own_certificates
from twistedkv.app.pki.files.clock import clock_range_at
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.directory import CertificateFileError, read_certificate
from twistedkv.app.pki.files.issuing import issue_certificates
from twistedkv.app.pki.files.options import own_files
from twistedkv.config.load import load_config

YEAR = 365
# The errors of the clock, in days.
ERRORS = (-60 * YEAR, -12 * YEAR, -3 * YEAR, -100, -0.01, 0.01, 100, 300, 2 * YEAR, 8 * YEAR, 12 * YEAR)


def on(day: float) -> datetime:
    return BEGIN + timedelta(days=day)


class ClockCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.new_member()

    def new_member(self) -> None:
        self.config = load_config({"data-dir": self.mktemp()}, {})
        self.files = own_files(self.config)
        self.home = self.files.ca.certificate.parent

    def start(self, *days: float) -> ClockRange:
        """Start the member once on each of these days, by its clock. Returns what it makes of the last one."""
        for day in days:
            with_own_certificates(self.config, SetPlatform(Clock(), lambda day=day: on(day), "machine"))
        return clock_range_at(self.config, on(days[-1]).timestamp())

    def certificates(self) -> list[x509.Certificate]:
        return [read_certificate(pair) for pair in (self.files.ca, *self.files.leaves.values())]

    def assert_valid(self, certificates: list[x509.Certificate], day: float) -> None:
        for each in certificates:
            self.assertTrue(each.not_valid_before_utc < on(day) < each.not_valid_after_utc, (each.subject, day))


class ServerLifeTests(ClockCase):
    """macOS refuses the certificate of a server that is valid for more than 825 days."""

    def server_days(self) -> int:
        certificate = read_certificate(self.files.server)
        return (certificate.not_valid_after_utc - certificate.not_valid_before_utc).days

    def test_two_years(self) -> None:
        """A longer validity leaves less room for a wrong clock."""
        self.config = load_config({"data-dir": str(self.config.data_dir), "self-signed-cert-validity": "2"}, {})
        self.start(0)
        self.assertEqual(self.server_days(), 824)

    def test_clock_was_behind(self) -> None:
        """A certificate that has had to cover both times is replaced when the clock is right."""
        self.start(-6 * YEAR)
        self.assertGreater(self.server_days(), 825)
        self.start(-3 * YEAR)  # before the certificate is due
        self.assertLess(self.server_days(), 825)


class ConfirmationTests(ClockCase):
    def test_right_clock(self) -> None:
        """A clock that goes on steadily is believed, and certificates get their usual dates."""
        self.start(0)
        for day in range(3, 20):
            now = on(day)
            self.assertEqual(self.start(day), ClockRange(now=now, earliest=now, latest=now, reached=now))

    def test_wrong_for_a_day(self) -> None:
        """No wrong reading is confirmed in two days, whatever the number of starts."""
        for error in ERRORS:
            self.new_member()
            self.start(0, 3, 6)
            for day in (7, 7.5, 8, 9):
                span = self.start(day + error)
                self.assertLessEqual(max(span.reached - timedelta(days=7), span.earliest), on(day + 1), error)
                self.assertGreaterEqual(span.latest, on(3), error)

    def test_one_wrong_time_after_another(self) -> None:
        """A clock is not confirmed by being wrong again."""
        self.assertLess(self.start(0, 2 * YEAR, 8 * YEAR, 12 * YEAR).reached, on(8))
        self.assertLess(self.start(1, 100, 1, 104, 1, 108).reached, on(9))

    def test_off_for_years(self) -> None:
        """A member gets valid certificates at once, and believes its clock three days later."""
        self.assertLess(self.start(0, 5 * YEAR).reached, on(8))
        self.assert_valid(self.certificates(), 5 * YEAR)
        self.assertEqual(self.start(5 * YEAR + 3).reached, on(5 * YEAR + 3))

    def test_rarely_started(self) -> None:
        """Each start confirms the one before."""
        self.assertEqual(self.start(0, YEAR, 2 * YEAR, 3 * YEAR).earliest, on(2 * YEAR))

    def test_wrong_for_weeks(self) -> None:
        """A wrong time that was confirmed gives way to the right one."""
        self.assertEqual(self.start(0, 2 * YEAR, 2 * YEAR + 20, 21).reached, on(21))
        self.assertEqual(self.start(24).latest, on(24))

    def test_file_is_lost(self) -> None:
        """Without the file, as after an upgrade, the dates of the certificates take its place."""
        for content in (b"", b"[]", b'{"earliest": 1e99}'):
            self.new_member()
            file = self.home / "clock"
            self.start(0)
            file.write_bytes(content)
            self.assertEqual(self.start(-3 * YEAR).latest, on(0))
            file.unlink()
            self.assertLess(self.start(8 * YEAR).reached, on(8))

    def test_file_cannot_be_written(self) -> None:
        """The member warns, and starts."""
        (self.home / "clock.new").mkdir(parents=True)
        warnings = logged_warnings(self)
        self.start(0)
        self.assertEqual(len(warnings), 1)


class StartTests(ClockCase):
    def test_one_start(self) -> None:
        """The member starts, and its CA, its peer certificate and its client.crt stay valid by the right time."""
        for error in ERRORS:
            self.new_member()
            self.start(0)
            before = self.certificates()[0]
            self.start(error)
            authority, _, peer, client = self.certificates()
            self.assertEqual(authority, before)
            self.assert_valid([peer, client], 1)
            self.start(1)
            self.assert_valid(self.certificates(), 1)
            self.assertLess(max(each.not_valid_after_utc for each in self.certificates()[1:]), on(YEAR + 9))

    def test_first_start(self) -> None:
        """The CA is valid by the right time, and stays the same."""
        for error in ERRORS:
            self.new_member()
            self.start(error)
            authority = self.certificates()[0]
            self.start(1)
            self.assertEqual(self.certificates()[0], authority)
            self.assert_valid(self.certificates(), 1)

    def test_not_renewed_again(self) -> None:
        """A certificate that begins early is not due because of that."""
        self.start(0, 8 * YEAR)
        before = self.certificates()
        self.start(8 * YEAR + 1, 8 * YEAR + 200)
        self.assertEqual(self.certificates(), before)

    def test_life_of_the_server(self) -> None:
        """The server's certificate stays within the 825 days that macOS accepts."""
        for day in (0, 8 * YEAR):
            self.start(day)
            server = read_certificate(self.files.server)
            self.assertLess(server.not_valid_after_utc - server.not_valid_before_utc, timedelta(days=825))

    def test_without_the_key(self) -> None:
        """A member that cannot renew its certificates starts, too."""
        issue_certificates(self.home, self.mktemp(), (), now=BEGIN)
        self.start(*ERRORS)

    def test_expired_authority_is_an_error(self) -> None:
        """An expired CA is an error once the clock is confirmed."""
        self.start(0, 12 * YEAR)
        self.assertIn("expired", str(self.assertRaises(CertificateFileError, self.start, 12 * YEAR + 3)))

    def test_deleted_authority(self) -> None:
        """A member does not replace a deleted ca.crt by a new CA, and starts when the file is back."""
        self.start(0)
        key = self.files.ca.key.read_bytes()
        moved = self.files.ca.certificate.rename(Path(self.mktemp()))
        self.assertIn("ca.crt is missing", str(self.assertRaises(CertificateFileError, self.start, 1)))
        self.assertEqual(self.files.ca.key.read_bytes(), key)
        moved.rename(self.files.ca.certificate)
        self.start(1)
