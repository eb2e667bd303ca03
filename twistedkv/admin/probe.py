"""Reads the metrics of a server by HTTP, and with them its clock and certificate. Asks a standby for its state."""

import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Final

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.http import HTTPClient
from twistedkv.errors import STANDBY, Code, KVError, NoLeaderError, NotServingError, RPCError
from twistedkv.pb import rpc_pb2 as pb

STANDBY_WAITS: Final = "another process serves this member"  # This is the state of a standby that can take over.

_SECOND: Final = timedelta(seconds=1)  # The resolution of the header "Date".


class ScrapedMetrics:
    """Metrics in Prometheus' text format. Invalid lines are ignored.

    Only the lines that are asked for are parsed: etcd has more than a thousand, and the console reads them every 2 s.
    """

    def __init__(self, text: str = "") -> None:
        self._lines = text.split("\n")

    def samples(self, name: str) -> list[Sample]:
        """The samples with this name, one for each combination of labels."""
        parsed = (_parse(line) for line in self._lines if line.startswith(name))
        return [sample for sample in parsed if sample is not None and sample.name == name]

    def get[T](self, name: str, default: T) -> float | T:
        """The value of the sample with this name and without labels."""
        return next((sample.value for sample in self.samples(name) if not sample.labels), default)

    def quantile_s(self, name: str, share: float) -> float | None:
        """A quantile of a histogram, interpolated within its bucket; None without measurements."""
        try:
            buckets = sorted((float(sample.labels["le"]), sample.value) for sample in self.samples(f"{name}_bucket"))
        except KeyError, ValueError:
            return None
        if not buckets or not buckets[-1][1]:
            return None
        wanted = share * buckets[-1][1]
        below_s, below = 0.0, 0.0
        for limit_s, count in buckets:
            if count >= wanted:
                if limit_s == math.inf:
                    break
                return below_s + (limit_s - below_s) * (wanted - below) / (count - below)
            below_s, below = limit_s, count
        return below_s


# The parser is slow, and most lines are counters that have not changed since the last request.
@lru_cache(maxsize=8192)
def _parse(line: str) -> Sample | None:
    try:
        (family,) = text_string_to_metric_families(line)
        (sample,) = family.samples
        return sample._replace(value=float(sample.value))
    except ValueError, LookupError, OverflowError:
        return None


@dataclass(frozen=True, slots=True)
class MetricsResponse:
    """The response to a request for metrics."""

    metrics: ScrapedMetrics
    skew_s: float | None = 0.0  # See skew_s().
    certificate: bytes | None = None  # The server's certificate in DER; None without TLS.


async def probe(server_channel: Channel, others: Iterable[Endpoint] = ()) -> MetricsResponse:
    """Request the metrics of the channel's first endpoint.

    Args:
        others: further URLs of the server. With ``--listen-client-http-urls``, only some of them return the metrics.

    Raises:
        RPCError: the server does not return them.
    """
    try:
        return await _probe_at(server_channel, server_channel.endpoints[0])
    except RPCError:
        for other in others:
            with suppress(RPCError):
                return await _probe_at(server_channel, other)
        raise


async def _probe_at(server_channel: Channel, endpoint: Endpoint) -> MetricsResponse:
    sent = datetime.now(UTC)
    try:
        response = await HTTPClient(server_channel, endpoint).request("GET", "/metrics")
    except KVError as error:
        raise RPCError(error.code, f"cannot read the metrics: {error.text}") from error
    received = datetime.now(UTC)
    if response.status != 200:
        raise RPCError(Code.UNAVAILABLE, f"cannot read the metrics: {endpoint} responds with status {response.status}")
    metrics = ScrapedMetrics(response.body.decode("utf-8", "replace"))
    return MetricsResponse(metrics, skew_s(response.date, sent, received), response.certificate)


def leaderless_status(metrics: ScrapedMetrics) -> pb.StatusResponse | None:
    """The status of a member without a leader, as far as its metrics have it; None for any other server.

    Such a member cannot log a user in, and after a restart it refuses all calls. Its metrics need no user.
    """
    ids, versions = metrics.samples("etcd_server_id"), metrics.samples("etcd_server_version")
    if metrics.get("etcd_server_has_leader", None) != 0 or not ids or not versions:
        return None

    def number(name: str) -> int:
        return int(metrics.get(name, 0))

    return pb.StatusResponse(
        header=pb.ResponseHeader(
            member_id=int(ids[0].labels["server_id"], 16),
            revision=number("etcd_debugging_mvcc_current_revision"),
            raft_term=number("twistedkv_raft_term"),
        ),
        version=versions[0].labels["server_version"],
        dbSize=number("etcd_mvcc_db_total_size_in_bytes"),
        dbSizeInUse=number("etcd_mvcc_db_total_size_in_use_in_bytes"),
        dbSizeQuota=number("etcd_server_quota_backend_bytes"),
        isLearner=bool(number("etcd_server_is_learner")),
        raftTerm=number("twistedkv_raft_term"),
        raftIndex=number("etcd_server_proposals_committed_total"),
        raftAppliedIndex=number("etcd_server_proposals_applied_total"),
        errors=[NoLeaderError.text],
    )


async def standby_state(server_channel: Channel, error: KVError) -> str:
    """What the server is doing, if it has refused a call with ``error`` because it is a standby; otherwise empty."""
    if error.text != NotServingError.text:
        return ""
    with suppress(KVError):
        response = await HTTPClient(server_channel, server_channel.endpoints[0]).request("GET", "/readyz")
        if state := response.body.decode("utf-8", "replace").partition(STANDBY)[2].strip():
            return state
    return STANDBY_WAITS  # With --listen-client-http-urls, this port serves only gRPC.


def skew_s(date: str | None, sent: datetime, received: datetime) -> float | None:
    """The minimum difference of a server's clock to ours, from its ``Date`` header; None without a valid one.

    It is positive if the server is ahead, and 0 if the clocks may be equal.
    """
    try:
        theirs = parsedate_to_datetime(date or "")  # The server's time, rounded down to a second.
    except ValueError:
        return None
    if theirs > received:
        return (theirs - received).total_seconds()
    return min(0.0, (theirs + _SECOND - sent).total_seconds())
