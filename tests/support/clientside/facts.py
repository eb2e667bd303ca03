"""What doctor would find out about members, without any members."""

from typing import Any

from twistedkv.admin.facts import MemberFacts
from twistedkv.admin.probe import MetricsResponse, ScrapedMetrics
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.pb.rpc_pb2 import StatusResponse


def probe_of(metrics: dict[str, float]) -> MetricsResponse:
    """The response of a server with these values, by name and labels."""
    return MetricsResponse(ScrapedMetrics("".join(f"{name} {value}\n" for name, value in metrics.items())))


def member(number: int, probe: MetricsResponse | None = None, **status: Any) -> MemberFacts:
    """A healthy member of a cluster that the first one leads."""
    answer = StatusResponse(**{"version": "3.5.33", "leader": 1, "dbSize": 1000, "dbSizeInUse": 900, **status})
    endpoints = [Endpoint.parse("https://10.0.0.1:2379")]
    return MemberFacts(f"m{number}", number, endpoints=endpoints, status=answer, probe=probe or probe_of({}))
