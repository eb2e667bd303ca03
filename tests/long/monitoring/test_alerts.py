"""A real Prometheus watches clusters of three, and its alerts fire and end with the problems that the test causes.

Each minute in the rules is a second here. The test solves the problems with the commands from the alerts' descriptions.
"""

import re
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, ClassVar

import yaml

from tests import ROOT
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.security.certificates import signed_pair
from tests.support.security.pki import ensure_certificates
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.prometheus import PrometheusProcess, scrape_config
from tests.support.storage.corruption import corrupt
from twistedkv.pb.rpc_pb2 import NOSPACE, AlarmRequest, PutRequest, StatusRequest

_QUOTA_BYTES = 32 << 20
_VALUE = bytes(1 << 20)


def quick_rules() -> dict[str, Any]:
    """The alert rules, with seconds instead of minutes."""
    rules: dict[str, Any] = yaml.safe_load((ROOT / "contrib" / "alerts.yml").read_text())
    for rule in rules["groups"][0]["rules"]:
        for key in rule.keys() & {"expr", "for"}:
            rule[key] = re.sub(r"\b(\d+)m\b", r"\1s", rule[key])
    return rules


class AlertCase(CommandCase):
    """Starts a cluster and its Prometheus."""

    kinds: ClassVar[Sequence[type[ServerProcess]]] = (TwistedkvProcess,) * 3

    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.cluster_of(*self.kinds, options=self.options())
        self.server = self.cluster.members[0]
        self.cluster.start()
        scraped = scrape_config("kv", self.cluster.members, self.cluster.tls)
        self.prometheus = PrometheusProcess(self.directory / "prometheus", [scraped], quick_rules())
        self.addCleanup(self.prometheus.stop)
        self.prometheus.start()
        until("Prometheus reaches all members", lambda: self.count("etcd_server_has_leader == 1") == len(self.kinds))
        self.wait_for_end()

    def options(self) -> Sequence[str]:
        """The options of the members."""
        return ("--quota-backend-bytes", str(_QUOTA_BYTES))

    def count(self, expression: str) -> int:
        """The number of series that an expression returns."""
        return len(self.prometheus.query(expression))

    def wait_for(self, *alerts: str) -> None:
        """Wait until these alerts fire; others may, too. Their texts must be complete."""
        until(f"{alerts} fire", lambda: self.prometheus.firing().keys() >= set(alerts))
        for texts in self.prometheus.firing().values():
            for text in texts:
                self.assertNotRegex(f"{text['summary']} {text['description']}", r"<error|<no value>|%!|  | \.")

    def wait_for_end(self) -> None:
        """Wait until no alert fires."""
        until("all alerts end", lambda: not self.prometheus.firing())


class AlertTests(AlertCase):
    """A cluster of twistedkv."""

    def test_lost_members_fire_alerts(self) -> None:
        """One lost member is reported as such, and two as the loss of the leader."""
        second, third = self.cluster.members[1:]
        third.kill9()
        self.wait_for("KVMemberDown")
        until("only the member is missing", lambda: self.prometheus.firing().keys() == {"KVMemberDown"})
        second.kill9()
        self.wait_for("KVMemberDown", "KVNoLeader")
        second.spawn()
        third.spawn()
        second.wait_until_ready()
        third.wait_until_ready()
        self.wait_for_end()

    def test_full_database(self) -> None:
        """Old revisions fill the database, until they are deleted."""
        client = self.client(self.cluster.members[0])
        while client.call(PutRequest(key=b"k", value=_VALUE)).code == 0:
            pass
        full = client.call(StatusRequest()).message.header.member_id
        client.call(AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=full, alarm=NOSPACE))  # etcd counts it twice
        self.wait_for("KVDatabaseNearQuota", "KVDatabaseFull")
        (status,) = self.tkv_json("endpoint", "status")
        self.tkv("compaction", str(status["Status"]["header"]["revision"]), "--physical")
        self.tkv("defrag", "--cluster", "--command-timeout=60s")
        self.tkv("alarm", "disarm")
        self.wait_for_end()


class EtcdAlertTests(AlertTests):
    """A cluster of etcd 3.5."""

    kinds = (EtcdProcess,) * 3

    def options(self) -> Sequence[str]:
        """The size grows with each put, so it is still below the quota when the first one is refused."""
        return (*super().options(), "--backend-batch-limit=1")


class Etcd37AlertTests(AlertTests):
    """A cluster of etcd 3.7."""

    kinds = (Etcd37Process,) * 3


class CertificateAlertTests(AlertCase):
    """The certificate of the members, which use the same one."""

    def replace_certificate(self, name: str, lifetime: timedelta) -> None:
        """Write a new certificate to the files of the members."""
        files = self.cluster.tls
        assert files is not None
        pair = signed_pair(
            ensure_certificates(files.ca.parent).ca, self.directory / name, "127.0.0.1", lifetime=lifetime
        )
        pair.key.replace(files.server_key)
        pair.certificate.replace(files.server_cert)

    def test_certificate(self) -> None:
        """The alert fires before the certificate runs out, remains, and ends when it is renewed."""
        self.replace_certificate("short", timedelta(seconds=10))
        self.wait_for("KVCertificateExpires")
        expired = "min(twistedkv_certificate_expiration_timestamp_seconds) < time()"
        until("the certificate has expired", lambda: self.count(expired) == 1)
        self.wait_for("KVCertificateExpires")
        self.replace_certificate("renewed", timedelta(days=365))
        self.wait_for_end()


class CorruptionAlertTests(AlertCase):
    """A member whose database was changed by a faulty disk."""

    def options(self) -> Sequence[str]:
        return ("--experimental-corrupt-check-time=1s",)

    def test_different_data(self) -> None:
        """The alert fires until the alarm is disarmed."""
        self.tkv("put", "k", "sound")
        faulty = next(each for each in self.cluster.members[1:] if each is not self.cluster.leader())
        faulty.stop()
        corrupt(faulty, b"k")
        faulty.spawn()
        self.wait_for("KVDataCorrupt")
        faulty.kill9()
        self.tkv("alarm", "disarm")
        until("the alert ends", lambda: "KVDataCorrupt" not in self.prometheus.firing())


class StorageAlertTests(AlertCase):
    """A member that keeps its data in PostgreSQL."""

    kinds = (TwistedkvProcess,)

    def options(self) -> Sequence[str]:
        self.postgresql = Server()
        self.addCleanup(self.postgresql.remove)
        return (f"--storage={self.postgresql.url.render_as_string(hide_password=False)}",)

    def test_postgresql_is_down(self) -> None:
        """The alert fires while the database accepts no changes."""
        self.postgresql.stop()
        self.client(self.cluster.members[0]).call(PutRequest(key=b"k"), timeout_s=5)
        self.wait_for("KVStorageFails")
        self.postgresql.start()
        self.wait_for_end()


class LogInStorageAlertTests(StorageAlertTests):
    """The same with the log in PostgreSQL, too."""

    def options(self) -> Sequence[str]:
        return (*super().options(), "--log-in-storage")
