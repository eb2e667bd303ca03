"""Collects the facts about a cluster that :mod:`twistedkv.admin.checks` evaluates."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from enum import Enum
from pathlib import Path
from typing import Final

from cryptography import x509

from twistedkv.admin.probe import MetricsResponse, ScrapedMetrics, probe, standby_state
from twistedkv.admin.quotas import QuotaReport, read_quotas_at
from twistedkv.admin.servers import ClusterStatus, get_cluster_status, own_endpoints
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.client.transport.fanout import ask_all
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.config.joining import is_replica
from twistedkv.errors import APPLY_WAITS, LOG_FAILS, Code, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.certificates_pb2 import Issued, ListRequest
from twistedkv.pb.diagnosis_pb2 import InspectRequest, InspectResponse
from twistedkv.protocols.tls.contexts import TLSConfig

CERTIFICATE_ENDS: Final = "twistedkv_certificate_expiration_timestamp_seconds"
CLIENT_CERTIFICATE_ENDS: Final = "twistedkv_client_certificate_expiration_timestamp_seconds"
WORKLOAD_FILE_USABLE: Final = "twistedkv_workload_ca_file_usable"
RENEWAL_ENABLED: Final = "twistedkv_certificate_renewal_enabled"
NO_DIAGNOSIS: Final = "etcd cannot do that"

# The timeout is long, because a member waits up to 5 s for each of two responses from another member.
_INSPECT_S: Final = 15.0

# How a member fails a write that it cannot commit or apply. Other errors concern the user or the request.
_WRITE_FAILED: Final = (Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED)


class Severity(Enum):
    """The severity of a finding."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of a check."""

    level: Severity
    text: str
    advice: str = ""  # What the user can do about it.

    @property
    def fields(self) -> dict[str, str]:
        """The finding's fields, for JSON."""
        return {"level": self.level.value, "text": self.text} | ({"advice": self.advice} if self.advice else {})


@dataclass(frozen=True, slots=True)
class MemberFacts:
    """What is known about a member.

    Attributes:
        peer_urls: where the other members reach it.
        endpoints: its client endpoints. If the member responds, the first one is the endpoint at which it has
            responded.
        status: None if the member does not return it.
        error: why there is no status.
        refuses: whether the error is the member's own response, which shows that it is up.
        probe_error: why there are no metrics.
        has_started: false if it has been added, but never started.
        write_error: why a request through the log has failed at this member; empty if none has.
        inspection: its tests of its links, and its keys; None if it was not asked, or has not answered.
        inspection_error: why it has not answered.
    """

    name: str
    member_id: int
    is_learner: bool = False
    peer_urls: Sequence[str] = ()
    endpoints: Sequence[Endpoint] = ()
    status: pb.StatusResponse | None = None
    error: str = ""
    refuses: bool = False
    probe: MetricsResponse | None = None
    probe_error: str = ""
    has_started: bool = True
    write_error: str = ""
    inspection: InspectResponse | None = None
    inspection_error: str = ""

    @property
    def label(self) -> str:
        """The member's name as it appears in a sentence."""
        return label_of(self.name)

    @property
    def is_replica(self) -> bool:
        """Whether the member is a learner that serves all requests."""
        return is_replica(self.name, self.is_learner)

    @property
    def is_plain_learner(self) -> bool:
        """Whether the member is a learner that refuses most requests."""
        return self.is_learner and not self.is_replica

    @property
    def is_pod(self) -> bool:
        """Whether the member is a pod of the same name, at NAME.SERVICE.NAMESPACE.svc, as in the Helm chart."""
        hosts = (url.host.split(".") for url in self.endpoints)
        return any(labels[0] == self.name and labels[3:4] == ["svc"] for labels in hosts)

    @property
    def is_up(self) -> bool:
        """Whether the member responds at all."""
        return self.status is not None or self.refuses

    @property
    def has_leader(self) -> bool | None:
        """Whether the member knows a leader; None if it returns neither its status nor its metrics."""
        known = self.status.leader if self.status is not None else self.metrics.get("etcd_server_has_leader", None)
        return None if known is None else bool(known)

    @property
    def is_stuck(self) -> bool:
        """Whether the member reports that it cannot write its log or cannot apply changes."""
        return bool(self.reason_for(LOG_FAILS) or self.reason_for(APPLY_WAITS))

    @property
    def was_inspected(self) -> bool:
        """Whether the member was asked to test its links, which all members with a status are."""
        return self.inspection is not None or bool(self.inspection_error)

    @property
    def lacks_diagnosis(self) -> bool:
        """Whether the member's program cannot test its links."""
        return self.inspection_error == NO_DIAGNOSIS

    def reason_for(self, failure: str) -> str:
        """The reason that its status gives for the error that begins with ``failure``; empty if it has none."""
        errors = self.status.errors if self.status is not None else ()
        for error in errors:
            if error.startswith(failure):
                return error.removeprefix(failure).removeprefix(": ") or "see its log"
        return ""

    @property
    def metrics(self) -> ScrapedMetrics:
        """The member's metrics, if they are known."""
        return self.probe.metrics if self.probe is not None else ScrapedMetrics()

    @property
    def workload_ca_file(self) -> str | None:
        """The member's ``--workload-ca-file``; empty if it has none, and None if its metrics do not say."""
        return next((sample.labels.get("file", "") for sample in self.metrics.samples(WORKLOAD_FILE_USABLE)), None)

    @property
    def release(self) -> str:
        """The member's program and version, such as "twistedkv 1.5.0", or only the version of its etcd API."""
        for build in self.metrics.samples("twistedkv_build_info"):
            return f"twistedkv {build.labels.get('version', '')}"
        version = self.status.version if self.status is not None else ""
        return f"etcd {version}" if self.metrics.samples("go_info") else version


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """What is known about a cluster."""

    now: datetime
    members: Sequence[MemberFacts]
    alarms: Sequence[pb.AlarmMember] | None = ()  # The active alarms; None if there is no leader or no quorum.
    certificates: dict[str, datetime] = field(default_factory=dict)  # The expiry times of certificates, by description.
    has_v2_keys: bool = False
    standbys: Mapping[Endpoint, str] = field(default_factory=dict)  # The state of each standby.
    # The user's other endpoints that fail, each with the reason.
    unreachable: Mapping[Endpoint, str] = field(default_factory=dict)
    # The report is empty if the members run etcd.
    quotas: QuotaReport = field(default_factory=QuotaReport)
    quotas_error: str = ""  # The reason why the quotas are unknown.
    # The expiry times of the clients' certificates, by description.
    clients: Mapping[str, datetime] = field(default_factory=dict)

    @property
    def revision(self) -> int:
        """The newest revision, for ``compaction``."""
        return max((member.status.header.revision for member in self.members if member.status is not None), default=0)


def label_of(name: str) -> str:
    """A member's name for a sentence. It is quoted if it could be read as a word, such as "a" or "default"."""
    return f'"{name}"' if name.isalpha() else name


def names_of(members: Iterable[MemberFacts]) -> str:
    """The members' names with commas between them, each only once."""
    return ", ".join({member.member_id: member.label for member in members}.values())


def only_on(checked: Sequence[MemberFacts], facts: ClusterFacts) -> str:
    """A suffix for a finding that names the members which were checked; empty if all members were."""
    return "" if len(checked) == len(facts.members) else f" on {names_of(checked)}"


def with_status(facts: ClusterFacts) -> list[tuple[MemberFacts, pb.StatusResponse]]:
    """The members that have returned their status, each with that status."""
    return [(member, member.status) for member in facts.members if member.status is not None]


def count_votes(members: Sequence[MemberFacts]) -> tuple[int, int, int]:
    """The number of voting members, of those that respond, and of those needed for a quorum."""
    voters = [member.is_up for member in members if not member.is_learner]
    return len(voters), sum(voters), len(voters) // 2 + 1


async def ask_members(channel: Channel, timeout_s: float | None = None) -> Sequence[MemberFacts]:
    """Ask all members of the cluster for their status and metrics.

    Args:
        timeout_s: for the status of a member, which may hang; None: each step has its own timeout.
    """
    return await _probe_members(channel, await get_cluster_status(channel, timeout_s))


async def _probe_members(channel: Channel, cluster: ClusterStatus) -> Sequence[MemberFacts]:
    own = own_endpoints(cluster.members)
    urls = {cluster.answers[member_id][0]: own[member_id] for member_id in own if member_id in cluster.answers}
    probes, errors = await ask_all(
        channel, urls, lambda server_channel: probe(server_channel, urls[server_channel.endpoints[0]])
    )
    return [_member_facts(member, cluster, dict(probes), dict(errors)) for member in cluster.members]


async def collect_facts(channel: Channel, timeout_s: float | None = None) -> ClusterFacts:
    """Collect everything that is to be checked, except whether there are keys of the v2 API.

    Args:
        timeout_s: see :func:`ask_members`.
    """
    cluster = await get_cluster_status(channel, timeout_s)
    members = await _probe_members(channel, cluster)
    writes = await _try_writes(channel, members, timeout_s)
    if writes.errors:  # A member that was idle has only now found out that it is stuck, and why.
        cluster = await get_cluster_status(channel, timeout_s)
        members = await _probe_members(channel, cluster)
        members = [replace(member, write_error=writes.errors.get(member.member_id, "")) for member in members]
    members = await _inspect(channel, members)
    errors = cluster.errors
    states, _ = await ask_all(
        channel, errors, lambda server_channel: standby_state(server_channel, errors[server_channel.endpoints[0]])
    )
    standbys = {endpoint: state for endpoint, state in states if state}
    # Advertised URLs do not count, because a member may have some for other networks.
    unreachable = {
        endpoint: error.text.removeprefix(f"{endpoint}: ")
        for endpoint, error in errors.items()
        if endpoint in channel.selected_endpoints and endpoint not in standbys and error.code in SERVER_FAILED
    }
    certificates = _expiry_times(members, channel.http_context.config)
    facts = ClusterFacts(
        datetime.now(UTC), members, writes.alarms, certificates, standbys=standbys, unreachable=unreachable
    )
    facts = replace(facts, clients=await _client_expiry_times(channel, facts, timeout_s))
    return await _with_quotas(channel, facts, timeout_s)


async def _client_expiry_times(channel: Channel, facts: ClusterFacts, timeout_s: float | None) -> dict[str, datetime]:
    """Expiry times of connected clients that expire soon and, for an administrator, of all clients in the registry."""
    ends_s: dict[str, float] = {}
    for member in facts.members:
        for sample in member.metrics.samples(CLIENT_CERTIFICATE_ENDS):
            ends_s[f"the client {sample.labels.get('client')}, which is connected to {member.label},"] = sample.value
    connected = set(ends_s.values())
    working = _working_members(facts)
    if working and any(member.metrics.get(RENEWAL_ENABLED, 0) for member in facts.members):
        with suppress(KVError):
            async with channel.only(next(iter(working.values()))) as server_channel:
                registry = await server_channel.unary(methods.LIST_CERTIFICATES, ListRequest(), timeout_s)
            for issued in registry.issued:
                is_valid = not issued.is_revoked and issued.expires > facts.now.timestamp()
                if is_valid and issued.use == Issued.CLIENT and not issued.member and issued.expires not in connected:
                    ends_s[f"the client {issued.name} (ID {issued.key[:8]})"] = issued.expires
    return {name: datetime.fromtimestamp(end_s, UTC) for name, end_s in ends_s.items()}


def _working_members(facts: ClusterFacts) -> dict[str, Endpoint]:
    """The members that can serve a read, by name. A call to any other member would wait for its timeout."""
    if facts.alarms is None:  # No member has a quorum.
        return {}
    return {
        member.name: member.endpoints[0]
        for member in facts.members
        if member.status is not None and member.status.leader
        if not (member.is_plain_learner or member.is_stuck or member.write_error)
    }


async def _with_quotas(channel: Channel, facts: ClusterFacts, timeout_s: float | None) -> ClusterFacts:
    if facts.alarms is None:
        return facts  # No member has a quorum, which another check reports.
    try:
        return replace(facts, quotas=await read_quotas_at(channel, _working_members(facts), timeout_s))
    except KVError as error:
        return facts if error.code is Code.UNIMPLEMENTED else replace(facts, quotas_error=error.text)


async def _inspect(channel: Channel, members: Sequence[MemberFacts]) -> list[MemberFacts]:
    """Have each member with a status test its links, and report the IDs of its encryption keys."""
    ids = {member.endpoints[0]: member.member_id for member in members if member.status is not None}
    answers, errors = await ask_all(
        channel,
        ids,
        lambda server_channel: server_channel.unary(methods.INSPECT, InspectRequest(), _INSPECT_S),
        wait_for_ready=False,
    )
    found = {ids[url]: response for url, response in answers if response.header.member_id == ids[url]}
    reasons = {ids[url]: "another member responds at its client URL" for url, _ in answers if ids[url] not in found}
    reasons |= {ids[url]: NO_DIAGNOSIS if error.code is Code.UNIMPLEMENTED else error.text for url, error in errors}
    return [
        replace(member, inspection=found.get(member.member_id), inspection_error=reasons.get(member.member_id, ""))
        for member in members
    ]


@dataclass(frozen=True, slots=True)
class _Writes:
    """The results of one request through the log at each member."""

    alarms: Sequence[pb.AlarmMember] | None  # The active alarms; None if no member has listed them.
    errors: Mapping[int, str]  # The errors of the failed requests, by member ID.


async def _try_writes(channel: Channel, members: Sequence[MemberFacts], timeout_s: float | None) -> _Writes:
    """List the alarms at each member. That changes nothing, but must be written, committed and applied like a put."""
    ids = {
        member.endpoints[0]: member.member_id
        for member in members
        if member.status is not None and member.status.leader and not member.is_plain_learner and not member.is_stuck
    }
    request = pb.AlarmRequest(action=pb.AlarmRequest.GET)
    answers, errors = await ask_all(
        channel, ids, lambda server_channel: server_channel.unary(methods.ALARM, request), timeout_s=timeout_s
    )
    alarms = next((answer.alarms for _, answer in answers), None)
    return _Writes(alarms, {ids[endpoint]: error.text for endpoint, error in errors if error.code in _WRITE_FAILED})


def _member_facts(
    member: pb.Member,
    cluster: ClusterStatus,
    probes: Mapping[Endpoint, MetricsResponse],
    probe_errors: Mapping[Endpoint, KVError],
) -> MemberFacts:
    name = member.name or f"{member.ID:x}"
    urls = [Endpoint.parse(url) for url in member.clientURLs]
    found = MemberFacts(name, member.ID, member.isLearner, member.peerURLs, urls)
    if member.ID in cluster.answers:
        endpoint, status = cluster.answers[member.ID]
        problem = str(probe_errors.get(endpoint, ""))
        return replace(
            found, endpoints=[endpoint, *urls], status=status, probe=probes.get(endpoint), probe_error=problem
        )
    errors = [cluster.errors[url] for url in urls if url in cluster.errors]
    if not errors and found.is_replica:
        return replace(found, error="another member responds at its client URL")
    if not errors:
        return replace(found, has_started=False, error="it has been added, but never started")
    return replace(found, error=errors[-1].text, refuses=any(map(_is_refusal, errors)))


def _is_refusal(error: KVError) -> bool:
    """Whether the member has refused the call or our certificate, which shows that it is up."""
    return error.code not in SERVER_FAILED or (isinstance(error, ConnectError) and error.missing == "cert")


def _expiry_times(members: Sequence[MemberFacts], tls: TLSConfig) -> dict[str, datetime]:
    ends = {
        f"the certificate of {member.label}": x509.load_der_x509_certificate(probe.certificate).not_valid_after_utc
        for member in members
        if (probe := member.probe) is not None and probe.certificate is not None
    }
    for member in members:  # The metrics include the certificates for peers, and the CAs.
        for sample in member.metrics.samples(CERTIFICATE_ENDS):
            with suppress(ValueError, OverflowError, OSError):  # The value may not be a valid time.
                end = datetime.fromtimestamp(sample.value, UTC)
                file = sample.labels.get("file", "a certificate")
                if end != ends.get(f"the certificate of {member.label}") and file != member.workload_ca_file:
                    ends[f"{file} on {member.label}"] = end
    # The certificate of a workload is short-lived, and its platform replaces it.
    is_workload = any(member.inspection is not None and member.inspection.workload for member in members)
    for file in filter(None, ("" if is_workload else tls.cert_file, tls.trusted_ca_file)):
        for certificate in x509.load_pem_x509_certificates(Path(file).read_bytes()):
            ends[file] = min(certificate.not_valid_after_utc, ends.get(file, certificate.not_valid_after_utc))
    return ends
