"""Warnings about certificates that expire."""

import datetime
from pathlib import Path

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.utils import floatToGoString
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.pki.files.directory import read_certificate
from twistedkv.app.pki.files.expiry import DAY_S, CertificateDates
from twistedkv.app.pki.files.issuing import ensure_certificates
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.issued import DER
from twistedkv.protocols.tls.layer import ServerContext

START = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)


class CertificateDatesTests(SynchronousTestCase):
    """A certificate that is valid for a year."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.made = ensure_certificates(self.mktemp(), (), now=START)
        self.file = str(self.made.server.certificate)
        self.lines: list[str] = []
        globalLogPublisher.addObserver(self.observe)
        self.addCleanup(globalLogPublisher.removeObserver, self.observe)

    def observe(self, event: object) -> None:
        """Note the warnings of the module under test."""
        if event["log_namespace"] == "twistedkv.app.pki.files.expiry":  # type: ignore[index]
            self.lines.append(event["log_format"].format(**event))  # type: ignore[index]

    def watch(self, *files: str, contexts: tuple[ServerContext, ...] = ()) -> CertificateDates:
        dates = CertificateDates(files, self.clock, lambda: START.timestamp() + self.clock.seconds(), contexts)
        dates.startService()
        self.addCleanup(dates.stopService)
        return dates

    def test_the_last_days(self) -> None:
        """There is a warning each day from 30 days before, and then an error."""
        self.watch(self.file, "")
        for _ in range(335):
            self.clock.advance(DAY_S)
        self.assertEqual(self.lines, [])
        for _ in range(3):
            self.clock.advance(DAY_S)
        self.assertEqual(self.lines, [f"the certificate {self.file} expires in {days} days" for days in (29, 28, 27)])
        self.clock.advance(30 * DAY_S)
        self.assertIn(f"{self.file} has expired", self.lines[-1])

    def test_metric(self) -> None:
        """Dashboards can show the date. Unreadable files are not in it."""
        unreadable = Path(self.mktemp())
        unreadable.write_text("no certificate")
        registry = CollectorRegistry()
        registry.register(self.watch(self.file, str(unreadable)))
        end_s = (START + datetime.timedelta(days=365)).timestamp()
        name = "twistedkv_certificate_expiration_timestamp_seconds"
        self.assertIn(f'{name}{{file="{self.file}"}} {floatToGoString(end_s)}', generate_latest(registry).decode())
        self.assertEqual(len(self.lines), 1)
        self.assertIn(f"cannot read the certificate {unreadable}: ", self.lines[0])

    def test_connected_clients(self) -> None:
        """A connected client is named in the last 30 days of its certificate."""
        connected = [b"", read_certificate(self.made.client).public_bytes(DER)]
        dates = CertificateDates((), self.clock, lambda: START.timestamp() + self.clock.seconds(), (), connected.copy)
        for days, expected in ((334, []), (2, [({"client": "twistedkv-client"}, START.timestamp() + 365 * DAY_S)])):
            self.clock.advance(days * DAY_S)
            _, family = dates.collect()
            self.assertEqual([(each.labels, each.value) for each in family.samples], expected)

    def test_renewal(self) -> None:
        """The metric has the new dates as soon as the new files are used, which takes both certificate and key."""
        server, authority = self.made.server, self.made.ca
        context = ServerContext(TLSConfig(self.file, str(server.key), str(authority.certificate)), self.clock)
        dates = self.watch(self.file, str(authority.certificate), contexts=(context,))

        def ends() -> list[datetime.datetime]:
            """The authority's comes first."""
            family, _ = dates.collect()
            return [datetime.datetime.fromtimestamp(sample.value, datetime.UTC) for sample in family.samples]

        old = ends()
        start = START + datetime.timedelta(days=100)
        new = ensure_certificates(self.mktemp(), (), now=start)
        server.certificate.write_bytes(new.server.certificate.read_bytes())
        self.clock.advance(1)
        self.assertEqual(ends(), old)
        server.key.write_bytes(new.server.key.read_bytes())
        authority.certificate.write_bytes(new.ca.certificate.read_bytes())
        self.clock.advance(1)
        self.assertEqual(ends(), [end + datetime.timedelta(days=100) for end in old])
        self.assertEqual(self.lines, [])
