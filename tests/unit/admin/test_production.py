"""What a cluster lacks for production."""

import re
from dataclasses import replace
from datetime import UTC, datetime

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member, probe_of
from twistedkv.admin.facts import ClusterFacts, Severity
from twistedkv.admin.probe import STANDBY_WAITS
from twistedkv.admin.production import check_exposure, check_production
from twistedkv.client.transport.endpoints import Endpoint

_NOW = datetime(2026, 1, 2, tzinfo=UTC)
_TOPICS = ("backups", "compaction", "users", "encryption", "redundancy", "certificates")
_PORTS = ("client", "peer")
_THIRD = Endpoint.parse("https://10.0.0.3:2379")
_READY = {
    "twistedkv_backup_interval_seconds": 3600,
    "twistedkv_backup_last_success_timestamp_seconds": _NOW.timestamp(),
    "twistedkv_auto_compaction_retention": 1000,
    "twistedkv_encryption_enabled": 1,
    "twistedkv_certificate_renewal_enabled": 1,
}


def ready(number, **changes):
    """A member that lacks nothing, but for these changes of its metrics; None removes one."""
    return member(number, probe_of({name: value for name, value in (_READY | changes).items() if value is not None}))


class ProductionTests(SynchronousTestCase):
    def lacking(self, *members, has_users=True, **facts):
        """The levels of the findings that are not OK, by topic."""
        findings = check_production(ClusterFacts(_NOW, members, **facts), has_users=has_users)
        found = {topic: each for topic, each in zip(_TOPICS, findings, strict=True) if each.level is not Severity.OK}
        self.assertTrue(all(each.advice for each in found.values()))
        return {topic: each.level.value for topic, each in found.items()}

    def test_one_member_lacks_something(self):
        """Each setting is needed on every voter, and has its own finding."""
        lately = {"etcd_debugging_mvcc_db_compaction_last": _NOW.timestamp() - 300}
        for changes, expected in (
            ({}, {}),
            ({"twistedkv_backup_interval_seconds": None}, {"backups": "problem"}),
            ({"twistedkv_auto_compaction_retention": 0}, {"compaction": "problem"}),
            ({"twistedkv_auto_compaction_retention": 0, **lately}, {"compaction": "warning"}),
            ({"twistedkv_encryption_enabled": None}, {"encryption": "problem"}),
            ({"twistedkv_encryption_pending": 1}, {"encryption": "warning"}),
            ({"twistedkv_certificate_renewal_enabled": 0}, {"certificates": "problem"}),
            ({"twistedkv_certificate_renewal_enabled": None}, {"certificates": "warning"}),
        ):
            self.assertEqual(self.lacking(ready(1), ready(2), ready(3, **changes)), expected, changes)
        plain = replace(ready(3), endpoints=[Endpoint.parse("http://10.0.0.3:2379")])
        self.assertEqual(self.lacking(ready(1), ready(2), plain), {"certificates": "problem"})

    def test_no_backup_yet(self):
        """The option alone is not enough."""
        members = [ready(number, twistedkv_backup_last_success_timestamp_seconds=0) for number in (1, 2, 3)]
        self.assertEqual(self.lacking(*members), {"backups": "problem"})

    def test_users(self):
        """Disabled authentication is a problem, and no answer about it a warning."""
        for has_users, level in ((False, "problem"), (None, "warning")):
            self.assertEqual(self.lacking(ready(1), ready(2), ready(3), has_users=has_users), {"users": level})

    def test_redundancy(self):
        """Three voters or a standby are enough. A learner does not count, and needs no backups."""
        learner = replace(ready(3, twistedkv_backup_interval_seconds=None), is_learner=True)
        self.assertEqual(self.lacking(ready(1), ready(2), learner), {"redundancy": "problem"})
        self.assertEqual(self.lacking(ready(1)), {"redundancy": "problem"})
        self.assertEqual(self.lacking(ready(1), standbys={Endpoint.parse("https://b:2379"): STANDBY_WAITS}), {})

    def test_shared_machine(self):
        """Members with the same host fail together."""
        for hosts, expected in (
            (("a", "b", "c"), {}),
            (("a", "a", "b", "b", "c"), {}),
            (("a", "a", "b"), {"redundancy": "problem"}),
            (("127.0.0.1", "127.0.0.2", "[::1]"), {"redundancy": "problem"}),
        ):
            members = [replace(ready(n), peer_urls=[f"https://{host}:{n}"]) for n, host in enumerate(hosts, 1)]
            self.assertEqual(self.lacking(*members), expected, hosts)

    def test_one_member_without_metrics(self):
        """A member that was not checked is named."""
        facts = ClusterFacts(_NOW, [ready(1), ready(2), replace(ready(3), probe=None)])
        self.assertIn("not checked on m3", check_production(facts, has_users=True)[-1].text)

    def test_no_metrics(self):
        """Without metrics, nothing is called good that they would show."""
        members = [replace(ready(number), probe=None) for number in (1, 2, 3)]
        unchecked, *checked = check_production(ClusterFacts(_NOW, members), has_users=True)
        with_metrics = check_production(ClusterFacts(_NOW, [ready(1), ready(2), ready(3)]), has_users=True)
        by_topic = dict(zip(_TOPICS, with_metrics, strict=True))
        self.assertEqual(checked, [by_topic["users"], by_topic["redundancy"]])
        self.assertEqual(unchecked.level, Severity.WARNING)


class ExposureTests(SynchronousTestCase):
    def found(self, port="", has_users=True, with_v2=()):
        exposed = probe_of({f'twistedkv_port_exposed{{port="{each}"}}': int(each == port) for each in _PORTS})
        third = replace(member(3, exposed), endpoints=[_THIRD])
        facts = ClusterFacts(_NOW, [ready(1), ready(2), third])
        findings = list(check_exposure(facts, has_users=has_users, with_v2=with_v2))
        for each in findings:
            self.assertEqual((each.level, re.findall(r"\bm\d", each.text)), (Severity.PROBLEM, ["m3"]))
        return [re.findall(r"--[\w=-]+", each.advice) for each in findings]

    def test_ports(self):
        """A client port needs certificates or users, and a peer port certificates."""
        self.assertEqual(self.found(has_users=False), [])
        self.assertEqual(self.found("client"), [])
        self.assertEqual(self.found("client", has_users=False), [["--trusted-ca-file"]])
        self.assertEqual(self.found("peer"), [["--peer-trusted-ca-file"]])

    def test_v2_api_on_one_member_is_reported(self):
        """The v2 API is reported even if only one member has it."""
        self.assertEqual(self.found(with_v2={_THIRD}), [["--enable-v2=true", "--enable-v2=false"]])
