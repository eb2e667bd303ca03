"""Instances that are registered directly at a member in memory, for tests of those who read services."""

from collections.abc import Iterable

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import CheckResult, HealthReport, maintenance_key, report_key
from twistedkv.pb.methods import LEASE_GRANT, LEASE_REVOKE, TXN
from twistedkv.pb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)

PASSING = (CheckResult("http", True, "200"),)
FAILING = (CheckResult("http", False, "500"),)


def web(port: int) -> Instance:
    """An instance whose value is always the same."""
    return Instance.parse(b"services/web/", b'{"Addr": "10.0.0.1:%d", "Since": "2026-01-01T00:00:00Z"}' % port)


def ports(instances: Iterable[Instance]) -> list[int | None]:
    return [each.port for each in instances]


class ReaderCase(MemoryCommandCase):
    """Instances of the service ``web`` are named by their ports. Their leases end only when the test says so."""

    def setUp(self) -> None:
        super().setUp()
        self._leases: dict[int, int] = {}

    def register(self, *numbers: int, reports: bool = True) -> None:
        """Put passing instances, each with a new lease."""
        for port in numbers:
            lease = self._leases[port] = self.call(LEASE_GRANT, LeaseGrantRequest(TTL=100_000)).ID
            key = RequestOp(request_put=PutRequest(key=web(port).key, value=web(port).encoded(), lease=lease))
            self.call(
                TXN, TxnRequest(success=[key, *([self._put(HealthReport(web(port), PASSING))] if reports else [])])
            )

    def expire(self, *numbers: int) -> None:
        for port in numbers:
            self.call(LEASE_REVOKE, LeaseRevokeRequest(ID=self._leases[port]))

    def leave(self, port: int) -> None:
        self._withdraw(HealthReport(web(port), PASSING, is_leaving=True))

    def sicken(self, port: int) -> None:
        self._withdraw(HealthReport(web(port), FAILING))

    def report(self, port: int, output: str) -> None:
        """The check of an instance still passes, with another output."""
        self.call(TXN, TxnRequest(success=[self._put(HealthReport(web(port), (CheckResult("http", True, output),)))]))

    def disable(self, port: int) -> None:
        self.put(maintenance_key(web(port)).decode(), "new disk")

    def _withdraw(self, report: HealthReport) -> None:
        deletion = RequestOp(request_delete_range=DeleteRangeRequest(key=report.instance.key))
        self.call(TXN, TxnRequest(success=[deletion, self._put(report)]))

    def _put(self, report: HealthReport) -> RequestOp:
        lease = self._leases[report.instance.port or 0]
        return RequestOp(request_put=PutRequest(key=report_key(report.instance), value=report.encoded(), lease=lease))
