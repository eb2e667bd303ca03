"""``/v2/members`` shows and changes the cluster's members; ``/v2/machines`` lists their client URLs.

Changes have the same checks as those through gRPC, and are answered once this member has applied them. They are made
even if the client disconnects.

Source: etcd ``server/etcdserver/api/v2http/{client,http}.go``, ``v2http/httptypes/{member,errors}.go``. Different from
it: URLs that cannot belong to a member, for example with a query, are refused with 400 (see
:func:`twistedkv.server.membership.reconfiguration.parse_peer_urls`).
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import orjson

from twistedkv.api.v2.access import V2AccessControl
from twistedkv.api.v2.interfaces import UNAUTHORIZED, V2Request, json_fields
from twistedkv.errors import InvalidMemberURLsError, MemberExistsError, MemberNotFoundError, PeerURLExistsError
from twistedkv.gocompat.jsonstruct import fields, texts
from twistedkv.gocompat.jsontext import go_string
from twistedkv.gocompat.urls import check_urls
from twistedkv.protocols.http import (
    ERROR_TEXT,
    TEXT,
    CompleteResponse,
    HeaderFields,
    RequestRefusedError,
    error_text,
    not_allowed,
    sized,
)
from twistedkv.raft.node import RaftNode
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.state.cluster.members import MemberInfo, Membership

MEMBERS_PATH: Final = "/v2/members"

_ID: Final = re.compile("[0-9a-fA-F]+")
_ID_END: Final = 1 << 64
_REFUSALS: Final = {  # The status and text for each refused change. Source: etcd api/membership/errors.go.
    PeerURLExistsError: (409, "membership: peerURL exists"),
    MemberExistsError: (409, "membership: ID exists"),
    InvalidMemberURLsError: (400, InvalidMemberURLsError.text),
}
_MEMBER_METHODS: Final = not_allowed("GET,POST,DELETE,PUT")
_MACHINE_METHODS: Final = not_allowed("GET,HEAD")


@dataclass(kw_only=True, eq=False)
class V2Members:
    """Serves ``/v2/members`` and the paths below it."""

    access: V2AccessControl
    reconfiguration: Reconfiguration
    cluster_id: int
    membership: Membership
    node: RaftNode

    def __post_init__(self) -> None:
        cluster = (b"X-Etcd-Cluster-Id", b"%x" % self.cluster_id)
        self._json = json_fields(self.cluster_id)
        self._done = CompleteResponse(204, HeaderFields([cluster]), b"")
        self._missing_id = error_text(405, "Method Not Allowed", HeaderFields([*ERROR_TEXT.pairs, cluster]))
        self._methods = {"GET": self._show, "POST": self._add, "DELETE": self._change, "PUT": self._change}

    async def answer(self, request: V2Request) -> CompleteResponse:
        """See :data:`~twistedkv.api.v2.interfaces.V2Endpoint`."""
        method = self._methods.get(request.method)
        if method is None:
            return _MEMBER_METHODS
        if request.method != "GET" and not await self.access.may_change_members(request):
            return UNAUTHORIZED
        try:
            return await method(request, request.path.removeprefix(MEMBERS_PATH).removeprefix("/"))
        except (PeerURLExistsError, MemberExistsError, InvalidMemberURLsError) as error:
            raise RequestRefusedError(*_REFUSALS[type(error)]) from error

    # In the following methods, ``below`` is the part of the path after MEMBERS_PATH.

    async def _show(self, request: V2Request, below: str) -> CompleteResponse:
        if not below:
            return self._respond(200, f'{{"members":[{",".join(map(_member_json, self.membership.listed()))}]}}')
        if below != "leader":
            raise RequestRefusedError(404, "Not found")
        leader = self.membership.members.get(self.node.leader)
        if leader is None:  # No leader is known, or it was just removed.
            raise RequestRefusedError(503, "During election")
        return self._respond(200, _member_json(leader))

    async def _add(self, request: V2Request, below: str) -> CompleteResponse:
        return self._respond(201, _member_json((await self.reconfiguration.add(_urls_in(request), False)).member))

    async def _change(self, request: V2Request, below: str) -> CompleteResponse:
        """Remove a member, or change its URLs."""
        if not below:
            return self._missing_id
        if not _ID.fullmatch(below) or (member_id := int(below, 16)) >= _ID_END:
            raise RequestRefusedError(404, f"No such member: {below}")
        try:
            if request.method == "DELETE":
                await self.reconfiguration.remove(member_id)
            else:
                await self.reconfiguration.update(member_id, _urls_in(request))
        except MemberNotFoundError as error:
            if member_id not in self.membership.removed:
                raise RequestRefusedError(404, f"No such member: {member_id:x}") from error
            if request.method == "PUT":
                raise  # As in etcd, the status is then 500.
            raise RequestRefusedError(410, f"Member permanently removed: {member_id:x}") from error
        return self._done

    def _respond(self, status: int, text: str) -> CompleteResponse:
        return sized(status, self._json, f"{text}\n".encode())


async def machines(membership: Membership, request: V2Request) -> CompleteResponse:
    """Serve ``/v2/machines``: the client URLs of all members, sorted. For HEAD, the connection omits the body."""
    if request.method not in ("GET", "HEAD"):
        return _MACHINE_METHODS
    urls = sorted(url for member in membership.members.values() for url in member.client_urls)
    return sized(200, TEXT, ", ".join(urls).encode("utf-8", "replace"))


def _member_json(member: MemberInfo) -> str:
    peer_urls, client_urls = (",".join(map(go_string, urls)) for urls in (member.peer_urls, member.client_urls))
    name = go_string(member.name)
    return f'{{"id":"{member.id:x}","name":{name},"peerURLs":[{peer_urls}],"clientURLs":[{client_urls}]}}'


def _urls_in(request: V2Request) -> Sequence[str]:
    """Return the peer URLs in the body of a request.

    Raises:
        RequestRefusedError: the content type, the JSON or a URL is invalid.
    """
    content_type = request.field("content-type")
    name, semicolon, _ = content_type.partition(";")
    if semicolon:
        content_type = name.lower().strip()
    if content_type != "application/json":
        raise RequestRefusedError(415, f"Bad Content-Type {content_type}, accept application/json")
    try:
        urls: Sequence[str] = ()
        for _, value in fields(orjson.loads(request.body), ("peerurls",)):
            urls = texts(value) or ()
        check_urls(urls)
    except ValueError as error:
        raise RequestRefusedError(400, str(error)) from error
    return urls
