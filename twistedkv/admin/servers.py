"""Fetches the status of each server of a cluster."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from twistedkv.client import methods
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.fanout import Answers, ask_all
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

ALARM: Final = re.compile(r"memberID:(\d+) +alarm:(\w+)")
"""An alarm among the errors of a status: the member's ID, and the kind. etcd 3.7 writes one space or two."""


async def get_status(server_channel: Channel) -> pb.StatusResponse:
    return await server_channel.unary(methods.STATUS, pb.StatusRequest())


def newest_of(answers: Answers[pb.StatusResponse]) -> Endpoint:
    """The server with the newest data. Servers with corrupt data or without a leader are the last resort."""

    def rank(answer: tuple[Endpoint, pb.StatusResponse]) -> tuple[bool, bool, int]:
        status = answer[1]
        alarms = ALARM.findall(" ".join(status.errors))
        is_corrupt = (str(status.header.member_id), "CORRUPT") in alarms
        return not is_corrupt, status.leader != 0, status.raftAppliedIndex

    return max(answers, key=rank)[0]


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The members of a cluster, and the status of those that answer."""

    members: Sequence[pb.Member]
    # The endpoint and the status of each member that answers, by member ID.
    answers: Mapping[int, tuple[Endpoint, pb.StatusResponse]]
    errors: Mapping[Endpoint, KVError]  # The errors of the servers that did not return their status.

    @property
    def voters(self) -> Sequence[pb.Member]:
        """The members with a vote."""
        return [member for member in self.members if not member.isLearner]

    @property
    def unreachable(self) -> Sequence[pb.Member]:
        """The voters that do not respond."""
        return [voter for voter in self.voters if voter.ID not in self.answers]

    @property
    def leader(self) -> int:
        """The leader according to the member with the latest term; 0 if there is none or it does not answer."""
        statuses = (status for _, status in self.answers.values())
        # In the same term, a member that is cut off knows no leader.
        latest = max(statuses, key=lambda status: (status.raftTerm, status.leader != 0), default=None)
        return latest.leader if latest is not None and latest.leader in self.answers else 0


async def get_cluster_status(channel: Channel, timeout_s: float | None = None) -> ClusterStatus:
    """Ask every member for its status, at the user's endpoints and at the advertised URLs.

    Args:
        timeout_s: see :func:`~twistedkv.client.transport.fanout.ask_all`.
    """
    members = (await channel.unary(methods.MEMBER_LIST, pb.MemberListRequest())).members  # This call needs no quorum.
    advertised = [Endpoint.parse(url) for member in members for url in member.clientURLs]
    endpoints = {endpoint.text: endpoint for endpoint in (*channel.endpoints, *advertised)}
    answers, errors = await ask_all(channel, endpoints.values(), get_status, wait_for_ready=False, timeout_s=timeout_s)
    own = own_endpoints(members)

    def may_be_shared(answer: tuple[Endpoint, pb.StatusResponse]) -> bool:
        """A local socket is not shared. A member's console must use its own, because only there is its user known."""
        endpoint, status = answer
        return not endpoint.socket and endpoint not in own.get(status.header.member_id, ())

    found: dict[int, tuple[Endpoint, pb.StatusResponse]] = {}
    for endpoint, status in sorted(answers, key=may_be_shared):
        found.setdefault(status.header.member_id, (endpoint, status))
    return ClusterStatus(members, found, dict(errors))


def own_endpoints(members: Sequence[pb.Member]) -> dict[int, list[Endpoint]]:
    """The client URLs that only one member advertises, by its ID.

    Any other address may be a load balancer, a Service of Kubernetes, or a port that replicas share. The next
    connection to it may then reach another member.
    """
    urls = {member.ID: [Endpoint.parse(url) for url in member.clientURLs] for member in members}
    counts = Counter(url for advertised in urls.values() for url in set(advertised))
    return {member_id: [url for url in advertised if counts[url] == 1] for member_id, advertised in urls.items()}
