"""Posts a lease renewal or a TTL query to the peer port of a leader that runs etcd.

Source: etcd ``server/lease/leasehttp/http.go``, RenewHTTP and TimeToLiveHTTP.
"""

from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.pb.lease_pb2 import LeaseAnswer, LeaseInternalRequest, LeaseInternalResponse, LeaseQuery
from twistedkv.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest
from twistedkv.protocols.peer.identity import LEASES_INTERNAL_PATH, LEASES_PATH
from twistedkv.protocols.peer.interfaces import PeerReply, PeerTransport

PROTOBUF: Final = "application/protobuf"
NOT_FOUND: Final = b"lease not found"  # etcd lessor.go, ErrLeaseNotFound

_log = Logger()


def post_query(peers: PeerTransport, leader: int, query: LeaseQuery, timeout_s: float) -> Deferred[LeaseAnswer]:
    """Send one query. After any failure, including a cancellation, the answer has the status RETRY."""

    def failed(failure: Failure) -> LeaseAnswer:
        _log.debug("lease request to leader {leader:x} failed: {error!r}", leader=leader, error=failure.value)
        return LeaseAnswer(request_id=query.request_id, status=LeaseAnswer.RETRY)

    if query.renew:
        path, body = LEASES_PATH, LeaseKeepAliveRequest(ID=query.ID).SerializeToString()
    else:
        request = LeaseInternalRequest(LeaseTimeToLiveRequest=LeaseTimeToLiveRequest(ID=query.ID))
        path, body = LEASES_INTERNAL_PATH, request.SerializeToString()
    asking = peers.ask(leader, "POST", path, body, (("Content-Type", PROTOBUF),), timeout_s)
    return asking.addCallback(_answer_in, query).addErrback(failed)


def _answer_in(reply: PeerReply, query: LeaseQuery) -> LeaseAnswer:
    """Decode a response.

    Raises:
        ValueError, DecodeError: the response is an error, or is invalid.
    """
    if reply.status == 404 and reply.body.strip() == NOT_FOUND:  # A 404 for an unknown path has a different body.
        return LeaseAnswer(request_id=query.request_id, status=LeaseAnswer.NOT_FOUND)
    if reply.status != 200:
        raise ValueError(f"status {reply.status} {reply.text}")
    if query.renew:
        renewed = LeaseKeepAliveResponse.FromString(reply.body)
        lease_id, ttl_s, granted_s = renewed.ID, renewed.TTL, 0
    else:
        found = LeaseInternalResponse.FromString(reply.body).LeaseTimeToLiveResponse
        lease_id, ttl_s, granted_s = found.ID, found.TTL, found.grantedTTL
    if lease_id != query.ID:
        raise ValueError("the response is for another lease")
    return LeaseAnswer(request_id=query.request_id, status=LeaseAnswer.FOUND, TTL=ttl_s, grantedTTL=granted_s)
