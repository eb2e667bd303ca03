"""The Cluster service. Its response headers have no revision (etcd ``api/v3rpc/member.go``)."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedkv.api.access import token_of
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE, MEMBER_UPDATE
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.replies import ResponseHeaders, replying
from twistedkv.state.cluster.members import MemberInfo, Membership


@dataclass(kw_only=True, eq=False)
class ClusterService:
    """Implements the Cluster service."""

    headers: ResponseHeaders
    membership: Membership
    reconfiguration: Reconfiguration
    until_readable: Callable[[], Deferred[None]]

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [
            ServerMethod(MEMBER_ADD, replying(self._add)),
            ServerMethod(MEMBER_REMOVE, replying(self._remove)),
            ServerMethod(MEMBER_UPDATE, replying(self._update)),
            ServerMethod(MEMBER_LIST, replying(self._list)),
            ServerMethod(MEMBER_PROMOTE, replying(self._promote)),
        ]

    async def _add(self, call: Call) -> bytes:
        request = pb.MemberAddRequest.FromString(call.message)
        added = await self.reconfiguration.add(request.peerURLs, request.isLearner)
        (member,) = _described([added.member])
        return self._encoded(pb.MemberAddResponse(member=member, members=_described(added.members)))

    async def _remove(self, call: Call) -> bytes:
        members = await self.reconfiguration.remove(pb.MemberRemoveRequest.FromString(call.message).ID)
        return self._encoded(pb.MemberRemoveResponse(members=_described(members)))

    async def _update(self, call: Call) -> bytes:
        request = pb.MemberUpdateRequest.FromString(call.message)
        members = await self.reconfiguration.update(request.ID, request.peerURLs)
        return self._encoded(pb.MemberUpdateResponse(members=_described(members)))

    async def _promote(self, call: Call) -> bytes:
        request = pb.MemberPromoteRequest.FromString(call.message)
        token = token_of(call) if call.caller.revision else ""  # Only a token that was checked is passed on.
        members = await self.reconfiguration.promote(request.ID, lambda: not call.done, token)
        return self._encoded(pb.MemberPromoteResponse(members=_described(members)))

    async def _list(self, call: Call) -> bytes:
        """Return all members by ascending id."""
        if pb.MemberListRequest.FromString(call.message).linearizable:
            await self.until_readable()
        return self._encoded(pb.MemberListResponse(members=_described(self.membership.listed())))

    def _encoded(self, response: Message) -> bytes:
        return self.headers.at(0) + response.SerializeToString()


def _described(members: Iterable[MemberInfo]) -> list[pb.Member]:
    return [
        pb.Member(
            ID=member.id,
            name=member.name,
            peerURLs=member.peer_urls,
            clientURLs=member.client_urls,
            isLearner=member.is_learner,
        )
        for member in members
    ]
