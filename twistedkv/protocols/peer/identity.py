"""The headers by which members identify themselves to each other, and the checks of these headers.

Source: etcd ``server/etcdserver/api/rafthttp/{util,http,stream,peer}.go``.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from twistedkv.config.urls import MemberURL
from twistedkv.protocols.peer.interfaces import FieldPairs, PeerVersion
from twistedkv.protocols.peer.msgappv2 import StreamKind
from twistedkv.state.cluster.levels import OWN_LEVEL
from twistedkv.state.cluster.versions import MIN_PEER_VERSION, is_too_old, major_minor, too_old

PIPELINE_PATH: Final = "/raft"
STREAM_PATH: Final = "/raft/stream/"
SNAPSHOT_PATH: Final = "/raft/snapshot"
PROBING_PATH: Final = "/raft/probing"
MEMBERS_PATH: Final = "/members"
VERSION_PATH: Final = "/version"
LEASES_PATH: Final = "/leases"
LEASES_INTERNAL_PATH: Final = "/leases/internal"

LEVEL_FIELD: Final = "X-Twistedkv-Feature-Level"  # See twistedkv.state.cluster.levels. etcd does not send this field.
# The checksum of a snapshot's database, in 8 hexadecimal digits. etcd does not send this field.
CRC_FIELD: Final = "X-Twistedkv-Crc32c"
# The value is 1 or 0. etcd does not send this field.
HASHES_FIELD: Final = "X-Twistedkv-Ignores-Compaction-Hashes"
HISTORIES_FIELD: Final = "X-Twistedkv-Histories"  # See twistedkv.server.core.histories. etcd does not send it.
# The extensions of etcd's protocol that the sender supports, separated by commas. Unlike a feature level, they are not
# stored, so they do not prevent a rollback. etcd does not send this field.
EXTENSIONS_FIELD: Final = "X-Twistedkv-Extensions"
# Release 1.5.0 looks for each of these names. We use them only together, and treat a member that lacks one like etcd.
EXTENSIONS: Final = (
    "lease-batches",  # Messages of the type LEASE_QUERIES. See twistedkv.server.lease.
    "fast-reads",  # Requests for a read index may overlap and have a term. See twistedkv.server.core.reads.
    "bound-proposals",  # Messages of the type BOUND_PROPOSE. See twistedkv.server.core.lostproposals.
    "separate-proposals",  # Proposals on the append stream. See twistedkv.protocols.peer.peers.
    "voter-reports",  # Messages of the type VOTER_REPORT. See twistedkv.server.leadership.
    "early-commits",  # A commit index may depend on the receiver's own sync. See RaftState.connect().
)
ENTRY_TIMES: Final = "entry-times"  # See PeerVersion.adds_times.
FAST_FAILOVER: Final = "fast-failover"  # Followed by "=" and the election timeout in ms. See Replicator.refused().
INCOMPATIBLE: Final = "incompatible version"
CLUSTER_ID_MISMATCH: Final = "cluster ID mismatch"
HOW_TO_JOIN: Final = (  # This advice is for a member that has bootstrapped its own cluster by mistake.
    "stop it, remove its data directory, and start it with --initial-cluster-state=existing"
)

_NO_VERSION: Final = "2.0.0"  # This version is assumed if the header is missing.
_HEX: Final = re.compile(r"0*[0-9a-fA-F]{1,16}", re.ASCII)
_FAILOVER: Final = re.compile(rf"{FAST_FAILOVER}=([0-9]{{1,9}})")


@dataclass(frozen=True, slots=True)
class PeerIdentity:
    """What a member tells others about itself."""

    member_id: int
    cluster_id: int
    version: str  # See WAL_VERSION in twistedkv.state.cluster.versions.
    urls: tuple[str, ...]  # The peer URLs at which other members reach it.
    ignores_hashes: bool = False  # See PeerVersion.
    election_timeout_ms: int = 0
    histories: Callable[[], str] = str  # Returns the value of HISTORIES_FIELD.

    @property
    def extensions(self) -> str:
        """The value of :data:`EXTENSIONS_FIELD`."""
        return f"{', '.join(EXTENSIONS)}, {ENTRY_TIMES}, {FAST_FAILOVER}={self.election_timeout_ms}"

    def fields(self) -> str:
        """The header fields for every request."""
        return (
            f"X-Server-From: {self.member_id:x}\r\nX-Server-Version: {self.version}\r\n"
            f"X-Min-Cluster-Version: {MIN_PEER_VERSION}\r\nX-Etcd-Cluster-ID: {self.cluster_id:x}\r\n"
            f"{LEVEL_FIELD}: {OWN_LEVEL}\r\nX-PeerURLs: {','.join(self.urls)}\r\n"
            f"{HISTORIES_FIELD}: {self.histories()}\r\n"
        )

    def stream_request(self, kind: StreamKind, to: int, url: MemberURL) -> bytes:
        """A request that asks the member ``to`` to open a stream to us."""
        path = f"{STREAM_PATH}{kind.value}/{self.member_id:x}"
        hashes = f"{HASHES_FIELD}: 1\r\n" if self.ignores_hashes else ""
        extensions = f"{EXTENSIONS_FIELD}: {self.extensions}\r\n"
        return _head("GET", path, url, f"{self.fields()}X-Raft-To: {to:x}\r\n{hashes}{extensions}")

    def post_request(self, message: bytes, url: MemberURL) -> bytes:
        """A request that delivers one encoded raftpb.Message."""
        fields = f"{self.fields()}Content-Type: application/protobuf\r\nContent-Length: {len(message)}\r\n"
        return _head("POST", PIPELINE_PATH, url, fields) + message

    def snapshot_request(self, url: MemberURL, crc32c: int) -> bytes:
        """The head of a request that delivers a snapshot in a chunked body. ``crc32c`` is the database's checksum."""
        content = "Content-Type: application/octet-stream\r\nTransfer-Encoding: chunked\r\n"
        return _head("POST", SNAPSHOT_PATH, url, f"{self.fields()}{CRC_FIELD}: {crc32c:08x}\r\n{content}")

    def refusal(self, fields: Mapping[str, str]) -> str | None:
        """Why a request with these header fields must be refused; ``None`` if it is acceptable.

        The cluster ids must be equal, and each side's version must be at least the other's minimum.
        """
        they_need, ours = major_minor(fields.get("x-min-cluster-version", _NO_VERSION)), major_minor(self.version)
        if not they_need or not ours or they_need > ours:
            return INCOMPATIBLE
        return self.refusal_of_response({"x-etcd-cluster-id": "", **fields})  # Only a response may lack the cluster ID.

    def refusal_of_response(self, fields: Mapping[str, str]) -> str | None:
        """Why a response with these header fields does not come from a compatible peer; ``None`` if it does."""
        theirs, we_need = major_minor(fields.get("x-server-version", _NO_VERSION)), major_minor(MIN_PEER_VERSION)
        if not theirs or not we_need or theirs < we_need:
            return INCOMPATIBLE
        return CLUSTER_ID_MISMATCH if self.is_stranger(fields) else None

    def is_stranger(self, fields: Mapping[str, str]) -> bool:
        """Whether these header fields name another cluster, whose member may have taken over a peer's address."""
        ours = f"{self.cluster_id:x}"
        return fields.get("x-etcd-cluster-id", ours) != ours

    def plain_request(self, method: str, path: str, body: bytes, fields: FieldPairs, url: MemberURL) -> bytes:
        """A request with a body, which etcd sends even with GET (``server/etcdserver/corrupt.go``)."""
        more = "".join(f"{name}: {value}\r\n" for name, value in fields)
        own = f"X-Etcd-Cluster-ID: {self.cluster_id:x}\r\n"
        return _head(method, path, url, f"{own}{more}Content-Length: {len(body)}\r\n") + body


def get_request(path: str, url: MemberURL) -> bytes:
    """A GET request."""
    return _head("GET", path, url, "")


def incompatible(fields: Mapping[str, str]) -> str:
    """The message for an incompatible peer with these header fields, with advice if the peer is too old."""
    version = fields.get("x-server-version", "")
    return f"{INCOMPATIBLE}: {too_old(version)}" if is_too_old(version) else INCOMPATIBLE


def parse_id(text: str) -> int | None:
    """Parse a hexadecimal member id; ``None`` if it is invalid or 0."""
    return int(text, 16) or None if _HEX.fullmatch(text) else None


def parse_crc(text: str | None) -> int | None:
    """Parse the checksum of a snapshot's database; ``None`` if it is missing or invalid."""
    return int(text, 16) if text is not None and len(text) == 8 and _HEX.fullmatch(text) else None


def sender_urls(fields: Mapping[str, str]) -> Sequence[str]:
    """The sender's peer URLs; empty if it does not give them."""
    text = fields.get("x-peerurls", "")
    return text.split(",") if text else ()


def sender_version(fields: Mapping[str, str]) -> PeerVersion:
    """The sender's version. If the header is missing it is older than any supported version."""
    major, minor = major_minor(fields.get("x-server-version", _NO_VERSION)) or (0, 0)
    extensions = {name.strip() for name in fields.get(EXTENSIONS_FIELD.lower(), "").split(",")}
    has_extensions = extensions.issuperset(EXTENSIONS)
    timeouts_ms = [int(found[1]) for found in map(_FAILOVER.fullmatch, extensions) if found]
    return PeerVersion(
        major,
        minor,
        is_ours=LEVEL_FIELD.lower() in fields,
        ignores_hashes=fields.get(HASHES_FIELD.lower()) == "1",
        has_extensions=has_extensions,
        election_timeout_ms=max(timeouts_ms, default=0) if has_extensions else 0,
        adds_times=ENTRY_TIMES in extensions,
    )


def _head(method: str, path: str, url: MemberURL, fields: str) -> bytes:
    host = str(url).partition("://")[2]
    return f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n".encode("latin-1")
