"""``/v2/keys``: reads, writes and watches keys.

Reads are answered from this member's own tree; with ``quorum``, they are linearizable. A listing that is not tiny
first waits for its memory; see :mod:`twistedkv.server.core.readmemory`. Writes go through the Raft log.
A request with ``wait`` is a :class:`~twistedkv.api.v2.watch.KeyWatch`.

Requests are handled by plain function calls. Coroutines and general-purpose parsers would add 27 µs to each get.

Sources: etcd 3.5 ``server/etcdserver/api/v2http/client.go``, ``server/etcdserver/v2_server.go``; reference: the
responses of etcd 3.5.33. Different from it: ``quorum`` reads do not add an entry to the log. And if a write is
applied after its client has lost the permission, the response has no value that others may have written meanwhile.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.api.v2.access import AccessGrant, V2AccessControl
from twistedkv.api.v2.interfaces import V2Request, json_fields, refusal
from twistedkv.api.v2.json import KEYS_PREFIX, event_json, listing_json, without_value
from twistedkv.api.v2.parameters import NAMES, KeyRequest, expiration_ns, parse_key_request
from twistedkv.api.v2.watch import KeyWatch
from twistedkv.errors import KVError, MemoryFullError
from twistedkv.gocompat.forms import FormError, FormReader
from twistedkv.pb.encode import prefixed
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.protocols.http import (
    CompleteResponse,
    HeaderFields,
    RequestRefusedError,
    ResponseWriter,
    field_of,
    not_allowed,
    sized,
    sized_parts,
)
from twistedkv.protocols.http2.limits import SMALL_BYTES
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.status import for_client
from twistedkv.raft.node import RaftNode
from twistedkv.scheduling.fairness import Client
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.readmemory import ReadMemory, ReadReservation
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.state.apply import Alarms
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Action, V2Event
from twistedkv.state.v2.requests import ValueSet
from twistedkv.state.v2.tree import V2Store

METHODS: Final = ("HEAD", "GET", "PUT", "POST", "DELETE")
READS: Final = ("HEAD", "GET")

_PREFIX: Final = "/v2/keys"
_NO_METHOD: Final = not_allowed(",".join(METHODS))
_WRITES: Final = frozenset((V2Action.SET, V2Action.CREATE, V2Action.UPDATE, V2Action.COMPARE_AND_SWAP))
_FORM: Final = FormReader(NAMES)
_METHOD, _PATH, _VAL = b"\x12", b"\x1a", b"\x22"  # The tags of fields 2 to 4 of etcdserverpb.Request.

Respond = Callable[[CompleteResponse], None]
"""Sends the complete response to a request."""

_log = Logger()


@dataclass(kw_only=True, eq=False)
class KeysEndpoint:
    """Answers the requests to ``/v2/keys``."""

    access: V2AccessControl
    alarms: Alarms
    cluster_id: int
    memory: ReadMemory
    node: RaftNode
    proposer: Proposer
    reads: ReadIndexQueue
    slicer: Slicer
    store: V2Store
    wall_s: Callable[[], float]

    def __post_init__(self) -> None:
        self._json = json_fields(self.cluster_id)
        self._indexes = (-1, 0, 0)  # The numbers in _latest_fields, which most reads can reuse.
        self._latest_fields = self._json
        self._latest_change: V2Event | None = None
        self._latest_json = b""

    def serve(self, request: V2Request, respond: Respond, writer: ResponseWriter) -> Callable[[], None] | None:
        """Answer a request, at once or later. Returns what to call if the client disconnects, or None.

        Args:
            writer: for the events of a watch.
        """
        if request.method not in METHODS:
            respond(_NO_METHOD)
            return None
        try:
            key_request = parse(*request[:5])
            if self.access.open_to_all():
                return self.carry_out(
                    key_request, guest_grant(request.method, request.path), respond, request.peer, writer
                )
            return self._check(key_request, request, respond, writer)
        except Exception as error:
            self.fail(respond, error)
            return None

    def carry_out(
        self, key_request: KeyRequest, grant: AccessGrant, respond: Respond, peer: CallPeer, writer: ResponseWriter
    ) -> Callable[[], None] | None:
        """Answer a request that is allowed; see :meth:`serve`."""
        if key_request.method not in READS:
            if key_request.method != "DELETE":
                self.store.check_new_key(key_request.path, unique=key_request.method == "POST")
            write = _Write(self, respond, key_request.no_value, grant, self.store.index, peer)
            path = None if key_request.method == "POST" else key_request.path
            if key_request.method == "DELETE" or self._has_room(path, key_request.value, write):
                self.proposer.propose_v2(self._proposal(key_request), write)
            return write.cancel
        if key_request.quorum and key_request.method == "GET":
            read = partial(self._read_later, key_request, grant, respond, peer, writer)
            self.reads.when_readable(read, partial(self.fail, respond))
        elif key_request.wait:
            return self._watch(key_request, grant, respond, writer)
        else:
            return self._read(key_request, grant, respond, peer, writer)
        return None

    def set_value(
        self, change: ValueSet, fields: bytes, grant: AccessGrant, respond: Respond, peer: CallPeer
    ) -> Callable[[], None]:
        """Set the value of a key; see :meth:`serve`. ``fields`` is the change as an encoded ``Request`` without id."""
        write = _Write(self, respond, False, grant, self.store.index, peer)
        if not self.alarms.for_memory or self._has_room(change.path, change.value, write):
            self.proposer.propose_v2(fields, write, decoded=change)
        return write.cancel

    def _has_room(self, path: str | None, value: str, write: _Write) -> bool:
        """Fail a write that would add to the tree while a member's memory is full. A TTL can still be renewed.

        The alarm does not stop v2 entries when they are applied, because it does not in etcd.

        Args:
            path: None for a key whose name is generated.
        """
        if self.alarms.for_memory:
            node = None if path is None else self.store.node(path)
            if node is None or len(value) > len(node.value or ""):
                write.fail(MemoryFullError())
                return False
        return True

    def written(self, respond: Respond, event: V2Event, *, no_value: bool, is_revoked: bool) -> None:
        """Send the response to a write.

        Args:
            no_value: send only its action.
            is_revoked: the client has lost its permission, so send only what it has written itself.
        """
        try:
            if no_value and event.action in _WRITES:
                body = without_value(event.action)
            elif is_revoked:
                body = event_json(_without_earlier_value(event), self._now_ns())
            else:
                body = self.encode_change(event)
            response = sized(201 if event.is_created else 200, self._fields(event.etcd_index), body)
        except Exception as error:
            self.fail(respond, error)
        else:
            respond(response)

    def fail(self, respond: Respond, error: BaseException) -> None:
        """Send the response to a request that failed."""
        if isinstance(error, FormError):
            error = V2Error(V2Code.INVALID_FORM, str(error))
        elif isinstance(error, RequestRefusedError):
            error = V2Error(V2Code.UNAUTHORIZED, error.text)
        elif not isinstance(error, V2Error):
            if not isinstance(error, KVError):
                _log.failure("request for keys failed", Failure(error))
            error = V2Error(V2Code.RAFT_INTERNAL, str(for_client(error)))
        respond(refusal(self._json, error))

    def _check(
        self, key_request: KeyRequest, request: V2Request, respond: Respond, writer: ResponseWriter
    ) -> Callable[[], None] | None:
        """Carry out a request if the client has the permission."""
        cancel: Callable[[], None] | None = None

        def proceed(grant: AccessGrant | None) -> None:
            nonlocal cancel
            if grant is None:
                raise _unauthorized()
            cancel = self.carry_out(key_request, grant, respond, request.peer, writer)

        def failed(failure: Failure) -> None:
            if failure.value is not None and not failure.check(CancelledError):
                self.fail(respond, failure.value)

        def disconnected() -> None:
            (cancel or checking.cancel)()

        key = request.path[len(_PREFIX) :]
        checking = Deferred.fromCoroutine(self.access.may_use_key(request, key, key_request.recursive))
        checking.addCallback(proceed).addErrback(failed)
        return cancel if checking.called else disconnected

    def _read(
        self,
        key_request: KeyRequest,
        grant: AccessGrant,
        respond: Respond,
        peer: CallPeer,
        writer: ResponseWriter,
        has_room: bool = False,
    ) -> Callable[[], None] | None:
        store = self.store
        node = None if has_room else store.node(key_request.path)  # Unlike find(), this does not count as a read.
        if node is not None and (size_bytes := len(node.value or "")) > SMALL_BYTES:
            read = partial(self._read_later, key_request, grant, respond, peer, writer, has_room=True)
            writer.when_room(size_bytes, read)
            return None
        try:
            node = store.find(key_request.path, key_request.recursive)
            if not node.children:
                body = event_json(V2Event(V2Action.GET, node.view(), None, store.index), self._now_ns())
            elif few := node.list_if_tiny(key_request.sort, key_request.hidden, self.slicer.size):
                body = b"".join(listing_json([few], self._now_ns()))
            else:
                return self._list(
                    node.path, key_request, grant, respond, _ListingCall(peer, _encoded(key_request.path), writer)
                )
            response = sized(200, self._fields(store.index), body)
        except Exception as error:
            self.fail(respond, error)
        else:
            respond(response)
        return None

    def _read_later(
        self,
        key_request: KeyRequest,
        grant: AccessGrant,
        respond: Respond,
        peer: CallPeer,
        writer: ResponseWriter,
        has_room: bool = False,
    ) -> None:
        if self.access.is_still_valid(grant):
            # A listing runs to its end, even if the client leaves.
            self._read(key_request, grant, respond, peer, writer, has_room)
        else:
            self.fail(respond, _unauthorized())

    def _list(
        self, path: str, key_request: KeyRequest, grant: AccessGrant, respond: Respond, call: _ListingCall
    ) -> Callable[[], None] | None:
        """Answer with a directory when there is memory for it."""

        def estimate() -> int:
            directory = self.store.node(path)
            return 0 if directory is None else directory.listing_bytes(key_request.recursive, self.slicer.size)

        def failed(failure: Failure) -> None:
            if failure.value is not None and not failure.check(CancelledError):
                self.fail(respond, failure.value)

        send = partial(self._send_listing, path, key_request, grant, respond)
        sending = self.slicer.run(self.memory.run(call, estimate, send), call.peer.client).addErrback(failed)
        return None if sending.called else sending.cancel

    def _send_listing(
        self, path: str, key_request: KeyRequest, grant: AccessGrant, respond: Respond, reservation: ReadReservation
    ) -> Steps[None]:
        """Send a directory as it is at the first step, although writes go on while it is encoded."""
        if not self.access.is_still_valid(grant):
            raise _unauthorized()
        store, fields = self.store, self._fields(self.store.index)
        # Unlike find(), node() does not count a second success in the statistics.
        listing = store.open_listing(store.node(path) or store.find(path, key_request.recursive))
        slices = listing.slices(key_request.recursive, key_request.sort, key_request.hidden, self.slicer.size)
        parts, size_bytes = list[bytes](), 0
        try:
            for part in listing_json(slices, self._now_ns()):
                parts.append(part)
                size_bytes += len(part)
                yield from reservation.grow(size_bytes)
                yield
        finally:
            listing.close()
        respond(sized_parts(200, fields, parts))

    def _watch(
        self, key_request: KeyRequest, grant: AccessGrant, respond: Respond, writer: ResponseWriter
    ) -> Callable[[], None] | None:
        index = self.store.index
        watch = KeyWatch(
            self.encode_change, self.store.hub, self.access, grant, writer, self._fields(index), key_request.stream
        )
        try:
            watcher = self.store.hub.watch(
                key_request.path, key_request.recursive, key_request.stream, key_request.since, index, watch
            )
        except Exception as error:
            self.fail(respond, error)
            return None
        return watch.start(watcher)

    def encode_change(self, event: V2Event) -> bytes:
        """Encode a change, for the response to the write and for watchers.

        All clients get the same TTL. Only the latest change stays encoded, because the history's limit has no room for
        a second copy of each event.
        """
        if event is not self._latest_change:
            if event.shown_ns is None:
                event.shown_ns = self._now_ns()
            self._latest_change, self._latest_json = event, event_json(event, event.shown_ns)
        return self._latest_json

    def _fields(self, index: int) -> HeaderFields:
        """The header fields of a successful response; ``index`` is the v2 store's."""
        indexes = (index, self.node.commit, self.node.term)
        if indexes != self._indexes:
            text = b"%bX-Etcd-Index: %d\r\nX-Raft-Index: %d\r\nX-Raft-Term: %d\r\n"
            self._indexes, self._latest_fields = indexes, HeaderFields.of(text % (self._json.block, *indexes))
        return self._latest_fields

    def _proposal(self, key_request: KeyRequest) -> bytes:
        """Encode a write as an ``etcdserverpb.Request`` without an id; fields with default values are omitted."""
        usual = start_of_request(key_request.method, key_request.path) + value_field(_encoded(key_request.value))
        others = Request(
            Dir=key_request.is_dir or None,
            PrevValue=_encoded(key_request.previous_value) or None,
            PrevIndex=key_request.previous_index or None,
            PrevExist=key_request.previous_exists,
            Expiration=None if key_request.ttl_s is None else expiration_ns(key_request.ttl_s, self._now_ns()),
            Refresh=key_request.refresh,
            Recursive=key_request.recursive or None,
        )
        return usual + others.SerializeToString()

    def _now_ns(self) -> int:
        return int(self.wall_s() * 1e9)


def is_key(path: str) -> bool:
    """Whether a request with this path is for :class:`KeysEndpoint`."""
    return path.startswith("/v2/keys/") or path == _PREFIX


def parse(method: str, path: str, query: str, fields: tuple[tuple[str, str], ...], body: bytes) -> KeyRequest:
    """Parse a request for a key; see :class:`V2Request`. The body only matters if the method is PUT or POST.

    Raises:
        FormError, V2Error: it is invalid.
    """
    form = _FORM.read(method, field_of(fields, "content-type"), body, query.encode("latin-1"))
    return parse_key_request(method, stored_path(path), form)


def guest_grant(method: str, path: str) -> AccessGrant:
    """The grant for a request while auth is off. Its client counts as a guest if auth is turned on."""
    return AccessGrant(path[len(_PREFIX) :], write=method not in READS)


def stored_path(path: str) -> str:
    """The path in the v2 store of the key that a request with this path is for."""
    return KEYS_PREFIX + path[len(_PREFIX) :].rstrip("/")


def start_of_request(method: str, path: str) -> bytes:
    """The beginning of an encoded ``etcdserverpb.Request`` without id. A :func:`value_field` follows."""
    return prefixed(_METHOD, method.encode("ascii")) + prefixed(_PATH, _encoded(path))


def value_field(value: bytes) -> bytes:
    """The field after :func:`start_of_request`: the value of a key, in UTF-8."""
    return prefixed(_VAL, value)


def _without_earlier_value(event: V2Event) -> V2Event:
    node = event.node._replace(value=None) if event.refresh else event.node  # A refresh keeps the earlier value.
    return replace(event, node=node, previous=None)


def _unauthorized() -> V2Error:
    return V2Error(V2Code.UNAUTHORIZED, "Insufficient credentials")


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


@dataclass(eq=False, slots=True)
class _ListingCall:
    """A request for a listing, as a :class:`~twistedkv.server.core.readmemory.ReadCall`."""

    peer: CallPeer
    message: bytes
    writer: ResponseWriter
    waits_for_client: bool = True

    @property
    def unsent_bytes(self) -> int:
        return self.writer.unsent_bytes

    def abandon(self) -> None:
        self.writer.abort()


@dataclass(eq=False, slots=True)
class _Write:
    """The client that waits for a write to be applied."""

    keys: KeysEndpoint
    respond: Respond
    no_value: bool
    grant: AccessGrant
    checked_index: int  # The index of the store when the grant was given.
    peer: CallPeer
    is_cancelled: bool = False

    @property
    def client(self) -> Client:
        """See :mod:`twistedkv.server.core.writequeues`."""
        return self.peer.client

    def cancel(self) -> None:
        """Record that the client has disconnected."""
        self.is_cancelled = True

    def reply(self, event: V2Event) -> None:
        """See :class:`~twistedkv.server.waiters.Waiter`."""
        is_revoked = self._is_revoked_at(event.index - 1)
        self.keys.written(self.respond, event, no_value=self.no_value, is_revoked=is_revoked)

    def fail(self, error: BaseException) -> None:
        """See :class:`~twistedkv.server.waiters.Waiter`."""
        if isinstance(error, V2Error) and self._is_revoked_at(self.keys.store.index):
            error = _unauthorized()  # Nothing was changed, and the error of a failed comparison would reveal the value.
        self.peer.report_error(error)
        self.keys.fail(self.respond, error)

    def _is_revoked_at(self, index: int) -> bool:
        """Whether the client has lost its permission, given the store's index just before the write was applied."""
        return index != self.checked_index and not self.keys.access.is_still_valid(self.grant)
