"""The reference of alerts and metrics, from ``contrib/alerts.yml`` and from the collectors in the source.

No single member has all metrics, and many have no series until something has happened. So each collector runs here by
itself, after one event of each kind or with a stand-in for the member.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import yaml
from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.parser import text_string_to_metric_families

from tools.reference._markdown import from_plain, table
from twistedkv.api import standby
from twistedkv.app.member.auditfile import AuditLogService
from twistedkv.app.member.exposure import PortExposure
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.member.standby import StandbyState
from twistedkv.app.pki.cluster.reconciler import CertificateReconciler
from twistedkv.app.pki.files.expiry import CertificateDates
from twistedkv.app.process.turns import TurnMonitor
from twistedkv.config.gates import GATES
from twistedkv.config.load import load_config
from twistedkv.pb.methods import RANGE
from twistedkv.protocols.peer.msgappv2 import StreamKind
from twistedkv.protocols.rpc import CallHeaders
from twistedkv.quotas import metrics as quotas
from twistedkv.server.backup.automatic import AutoBackup
from twistedkv.server.backup.shipper import LogShipper
from twistedkv.server.metrics.metrics import ApplyLabels, Metrics
from twistedkv.server.metrics.peers import MIN_TICKS, PeerMetrics
from twistedkv.server.metrics.primitives import Histogram
from twistedkv.server.metrics.v2 import V2Metrics
from twistedkv.server.metrics.watch import WatchMetrics
from twistedkv.server.tasks.collector import MemberMetrics
from twistedkv.server.tasks.encryption import KeyChanger
from twistedkv.state.cluster.quotas import LIMITS

_ALERTS: Final = Path(__file__).resolve().parents[2] / "contrib" / "alerts.yml"
_CONDITION: Final = re.compile(r"- alert: (\w+)\n +# Fires when (.+)\.\n")

_INTRODUCTION: Final = """\
# Alerts and metrics

[Monitoring](../monitoring.md) shows how to set up Prometheus, and lists the most useful metrics.

## Alerts

These are the rules in [`contrib/alerts.yml`](../../contrib/alerts.yml).
"""
_METRICS: Final = """\
## Metrics

A metric with labels may be missing until its first event. A histogram has the series `_bucket`, `_sum` and `_count`.
"""


def page() -> str:
    """The table of alerts, and a table for each group of metrics."""
    lines = [_INTRODUCTION, *table(("Alert", "Severity", "Fires when", "What to do"), _alert_rows()), _METRICS]
    for title, note, metrics in _groups():
        lines += [
            f"### {title}",
            "",
            note,
            "",
            *table(("Metric", "Type", "Labels", "Description"), _metric_rows(metrics)),
        ]
    return "\n".join(lines)


def _alert_rows() -> Iterator[Sequence[str]]:
    """Critical alerts come first. Each rule begins with a comment that says when it fires."""
    text = _ALERTS.read_text(encoding="utf-8")
    conditions = dict(_CONDITION.findall(text))
    rules = [rule for group in yaml.safe_load(text)["groups"] for rule in group["rules"] if "alert" in rule]
    for rule in sorted(rules, key=lambda rule: rule["labels"]["severity"] != "critical"):
        name, severity, advice = rule["alert"], rule["labels"]["severity"], rule["annotations"]["description"]
        yield f"`{name}`", severity, from_plain(conditions[name]), from_plain(advice)


def _metric_rows(metrics: Iterable[Metric]) -> Iterator[Sequence[str]]:
    for metric in sorted(metrics, key=lambda metric: metric.name):
        if not metric.samples:
            raise ValueError(f"{metric.name} has no series here, so its labels are unknown; add an event for it")
        name = metric.samples[0].name if metric.type == "counter" else metric.name  # some get the suffix _total
        labels = sorted({label for sample in metric.samples for label in sample.labels} - {"le"})
        yield f"`{name}`", metric.type, ", ".join(f"`{each}`" for each in labels), from_plain(metric.documentation)


def _groups() -> Iterator[tuple[str, str, Iterable[Metric]]]:
    """The title, the introduction and the metrics of each section."""
    common = [*_member(), *_requests()]
    of_process = [each for each in common if each.name.startswith(("process_", "os_"))]
    yield (
        "The member",
        "Every member has these. `grpc_server_handling_seconds` needs `--metrics=extensive`.",
        [each for each in common if each not in of_process],
    )
    yield (
        "The process",
        "The reactor metrics show [stalls](../limits.md#large-requests).",
        [*of_process, *TurnMonitor.collect(_turns())],
    )
    yield "Other members", "The labels contain member IDs.", _peers()
    yield (
        "Backups",
        "These exist with [automatic backups](../backup.md). The interval is that of `--backup-every`.\n"
        "A member reports the newest backup in its directory or bucket, even if another member wrote it.",
        [*AutoBackup.collect(_stand_in()), *LogShipper.collect(_stand_in())],
    )
    yield (
        "Encryption",
        "These exist with an [encryption key](../security.md#encrypt-data-at-rest).",
        KeyChanger.collect(_stand_in()),
    )
    yield (
        "The audit log",
        "These exist with `--audit-log`. Only [some lines can wait](../limits.md#audit-log).",
        AuditLogService.collect(_stand_in()),
    )
    yield (
        "Certificates",
        "These exist with TLS. The renewal metric is missing if the certificates are not from twistedkv.",
        _certificates(),
    )
    yield (
        "Quotas",
        "A series has either `prefix` or `user`, and [neither](../monitoring.md#set-up-prometheus) on the client\n"
        "port while authentication is enabled. In these names, backslashes and unprintable bytes appear as `\\x5c`.\n"
        f"`kind` is `prefix` or `user`. `limit` is one of {', '.join(f'`{each}`' for each in LIMITS)}.",
        _quotas(),
    )
    yield (
        "Standbys",
        "Only a [standby](../databases.md#add-a-standby) has this metric. `state` is one of these:\n"
        f"{', '.join(f'`{each.value}`' for each in StandbyState)}.",
        _standby(),
    )
    yield (
        "The v2 API",
        "These count the use of [etcd's v2 API](../from-etcd.md#the-v2-api).",
        V2Metrics(_stand_in(recursive_gets_succeeded=0), _stand_in()).collect(),
    )


# --- the collectors ---------------------------------------------------------------------------------------------------


class _StandIn(int):
    """The number 1, which is also each of its attributes, results and items. So every metric gets one series."""

    def __getattr__(self, name: str) -> Any:
        return _stand_in()

    def __call__(self, *arguments: object) -> Any:
        return _stand_in()

    def __getitem__(self, key: object) -> Any:
        return _stand_in()

    def __iter__(self) -> Iterator[Any]:
        yield _stand_in()

    def __len__(self) -> int:
        return 1


def _stand_in(**attributes: object) -> Any:
    """An object that can take the place of any part of a member, and has these attributes."""
    stand_in = _StandIn(1)
    vars(stand_in).update(attributes)
    return stand_in


def _member() -> Iterator[Metric]:
    member = _stand_in(
        config=_stand_in(feature_gates=dict.fromkeys(GATES, True)),
        state=_stand_in(applier=_stand_in(membership=_stand_in(members={1: None}, removed=set()))),
        requests=_stand_in(hub=_stand_in(metrics=WatchMetrics())),
        data_memory=lambda: (1, 1),
    )
    yield from MemberMetrics(member, _stand_in(not_promoted={"": 1})).collect()
    yield from PortExposure(load_config({}, {}), _stand_in()).collect()
    yield from ClientPorts.collect(_stand_in(_ports={}, _limit_log=_stand_in(counts={"": 1})))


def _requests() -> Iterable[Metric]:
    """Includes the metrics of the process, which are in the same registry."""
    registry = CollectorRegistry()
    metrics = Metrics(registry, extensive=True)
    call = _stand_in(head=CallHeaders.of(RANGE.path, {}), readonly_txn=False)
    metrics.count_calls_of([_stand_in(path=RANGE.path, kind=RANGE.kind)])
    metrics.started(call)
    metrics.handled(call, 0)
    metrics.applied(ApplyLabels("v3", "Put", success=True), 1, 0.0)
    metrics.check_done("readyz", "progress", passed=True)
    return registry.collect()


def _turns() -> Any:
    return _stand_in(_slow={"cpu": 1}, _durations=Histogram([]))


def _peers() -> Iterator[Metric]:
    metrics, peer, stream = PeerMetrics(1, lambda: 0.0), 2, next(iter(StreamKind))
    metrics.sent_bytes(peer, 1)
    metrics.received_bytes(peer, 1)
    metrics.send_failed(peer)
    metrics.receive_failed(peer)
    metrics.round_trip(peer, 0.0, 0.0)
    metrics.sent_packets(peer, 1, 0)
    for _ in range(MIN_TICKS):
        metrics.ticked(0.0)
    for active in (True, False, True):
        metrics.stream_active(peer, stream, active)
    for ok in (True, False):
        metrics.snapshot_sending(peer)
        metrics.snapshot_sent(peer, ok)
        metrics.snapshot_receiving(peer)
        metrics.snapshot_received(peer, ok)
    return metrics.collect()


def _certificates() -> Iterator[Metric]:
    yield from CertificateReconciler.collect(_stand_in(_trust=_stand_in(why_not_manageable=lambda: "")))
    tls = _stand_in(config=_stand_in(workload_ca_file=""), workload_cas=[], has_usable_workload_file=False)
    for metric in CertificateDates([], _stand_in(), lambda: 0.0, client_tls=tls).collect():
        assert isinstance(metric, GaugeMetricFamily)
        metric.add_metric([""], 0)  # it knows its labels, so no certificate is needed
        yield metric


def _quotas() -> Iterator[Metric]:
    ranking = quotas._Ranking()
    for kind in ("prefix", "user"):
        ranking.add(kind, b"", 1, 1)
    yield from quotas._gauges({"keys": ranking}, has_names=True)
    yield from quotas.QuotaMetrics._counters(_stand_in())


def _standby() -> Iterable[Metric]:
    return text_string_to_metric_families(standby._STANDBY_METRIC.decode() + 'twistedkv_standby{state=""} 1\n')
