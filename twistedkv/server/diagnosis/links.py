"""Tests whether this member can reach each other member at the peer URLs that the cluster has recorded.

Each test opens a new connection. An open connection would still work after its certificate has expired or its address
has changed, and the Raft messages of both directions can travel on connections that only one side is able to open.

For a member that runs etcd or a release without this test, only the cluster ID is compared, not the member ID.
"""

import ssl
from contextlib import suppress
from functools import partial
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedkv.config.urls import MemberURL
from twistedkv.pb.diagnosis_pb2 import Link
from twistedkv.protocols.http import NO_FIELDS, CompleteResponse
from twistedkv.protocols.peer.client import PeerDialer, PersistentConnection, UrlPicker
from twistedkv.protocols.peer.identity import MEMBERS_PATH, PROBING_PATH, get_request, parse_id
from twistedkv.protocols.peer.streams import loss_reason
from twistedkv.scheduling.deferreds import DeferredGroup, all_of
from twistedkv.server.parts import ClusterParts
from twistedkv.server.peersite import PeerRequest

MEMBER_ID_PATH: Final = "/twistedkv/member-id"

# The timeout of each request that asks which member is at a peer URL. A member that starts at a new address asks at its
# old one, so its start takes this much longer if that address drops packets.
_IDENTIFY_S: Final = 3.0
# The timeouts of the requests that measure a round trip. The first one may have to connect, so it does not count.
_PROBES_S: Final = (5.0, 2.5, 2.5)
_CLOSED: Final = "it closed the connection without a response, as it does if it refuses a certificate; see its log"


async def answer_member_id(request: PeerRequest, *, member_id: int) -> CompleteResponse:
    """Tell another member which member it has reached."""
    return CompleteResponse(200, NO_FIELDS, b"%x" % member_id)


async def responder_at(dialer: PeerDialer, url: MemberURL) -> tuple[int, int] | None:
    """The cluster ID and the member ID of the server at a peer URL; None if it does not report both."""
    connection = PersistentConnection(dialer, UrlPicker([url]))
    try:
        members = await connection.ask(partial(get_request, MEMBERS_PATH), _IDENTIFY_S)
        member = await connection.ask(partial(get_request, MEMBER_ID_PATH), _IDENTIFY_S)
    except CancelledError:
        raise
    except Exception:  # This catches any network error.
        return None
    finally:
        connection.close()
    cluster_id, member_id = parse_id(members.fields.get("x-etcd-cluster-id", "")), parse_id(member.text)
    return (cluster_id, member_id) if cluster_id and member_id else None


class LinkTester:
    """Tests the links from this member. Concurrent callers share one round, which limits the number of connections."""

    def __init__(self, cluster: ClusterParts, clock: IReactorTime) -> None:
        self._cluster = cluster
        self._clock = clock
        self._callers = DeferredGroup[list[Link]]()
        self._is_testing = False

    def test(self) -> Deferred[list[Link]]:
        """Fires with one result for each peer URL of each other member."""
        result = self._callers.add()
        if not self._is_testing:
            self._is_testing = True
            Deferred.fromCoroutine(self._test_all()).addBoth(self._ended)
        return result

    def _ended(self, result: list[Link] | Failure) -> None:
        self._is_testing = False
        self._callers.fire(result)

    async def _test_all(self) -> list[Link]:
        others = [member for member in self._cluster.membership.listed() if member.id != self._cluster.member_id]
        tests = [Deferred.fromCoroutine(self._test(member.id, url)) for member in others for url in member.peer_urls]
        return await all_of(tests)

    async def _test(self, member_id: int, url: str) -> Link:
        measuring = Deferred.fromCoroutine(self._round_trip_s(member_id))
        try:
            error = await self._why_not_reached(member_id, url)
        except CancelledError:
            raise
        except Exception as failure:  # This catches any error of the network or of TLS.
            error = _explained(failure)
        return Link(member=member_id, url=url, error=error, round_trip_seconds=await measuring)

    async def _round_trip_s(self, member_id: int) -> float:
        """The shortest of a few round trips to a member; 0 if it does not respond."""
        took_s = []
        with suppress(Exception):  # The test of the link reports any error of the network.
            for timeout_s in _PROBES_S:
                began_s = self._clock.seconds()
                await self._cluster.peers.ask(member_id, "GET", PROBING_PATH, timeout_s=timeout_s)
                took_s.append(self._clock.seconds() - began_s)
        return min(took_s[1:], default=0.0)

    async def _why_not_reached(self, member_id: int, url: str) -> str:
        """What is wrong with the response at ``url``; empty if it comes from that member."""
        peers = self._cluster.peers
        reply = await peers.ask_anew(member_id, url, MEMBER_ID_PATH)
        responder = parse_id(reply.text) if reply.status == 200 else None
        if responder is not None:
            return "" if responder == member_id else f"the member {responder:x} responds there"
        # etcd and earlier releases only tell the ID of their cluster, which ask_anew() compares with ours.
        reply = await peers.ask_anew(member_id, url, MEMBERS_PATH)
        if reply.status == 200 and "x-etcd-cluster-id" in reply.fields:
            return ""
        return f"the server there is not the peer port of a member; it responds with status {reply.status}"


def _explained(error: Exception) -> str:
    """Why a request has got no response, for the operator."""
    if isinstance(error, ConnectionDone | ConnectionLost):
        return _CLOSED
    if isinstance(error, ssl.SSLError):
        _, _, alert = (getattr(error, "reason", None) or "").partition("_ALERT_")
        if alert == "UNKNOWN_CA" or "CERTIFICATE" in alert:
            return f"it refuses the certificate of the connecting member ({alert.lower().replace('_', ' ')})"
    return loss_reason(Failure(error)).rstrip(".")
