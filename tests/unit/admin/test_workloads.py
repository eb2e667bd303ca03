"""What the metrics and doctor say about the workloads' CAs."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from prometheus_client import CollectorRegistry, generate_latest
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member
from tests.support.security.pki import ensure_certificates
from tests.support.security.platforms import PlatformCA, bundle
from tests.unit.protocols.tls.configs import server_config
from twistedkv.admin.facts import CERTIFICATE_ENDS, ClusterFacts, Finding, MemberFacts, Severity, _expiry_times
from twistedkv.admin.probe import MetricsResponse, ScrapedMetrics
from twistedkv.admin.workloads import check_workload_cas
from twistedkv.app.pki.files.expiry import CertificateDates
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import RELOAD_INTERVAL_S, ServerContext

HOUR, DAY = timedelta(hours=1), timedelta(days=1)


def _now_s() -> float:
    return datetime.now(UTC).timestamp()


def _ca(life: timedelta, left: timedelta, domain: str = "example.org") -> bytes:
    return PlatformCA.create(uris=[f"spiffe://{domain}"] if domain else [], age=life - left, left=left).pem


def _findings(*members: MemberFacts) -> list[Finding]:
    return list(check_workload_cas(ClusterFacts(datetime.now(UTC), members)))


def _levels(*members: MemberFacts) -> list[Severity]:
    return [finding.level for finding in _findings(*members)]


def _alerts(facts: MemberFacts) -> bool:
    """Whether KVCertificateExpires fires."""
    return any(sample.value - _now_s() < 14 * 86400 for sample in facts.metrics.samples(CERTIFICATE_ENDS))


class WorkloadCATests(SynchronousTestCase):
    def setUp(self) -> None:
        self.home = Path(self.mktemp())
        self.config = server_config(ensure_certificates(self.home))

    def member(self, number: int, *versions: bytes) -> MemberFacts:
        """A member whose file has had these contents. Without any, it lacks the option."""
        file, clock, registry = self.home / "platform.crt", Clock(), CollectorRegistry()
        config = replace(self.config, workload_ca_file=str(file) if versions else "", admits_workloads=True)
        context = ServerContext(config, clock)
        registry.register(CertificateDates((), clock, _now_s, [context], client_tls=context))
        for content in versions:
            file.write_bytes(content)
            clock.advance(RELOAD_INTERVAL_S)
            generate_latest(registry)
        return member(number, MetricsResponse(ScrapedMetrics(generate_latest(registry).decode())))

    def test_replaced_in_time(self) -> None:
        """The CAs of SPIRE and cert-manager cause no warning or alert up to their replacement, nor do former ones."""
        for content in (
            _ca(DAY, 11 * HOUR),
            _ca(DAY, -HOUR) + _ca(DAY, 23 * HOUR) + _ca(DAY, HOUR),
            _ca(90 * DAY, 29 * DAY, ""),
            _ca(90 * DAY, -DAY, "") + _ca(90 * DAY, 59 * DAY, ""),
            _ca(365 * DAY, 29 * DAY),
        ):
            facts = self.member(1, content)
            self.assertEqual((_levels(facts), _alerts(facts)), ([Severity.OK], False))
            self.assertEqual(_expiry_times([facts], TLSConfig()), {})  # The check of other certificates skips it.

    def test_stale(self) -> None:
        """A CA without a successor is reported before it expires."""
        for life, left, level, alerts in (
            (DAY, 5 * HOUR, Severity.WARNING, True),
            (DAY, -HOUR, Severity.PROBLEM, True),
            (90 * DAY, 22 * DAY, Severity.WARNING, False),
            (90 * DAY, 13 * DAY, Severity.WARNING, True),
            (3650 * DAY, 27 * DAY, Severity.WARNING, False),
        ):
            facts = self.member(1, _ca(life, left))
            self.assertEqual((_levels(facts), _alerts(facts)), ([level], alerts))

    def test_long_lived_ca_is_in_the_metric(self) -> None:
        authority = PlatformCA.create(left=90 * DAY)
        (sample,) = self.member(1, authority.pem).metrics.samples(CERTIFICATE_ENDS)
        self.assertEqual(sample.value, authority.certificate.not_valid_after_utc.timestamp())

    def test_one_stale_trust_domain(self) -> None:
        """The CA of another trust domain does not hide a stale one."""
        facts = self.member(2, _ca(365 * DAY, 300 * DAY) + _ca(DAY, HOUR, "partner.example"))
        (finding,) = _findings(self.member(1, _ca(DAY, DAY)), facts)
        self.assertEqual((finding.level, _alerts(facts)), (Severity.WARNING, True))
        self.assertRegex(finding.text, "partner.example .* m2 ")

    def test_member_without_usable_file(self) -> None:
        """It is named, also if it still has the CAs of an earlier version."""
        fresh = _ca(DAY, DAY)
        for versions in ([b""], [bundle()], [fresh, b"text"]):
            (finding,) = _findings(self.member(1, fresh), self.member(2, *versions))
            self.assertEqual(finding.level, Severity.WARNING)
            self.assertIn(" m2 ", finding.text)

    def test_member_without_the_option(self) -> None:
        """It is named only if another member has the option."""
        lacking = self.member(2)
        self.assertEqual(_findings(self.member(1), lacking), [])
        finding = _findings(self.member(1, _ca(DAY, DAY)), lacking)[0]
        self.assertEqual(finding.level, Severity.WARNING)
        self.assertRegex(finding.text, "m2.*m1")

    def test_unknown_members(self) -> None:
        """Nothing is claimed about a member that does not report its file."""
        (finding,) = _findings(self.member(1, _ca(DAY, DAY)), MemberFacts("m2", 2))
        self.assertEqual(finding.level, Severity.OK)
        self.assertTrue(finding.text.endswith(" m1"))
