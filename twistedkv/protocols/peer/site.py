"""Answers the requests that other members send to the peer port.

Status codes and texts are etcd's (``server/etcdserver/api/rafthttp/http.go``,
``server/etcdserver/api/etcdhttp/peer.go``), because its members compare some of them.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.protocols.http import (
    JSON,
    NO_FIELDS,
    PAGE_NOT_FOUND,
    CompleteResponse,
    DateField,
    FixedHandler,
    HeaderFields,
    RequestHead,
    ResponseWriter,
    Route,
    error_text,
    not_allowed,
)
from twistedkv.protocols.httpserver import HTTP1Connection
from twistedkv.protocols.peer.context import PeerContext
from twistedkv.protocols.peer.identity import (
    CLUSTER_ID_MISMATCH,
    CRC_FIELD,
    EXTENSIONS_FIELD,
    HASHES_FIELD,
    HISTORIES_FIELD,
    HOW_TO_JOIN,
    INCOMPATIBLE,
    LEASES_INTERNAL_PATH,
    LEASES_PATH,
    LEVEL_FIELD,
    MEMBERS_PATH,
    PIPELINE_PATH,
    PROBING_PATH,
    SNAPSHOT_PATH,
    STREAM_PATH,
    VERSION_PATH,
    incompatible,
    parse_crc,
    parse_id,
    sender_urls,
    sender_version,
)
from twistedkv.protocols.peer.inbound import process_message, receive_snapshot
from twistedkv.protocols.peer.link import PeerLink
from twistedkv.protocols.peer.msgappv2 import StreamKind
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.uploads import BodyReader
from twistedkv.state.cluster.levels import OWN_LEVEL

MAX_BODY_BYTES: Final = 64 * 1024 * 1024  # The limit for all requests except snapshots.
# At most this many snapshots are received at once. There is more than one only after a change of leader.
MAX_SNAPSHOTS: Final = 4
# This many refusals are remembered, so that each sender from another cluster is logged only once.
MAX_REFUSALS: Final = 64

# Only compatible members may use these paths.
_RAFT_PATHS: Final = frozenset({PIPELINE_PATH, SNAPSHOT_PATH, STREAM_PATH})
# Responses for these paths name the cluster. etcd does not name it for the last three.
_NAMES_CLUSTER: Final = _RAFT_PATHS | {
    MEMBERS_PATH,
    VERSION_PATH,
    LEASES_PATH,
    LEASES_INTERNAL_PATH,
}
_METHODS: Final = {  # For these paths, all other methods are refused.
    PIPELINE_PATH: "POST",
    SNAPSHOT_PATH: "POST",
    STREAM_PATH: "GET",
    MEMBERS_PATH: "GET",
    VERSION_PATH: "GET",
}

MemberAPI = Callable[[str, str, bytes], Deferred[CompleteResponse]]
"""Answers requests to other paths. Arguments: method, path without query, body."""

_log = Logger()


@dataclass(eq=False)
class PeerPortSite:
    """The :class:`~twistedkv.protocols.http.Site` of the peer port.

    Args:
        links: the connections with each peer, by member id.
        add_remote: called with the id and the URLs of each sender; see :meth:`Peers.add_remote`.
    """

    context: PeerContext
    links: Mapping[int, PeerLink]
    add_remote: Callable[[int, Sequence[str]], None]

    def __post_init__(self) -> None:
        self.date = DateField(self.context.wall_s).value
        self._member_api: MemberAPI | None = None
        self._snapshots = 0  # The number of snapshots that are being received.
        self._refusals: set[tuple[str, ...]] = set()  # The refusals that were already logged.
        self._handlers: dict[str, _Handler] = {
            PIPELINE_PATH: partial(self._if_admitted, self._take_message),
            SNAPSHOT_PATH: partial(self._if_admitted, self._take_snapshot),
            STREAM_PATH: partial(self._if_admitted, self._open_stream),
            PROBING_PATH: self._answer_probe,
            MEMBERS_PATH: self._list_members,
            VERSION_PATH: self._tell_version,
        }

    def serve(self, member_api: MemberAPI) -> None:
        """Let ``member_api`` answer the requests to all other paths."""
        self._member_api = member_api

    def find(self, head: RequestHead, secure: bool) -> Route:
        """The route for a request. Requests from other clusters are refused before their body has arrived."""
        path = head.target.partition("?")[0]
        route_path = STREAM_PATH if path.startswith(STREAM_PATH) else path
        allowed = _METHODS.get(route_path, head.method)
        if head.method != allowed:
            return Route(FixedHandler(not_allowed(allowed)), NO_FIELDS, 0, None, at_head=True)
        identity, fields = self.context.identity, dict(head.fields)
        is_stranger = identity.is_stranger(fields)
        own = []
        if is_stranger or route_path in _NAMES_CLUSTER:
            own.append((b"X-Etcd-Cluster-Id", b"%x" % identity.cluster_id))
        if route_path == STREAM_PATH:
            own += [
                (b"X-Server-Version", identity.version.encode("latin-1")),
                (LEVEL_FIELD.encode(), b"%d" % OWN_LEVEL),
                (HASHES_FIELD.encode(), b"%d" % identity.ignores_hashes),
                (EXTENSIONS_FIELD.encode(), identity.extensions.encode()),
            ]
        if route_path in _RAFT_PATHS:
            refusal = identity.refusal(fields)
        else:
            refusal = CLUSTER_ID_MISMATCH if is_stranger and route_path != PROBING_PATH else None
        handler = self._handlers.get(route_path, self._ask_member) if refusal is None else self._refuse
        request = _Requests(handler, head.method, path, fields, refusal or "")
        at_head = refusal is not None or route_path == SNAPSHOT_PATH
        if head.length > MAX_BODY_BYTES and not at_head:  # Do not receive the body.
            return Route(FixedHandler(_too_long(head.length)), HeaderFields(own), 0, None, at_head=True)
        return Route(request, HeaderFields(own), MAX_BODY_BYTES, _too_long, at_head)

    def is_new_refusal(self, *refusal: str) -> bool:
        """Whether this sender was not refused for the same reason recently. Members retry several times a second."""
        if refusal in self._refusals:
            return False
        if len(self._refusals) >= MAX_REFUSALS:
            self._refusals.clear()
        self._refusals.add(refusal)
        return True

    def _refuse(self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        fields, refusal = request.fields, request.refusal
        sender, cluster = fields.get("x-server-from", "?"), fields.get("x-etcd-cluster-id", "?")
        if self.is_new_refusal(sender, cluster, refusal):
            advice, reason = "", refusal
            if refusal == CLUSTER_ID_MISMATCH and not self.links:
                advice = f"; this member is the only one of its cluster; to make it join the other one, {HOW_TO_JOIN}"
            elif refusal == INCOMPATIBLE:
                reason = incompatible(fields)
            _log.warn(
                "refused {peer}, member {sender} of cluster {cluster}: {refusal}{advice}",
                peer=peer.host,
                sender=sender,
                cluster=cluster,
                refusal=reason,
                advice=advice,
            )
        writer.respond(error_text(412, refusal))

    # --- Raft --------------------------------------------------------------------------------------------------------

    def _if_admitted(
        self, handler: _Handler, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter
    ) -> Callable[[], None] | None:
        """Refuse a sender with another history. :meth:`find` cannot do that, because its routes are cached."""
        sender = parse_id(request.fields.get("x-server-from", "")) or 0
        refusal = self.context.receiver.admit(sender, request.fields.get(HISTORIES_FIELD.lower(), ""))
        return (self._refuse if refusal else handler)(request._replace(refusal=refusal or ""), body, peer, writer)

    def _note_sender(self, fields: Mapping[str, str]) -> None:
        """Make it possible to respond to a member that is not a peer yet."""
        sender = parse_id(fields.get("x-server-from", ""))
        if sender is not None and not self.context.receiver.is_removed(sender):
            self.add_remote(sender, sender_urls(fields))

    def _take_message(self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        self._note_sender(request.fields)
        writer.respond(process_message(self.context, body, peer))

    def _take_snapshot(
        self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter
    ) -> Callable[[], None] | None:
        assert isinstance(writer, HTTP1Connection)
        if self._snapshots >= MAX_SNAPSHOTS:  # Each snapshot needs a file as large as the state.
            writer.respond(error_text(503, "too many snapshots are being received"))
            return None
        self._note_sender(request.fields)
        reader = BodyReader(writer.transport)
        writer.receive_body(reader)
        crc32c = parse_crc(request.fields.get(CRC_FIELD.lower()))
        response = Deferred.fromCoroutine(self._receive_snapshot(reader, peer, crc32c))
        _respond_later(writer, response)
        return response.cancel

    async def _receive_snapshot(self, reader: BodyReader, peer: CallPeer, crc32c: int | None) -> CompleteResponse:
        self._snapshots += 1
        try:
            return await receive_snapshot(self.context, reader, peer, crc32c)
        finally:
            self._snapshots -= 1

    def _open_stream(self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        assert isinstance(writer, HTTP1Connection)
        context, fields = self.context, request.fields
        directory, _, text = request.path.rpartition("/")
        name = directory.removeprefix(STREAM_PATH)
        member = parse_id(text)
        if name not in (kind.value for kind in StreamKind):
            writer.respond(error_text(404, "invalid path"))
        elif member is None:
            writer.respond(error_text(404, "invalid from"))
        elif context.receiver.is_removed(member):
            _log.warn("refused a stream to {member:x}: it was removed from the cluster", member=member)
            writer.respond(error_text(410, "removed member"))
        elif member not in self.links:
            self.add_remote(member, sender_urls(fields))
            writer.respond(error_text(404, "error sender not found"))
        elif fields.get("x-raft-to") != f"{context.identity.member_id:x}":
            # The scripts of container images look for the first words, which are etcd's (rafthttp/http.go).
            _log.warn(
                "ignored streaming request; ID mismatch: refused a stream to {member:x}, which wants {to}",
                member=member,
                to=fields.get("x-raft-to"),
            )
            writer.respond(error_text(412, "to field mismatch"))
        else:
            writer.begin(NO_FIELDS)
            self.links[member].attach(sender_version(fields), StreamKind(name), writer.detach())

    # --- other requests ----------------------------------------------------------------------------------------------

    def _answer_probe(self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        now = datetime.fromtimestamp(self.context.wall_s(), UTC).isoformat().replace("+00:00", "Z")
        writer.respond(CompleteResponse(200, JSON, b'{"OK":true,"Now":"%b"}\n' % now.encode("ascii")))

    def _list_members(self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        writer.respond(CompleteResponse(200, JSON, self.context.receiver.members_json()))

    def _tell_version(self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        writer.respond(CompleteResponse(200, JSON, self.context.receiver.version_json()))

    def _ask_member(self, request: _Requests, body: bytes, peer: CallPeer, writer: ResponseWriter) -> None:
        if self._member_api is None:
            writer.respond(PAGE_NOT_FOUND)
        else:
            _respond_later(writer, self._member_api(request.method, request.path, body))


_Handler = Callable[["_Requests", bytes, CallPeer, ResponseWriter], Callable[[], None] | None]


class _Requests(NamedTuple):
    """Handles the requests to the peer port that have the same head."""

    handler: _Handler
    method: str
    path: str  # The path without the query.
    fields: Mapping[str, str]  # The names are in lower case.
    refusal: str  # Why the requests are refused, or empty if they are not.

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """See :class:`~twistedkv.protocols.http.RequestHandler`."""
        return self.handler(self, body, peer, writer)


def _respond_later(writer: ResponseWriter, response: Deferred[CompleteResponse]) -> None:
    def failed(failure: Failure) -> None:
        if not failure.check(CancelledError):  # A cancellation only means that the connection was lost.
            _log.failure("cannot respond to a peer", failure)
            writer.respond(error_text(500, "Internal Server Error"))

    response.addCallback(writer.respond).addErrback(failed)


def _too_long(size: int) -> CompleteResponse:
    return error_text(413, "http: request body too large")
