"""The keys of instances in each state, for tests of programs that read them."""

from dataclasses import replace
from datetime import UTC, datetime

from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import (
    CheckResult,
    HealthReport,
    Maintenance,
    maintenance_key,
    report_key,
)
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest

# An instance without a time is encoded with the current second, so registering it again would sometimes change it.
_SINCE = datetime(2026, 1, 1, tzinfo=UTC)


def registered(
    instance: Instance, *checks: CheckResult, maintenance: str | None = None, is_leaving: bool = False
) -> TxnRequest:
    """The transaction that leaves the keys as a registration with these results does."""
    instance = replace(instance, since=instance.since or _SINCE)
    is_usable = all(each.is_passing for each in checks) and maintenance is None and not is_leaving
    disabled = None if maintenance is None else Maintenance(instance.service, instance.address, maintenance).encoded()
    return _setting(
        {
            instance.key: instance.encoded() if is_usable else None,
            report_key(instance): HealthReport(instance, checks, is_leaving).encoded(),
            maintenance_key(instance): disabled,
        }
    )


def gone(instance: Instance) -> TxnRequest:
    """The transaction that has the effect of the end of its lease."""
    return _setting({instance.key: None, report_key(instance): None})


def _setting(values: dict[bytes, bytes | None]) -> TxnRequest:
    return TxnRequest(
        success=[
            RequestOp(request_delete_range=DeleteRangeRequest(key=key))
            if value is None
            else RequestOp(request_put=PutRequest(key=key, value=value))
            for key, value in values.items()
        ]
    )
