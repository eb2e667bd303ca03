"""Handles requests of other members about the cluster: promotions, which only the leader can do, and downgrades.

Sources: etcd ``server/etcdserver/api/etcdhttp/peer.go``, ``server/etcdserver/server.go`` (DowngradeEnabledHandler).
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from twisted.logger import Logger

from twistedkv.errors import (
    ConnectionLostTimeoutError,
    KVError,
    LeaderFailureTimeoutError,
    LearnerNotReadyError,
    MemberNotFoundError,
    NotLearnerError,
    ReplicaPromotionError,
    RequestTimeoutError,
)
from twistedkv.protocols.http import ERROR_TEXT, JSON, CompleteResponse, HeaderFields, error_text
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.membership.reconfiguration import PROMOTE_PATH, Reconfiguration, inner_text
from twistedkv.server.peersite import PeerRequest
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.members import members_json

_ID_DIGITS: Final = 20  # The number of decimal digits of the largest member id.
_INTERNAL: Final = b'{"message":"Internal Server Error"}'  # etcd api/etcdhttp/types/errors.go
_STATUSES: Final[Mapping[type[KVError], int]] = {
    MemberNotFoundError: 404,
    NotLearnerError: 412,
    ReplicaPromotionError: 412,
    LearnerNotReadyError: 412,
    RequestTimeoutError: 408,
    LeaderFailureTimeoutError: 408,
    ConnectionLostTimeoutError: 408,
}

_log = Logger()


@dataclass(kw_only=True, eq=False)
class ClusterSite:
    """Handles POST requests to ``/members/promote/ID``, and GET requests to ``/downgrade/enabled``."""

    reconfiguration: Reconfiguration
    applier: Applier
    reads: ReadIndexQueue
    cluster_id: int

    def __post_init__(self) -> None:
        cluster = (b"X-Etcd-Cluster-Id", b"%x" % self.cluster_id)
        self._json = HeaderFields([*JSON.pairs, cluster])
        self._error = HeaderFields([*ERROR_TEXT.pairs, cluster])
        self._plain = HeaderFields([(b"Content-Type", b"text/plain"), cluster])

    async def promote(self, request: PeerRequest) -> CompleteResponse:
        """Promote a learner; returns all members as JSON."""
        text = request.path.removeprefix(PROMOTE_PATH)
        if not (text.isascii() and text.isdigit() and len(text) <= _ID_DIGITS) or int(text) >= 1 << 64:
            return error_text(404, f"member {text} not found in cluster", self._error)
        # Unlike etcd, never forward this: two members that each believe the other is the leader would do so forever.
        try:
            members = await self.reconfiguration.promote_here(int(text))
        except Exception as error:
            _log.warn("cannot promote member {member}: {error}", member=text, error=error)
            if not isinstance(error, KVError):
                _log.failure("promoting a member failed")
            elif type(error) in _STATUSES:
                return error_text(_STATUSES[type(error)], inner_text(error), self._error)
            return CompleteResponse(500, self._json, _INTERNAL)
        return CompleteResponse(200, self._json, members_json(members))

    async def downgrade_enabled(self, _: PeerRequest) -> CompleteResponse:
        """Whether a downgrade is in progress: ``true`` or ``false``."""
        try:
            await self.reads.until_readable()
        except KVError as error:
            return error_text(500, f"failed linearized read: {error}", self._error)
        return CompleteResponse(200, self._plain, b"true" if self.applier.downgrade.enabled else b"false")
