"""Lets the Lock and Election services call the KV and Lease services.

Locks and elections are built from keys and leases. As in etcd, each step calls the same method that a client would
call, with the client's identity, so that the same checks apply. Source: etcd ``server/proxy/grpcproxy/adapter``,
``client/v3/concurrency/{session,key}.go``.
"""

from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import (
    Code,
    CompactedError,
    KVError,
    QuotaExceededError,
    RateLimitedError,
    RPCError,
    TooManyRequestsError,
)
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.methods import CAMPAIGN, LEASE_GRANT, LOCK, OBSERVE, RANGE, Method
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, RangeRequest
from twistedkv.protocols.limitlog import caused_by
from twistedkv.protocols.rpc import Call, CallCost, Handler, ServerMethod
from twistedkv.server.replies import ResponseHeaders, replying
from twistedkv.server.watch.hub import InternalWatch, WatchHub
from twistedkv.storage.mvcc.store import KeyChange

SESSION_TTL_S = 60  # Source: etcd concurrency/session.go, defaultSessionTTL.

_WAITING_PATHS = frozenset(method.path for method in (LOCK, CAMPAIGN, OBSERVE))  # These calls count as watches.
_WAITER_BYTES = 12_000
_COPIES = 12  # A waiting call holds this many copies of its request, in its inner requests and their responses.

type Steps = Callable[[InnerCalls, Any], Coroutine[Any, Any, bytes]]
"""Carries out a client's request, and returns the encoded response."""

_log = Logger()


class _UnaryCall(Call):
    """An internal unary call, with the headers and the peer of the client's call."""

    cost = CallCost.NOTHING

    def __init__(self, method: ServerMethod, outer: Call, message: bytes) -> None:
        super().__init__(method, outer.head, outer.peer, message)
        self.response: Deferred[bytes] = Deferred()

    @property
    def is_cancelled(self) -> bool:
        return self.response.called

    def reply(self, message: bytes) -> None:
        if not self.done:
            self.done = True
            self.response.callback(message)

    def fail(self, error: BaseException) -> None:
        if not self.done:
            self.done = True
            self.response.errback(error)


class KeyServices:
    """The KV and Lease services of this member, and its watch hub.

    Args:
        methods: must include those of KV and Lease.
        hub: reports changes of keys.
        on_denied: is told of each call from a client that fails for lack of permission.
    """

    def __init__(
        self,
        methods: Iterable[ServerMethod],
        hub: WatchHub,
        headers: ResponseHeaders,
        on_denied: Callable[[Call, bytes, bytes], None] | None = None,
    ) -> None:
        self.on_denied = on_denied
        self.hub = hub
        self.headers = headers
        self._methods = {method.path: method for method in methods}

    def call(self, outer: Call, method: Method[Any, Any], request: Message) -> Deferred[bytes]:
        """Call a method; fires with its encoded response. Cancelling does not undo the call."""
        inner = _UnaryCall(self._methods[method.path], outer, request.SerializeToString())
        try:
            inner.method.handler(inner)
        except KVError as error:
            inner.fail(error)
        return inner.response


@dataclass(eq=False)
class InnerCalls:
    """The calls to KV and Lease that are made on behalf of one call from a client, ``outer``."""

    services: KeyServices
    outer: Call

    async def ask[Q: Message, R: Message](self, method: Method[Q, R], request: Q) -> R:
        """Call a method of KV or Lease, and return its response."""
        return method.decode(await self.services.call(self.outer, method, request))

    async def lease(self, lease_id: int) -> int:
        """The lease for the client's key: ``lease_id`` without checking it, or a new lease if it is 0."""
        if lease_id:
            return lease_id
        return (await self.ask(LEASE_GRANT, LeaseGrantRequest(TTL=SESSION_TTL_S))).ID

    def abandon(self, step: Coroutine[Any, Any, Any]) -> None:
        """Run a cleanup step after the client's call has failed or was cancelled. Errors are only logged."""
        Deferred.fromCoroutine(step).addErrback(self._not_abandoned)

    def _not_abandoned(self, failure: Failure) -> None:
        _log.warn(
            "cannot delete the key of a cancelled {path}, it remains until its lease expires: {error}",
            path=self.outer.method.path,
            error=failure.value,
        )

    async def until_first(self, prefix: bytes, create_revision: int) -> None:
        """Wait until no key with ``prefix`` was created before ``create_revision``.

        Each client waits only for the key directly before its own, so that a deletion wakes only one of them.
        """
        before = RangeRequest(
            key=prefix,
            range_end=prefix_end(prefix),
            max_create_revision=create_revision - 1,
            sort_target=RangeRequest.CREATE,
            sort_order=RangeRequest.DESCEND,
            limit=1,
        )
        while (found := await self.ask(RANGE, before)).kvs:
            key, revision = found.kvs[0].key, found.header.revision
            while True:
                revision, changes = await self.next_changes(key, b"", revision + 1)
                if not changes or any(change.deleted for change in changes):
                    break

    def next_changes(self, key: bytes, range_end: bytes, start_revision: int) -> Deferred[tuple[int, list[KeyChange]]]:
        """Wait for the first change of the range at or after ``start_revision``. Fires with its revision and changes.

        If the list of changes is empty, that revision was compacted: read the current state again.
        """
        watch: InternalWatch | None = None

        def stop(_: object) -> None:
            if watch is not None:
                watch.cancel()

        def tell(revision: int, changes: list[KeyChange]) -> None:
            stop(None)
            told.callback((revision, changes))

        told: Deferred[tuple[int, list[KeyChange]]] = Deferred(stop)
        try:
            watch = self.services.hub.observe(key, range_end, start_revision, tell, self.outer.client)
        except CompactedError:
            told.callback((start_revision, []))
        return told


def methods_with_inner_calls(services: KeyServices, steps: Mapping[Method[Any, Any], Steps]) -> list[ServerMethod]:
    """The methods of a service, for the method table. Each one runs its ``steps`` and replies with their result.

    As in etcd, errors of internal calls reach the client with their text, but with code UNKNOWN. Only refusals
    because of quotas, which etcd does not have, keep their code.
    """

    def handler(take: Steps) -> Handler:
        async def work(call: Call) -> bytes:
            request = call.method.request.FromString(call.message)
            size_bytes = _WAITER_BYTES + _COPIES * len(call.message) if call.method.path in _WAITING_PATHS else 0
            if size_bytes and not services.hub.has_room(size_bytes):
                raise caused_by("watches", TooManyRequestsError())
            services.hub.watch_bytes += size_bytes
            try:
                return await take(InnerCalls(services, call), request)
            except QuotaExceededError, RateLimitedError:
                raise
            except KVError as error:
                if error.code is Code.PERMISSION_DENIED and services.on_denied is not None:
                    services.on_denied(call, b"", b"")
                raise RPCError(Code.UNKNOWN, str(error)) from error
            finally:
                services.hub.watch_bytes -= size_bytes

        return replying(work)

    return [ServerMethod(method, handler(take)) for method, take in steps.items()]


def first_created(prefix: bytes) -> RangeRequest:
    """A request for the oldest key with ``prefix``, whose owner holds the lock or leads."""
    return RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        sort_target=RangeRequest.CREATE,
        sort_order=RangeRequest.ASCEND,
        limit=1,
    )
