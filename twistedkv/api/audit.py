"""The audit log: changes, refused calls and logins. One JSON object on each line.

It never contains values, passwords or tokens.
"""

from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final
from weakref import WeakSet

import orjson
from google.protobuf.message import DecodeError, Message

from twistedkv.api.v2.interfaces import V2Request
from twistedkv.config.redaction import without_tokens
from twistedkv.errors import Code
from twistedkv.pb import methods as api
from twistedkv.pb.quotas_pb2 import SetQuotaRequest
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, TxnRequest
from twistedkv.pb.v3election_pb2 import ProclaimRequest, ResignRequest
from twistedkv.protocols.http import CompleteResponse
from twistedkv.protocols.rpc import Call, CallObserver, CallPeer
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.quotas import LIMITS

# Methods that change nothing. Their calls are only recorded if the caller has no permission.
_READING: Final = frozenset(
    method.path
    for method in (
        *(api.RANGE, api.RANGE_STREAM, api.WATCH, api.LEASE_KEEP_ALIVE, api.LEASE_TIME_TO_LIVE, api.LEASE_LEASES),
        *(api.MEMBER_LIST, api.STATUS, api.HASH, api.HASH_KV, api.LEADER, api.OBSERVE),
        *(api.AUTH_STATUS, api.USER_GET, api.USER_LIST, api.ROLE_GET, api.ROLE_LIST, api.LIST_CERTIFICATES),
        *(api.TIMES, api.AUTHORS, api.CHANGES, api.INSPECT, api.LIST_QUOTAS),
    )
)
# Methods that are answered when their log entry has been applied, and before the next one is.
_WRITING: Final = frozenset(
    method.path
    for method in (api.PUT, api.DELETE_RANGE, api.TXN, api.LEASE_REVOKE, api.UNLOCK, api.PROCLAIM, api.RESIGN)
)
_V2_READING: Final = ("GET", "HEAD", "OPTIONS")
_V2_REFUSALS: Final = (401, 403)
_REFUSALS: Final = (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED)
# These fields say what a request without keys is about.
_SUBJECTS: Final = ("name", "user", "role", "ID", "TTL", "peerURLs", "revision", "action", "targetID")


class AuditRecorder:
    """Records finished calls, and passes all events on to the observer that counts them.

    Args:
        applier: supplies the current revision.
        write: receives each line, without the newline. It returns False if it drops the line, which the next line then
            reports.
        wall_s: returns the wall-clock time.
    """

    def __init__(
        self, observer: CallObserver, applier: Applier, write: Callable[[bytes], bool], wall_s: Callable[[], float]
    ) -> None:
        self.started = observer.started
        self.message_received, self.message_sent = observer.message_received, observer.message_sent
        self.received, self.sent = observer.received, observer.sent
        self._count = observer.handled
        self._applier = applier
        self._write = write
        self._wall_s = wall_s
        self._dropped = 0  # The number of lines dropped since the last one that was accepted.
        # The denied calls of Lock and Election. As in etcd, they end with the code UNKNOWN.
        self._denied: WeakSet[Call] = WeakSet()

    def handled(self, call: Call, code: int) -> None:
        """Record that the call has ended with this gRPC code."""
        self._count(call, code)
        if code == Code.UNKNOWN and call in self._denied:
            code = Code.PERMISSION_DENIED
        if not self._matters(call, code):
            return
        # A call that has changed nothing, such as a transaction whose comparison failed, has another call's revision.
        is_applied = code == Code.OK and call.method.path in _WRITING and not call.readonly_txn
        changed = {"changed": True} if is_applied and self._revision > self._applier.revision_before else {}
        subject = changed | _subject(call)
        self._record(call.caller.user, call.peer, _name(call), Code(code).name, self._revision, subject)

    def denied(self, call: Call, key: bytes, range_end: bytes) -> None:
        """Record a denied permission that the call's status code will not show. A watch stream even stays open."""
        if call.method.path != api.WATCH.path:
            self._denied.add(call)
            return
        keys = [_text(bound) for bound in (key, range_end) if bound]
        self._record(
            call.caller.user, call.peer, _name(call), Code.PERMISSION_DENIED.name, self._revision, {"keys": keys}
        )

    def answered_v2(self, request: V2Request, user: str, response: CompleteResponse) -> None:
        """Record that a request to the v2 API was answered."""
        if request.method in _V2_READING and response.status not in _V2_REFUSALS:
            return
        index = dict(response.fields.pairs).get(b"X-Etcd-Index", b"0")
        keys = [_text(request.path.encode("utf-8", "surrogateescape"))]
        self._record(user, request.peer, f"v2/{request.method}", str(response.status), int(index), {"keys": keys})

    @property
    def _revision(self) -> int:
        return self._applier.store.revision

    def _record(
        self, user: str, peer: CallPeer, method: str, result: str, revision: int, subject: Mapping[str, Any]
    ) -> None:
        line = {
            "time": datetime.fromtimestamp(self._wall_s(), UTC).isoformat(timespec="milliseconds"),
            "user": user,
            "certificate": peer.workload or peer.common_name or "",
            "address": f"{peer.host}:{peer.port}",
            "method": method,
            "result": result,
            "revision": revision,
            **subject,
        }
        if self._dropped:
            line["dropped_before"] = self._dropped
        # orjson's result has a buffer of at least 1 KiB, however short it is. A copy needs less memory.
        is_accepted = self._write(bytes(memoryview(orjson.dumps(line, default=_text))))
        self._dropped = 0 if is_accepted else self._dropped + 1

    def _matters(self, call: Call, code: int) -> bool:
        if call.method.path.startswith("/grpc."):  # These are health checks and reflection.
            return False
        if call.method.path not in _READING or code in _REFUSALS:
            return True
        return code == Code.INVALID_ARGUMENT and self._applier.auth.enabled and not call.caller.user


def _name(call: Call) -> str:
    """A method's name in the audit log, such as ``KV/Put``."""
    service, _, method = call.method.path.rpartition("/")
    return f"{service.rpartition('.')[2]}/{method}"


def _subject(call: Call) -> dict[str, Any]:
    """The request's keys, or the fields that identify its subject, but no secrets."""
    try:
        request = call.method.request.FromString(call.message)
    except DecodeError:
        return {}
    if isinstance(request, SetQuotaRequest):
        return {"subject": _quota_change(request)}
    keys = [_text(key) for key in _keys(request)]
    if keys:
        return {"keys": keys}
    subject = {
        field.name: list(map(_shown, value)) if field.is_repeated else _shown(value)
        for field, value in request.ListFields()
        if field.name in _SUBJECTS
    }
    return {"subject": subject} if subject else {}


def _shown(value: object) -> object:
    """A field's value for the audit log, without any invitation token that was typed in place of a name."""
    return without_tokens(value) if isinstance(value, str) else value


def _quota_change(request: SetQuotaRequest) -> dict[str, Any]:
    """The subject of a quota and its new limits. A limit that is lifted is None."""
    lifted = dict.fromkeys(name for name in LIMITS if name in request.lifted)
    return {field.name: value for field, value in request.quota.ListFields()} | lifted


def _keys(request: Message) -> Iterator[bytes]:
    """The keys that a request changes; for a range, its start and end."""
    if isinstance(request, TxnRequest):
        for operation in (*request.success, *request.failure):
            kind = operation.WhichOneof("request")
            if kind is not None and kind != "request_range":
                yield from _keys(getattr(operation, kind))
    elif isinstance(request, PutRequest):
        yield request.key
    elif isinstance(request, DeleteRangeRequest):
        yield request.key
        if request.range_end:
            yield request.range_end
    elif isinstance(request, ProclaimRequest | ResignRequest):
        yield request.leader.key
    elif key := getattr(request, "key", b""):
        yield key


def _text(key: bytes) -> str:
    return key.decode("utf-8", "backslashreplace")
