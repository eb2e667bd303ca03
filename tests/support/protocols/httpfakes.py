"""Fakes shared by the HTTP/1.1 tests: methods, a member view, a writer that records its output, and a connection."""

from collections.abc import Callable, Sequence
from math import inf
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IProtocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from tests.support.members.services import QUICK, Threads
from tests.support.protocols.fakes import slicer_on
from twistedkv.api.http.endpoints import ClientEndpoints
from twistedkv.api.http.gateway import JSONGateway
from twistedkv.api.http.site import AccessRules, HTTPSite
from twistedkv.api.v2.access import RootCheck, V2AccessControl
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.api.v2.keys import KeysEndpoint
from twistedkv.api.v2.site import V2Site
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.errors import EmptyKeyError
from twistedkv.gocompat.forms import FORM_TYPE
from twistedkv.pb import rpc_pb2
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.methods import PUT, RANGE, SNAPSHOT, TXN, WATCH
from twistedkv.protocols.http import CompleteResponse, HeaderFields
from twistedkv.protocols.httpserver import REFUSAL_DELAY_S, HTTP1Server
from twistedkv.protocols.rpc import Call, CallPeer, MethodTable, ServerMethod
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.server.core.readmemory import ReadMemory
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.state.apply import Alarms
from twistedkv.state.auth.caller import NOBODY
from twistedkv.state.auth.store import AuthStore
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.requests import ValueSet, apply_request
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub

PEER = CallPeer("127.0.0.1", 4711, None, False)
MAX_MESSAGE_BYTES = 4096


class FakeTransport(StringTransport):
    """Keeps what is written; it has no other end that could still be sending."""

    def lose_gently(self) -> None:
        self.loseConnection()


class ToyMember:
    """Simple services that record their calls.

    ``Put`` returns its own value as the previous value. The test must answer ``Range``. Streams remain open.
    """

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.cancelled: list[Call] = []
        self.received: list[bytes] = []
        self.half_closed: list[Call] = []
        self.pause_after: int | None = None
        self.methods = MethodTable(
            [
                ServerMethod(PUT, self.put),
                ServerMethod(RANGE, self.keep),
                ServerMethod(TXN, self.broken),
                ServerMethod(WATCH, self.stream),
                ServerMethod(SNAPSHOT, self.keep),
            ]
        )

    def keep(self, call: Call) -> None:
        """Record the call."""
        self.calls.append(call)
        call.on_cancel = lambda: self.cancelled.append(call)

    def put(self, call: Call) -> None:
        """Answer immediately."""
        self.keep(call)
        request = rpc_pb2.PutRequest.FromString(call.message)
        if not request.key:
            call.fail(EmptyKeyError())
            return
        answer = rpc_pb2.PutResponse()
        answer.header.revision = len(self.calls)
        answer.prev_kv.value = request.value
        call.reply(answer.SerializeToString())

    def broken(self, call: Call) -> None:
        """Raise an unexpected exception."""
        raise RuntimeError("broken handler")

    def stream(self, call: Call) -> None:
        """Accept a stream of requests."""
        self.keep(call)

        def on_message(message: bytes) -> None:
            self.received.append(message)
            if self.pause_after == len(self.received):
                call.pause()

        call.on_message = on_message
        call.on_half_close = lambda: self.half_closed.append(call)


class View:
    """A member view with values set by the test."""

    server_version = "3.5.1"

    def __init__(self) -> None:
        self.cluster_version = "3.5.0"
        self.has_leader = True
        self.is_learner = False
        self.database_stalled_s = 0.0
        self.obstacle = ""
        self.is_disk_full = False
        self.lacks_commits = False
        self.is_stopping = lambda: False
        self.raised: list[str] = []
        self.linearizable: Exception | Deferred[None] | None = None
        self.serializable: Exception | None = None

    def probe(self) -> Deferred[None]:
        return succeed(None)

    def alarms(self) -> list[str]:
        return self.raised

    def linearizable_check(self) -> Deferred[None]:
        return self.linearizable if isinstance(self.linearizable, Deferred) else _fired(self.linearizable)

    def serializable_check(self) -> Deferred[None]:
        return _fired(self.serializable)


def _fired(error: Exception | None) -> Deferred[None]:
    return succeed(None) if error is None else fail(error)


class RecordingWriter:
    """Records what is sent."""

    def __init__(self) -> None:
        self.answers: list[CompleteResponse] = []
        self.begun: list[HeaderFields] = []
        self.pieces: list[bytes] = []
        self.ended = False
        self.aborted = False
        self.writable = True
        self.unsent_bytes = 0
        self.on_writable: Callable[[], None] | None = None

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        build()

    def respond(self, answer: CompleteResponse) -> None:
        self.answers.append(answer)

    def begin(self, fields: HeaderFields) -> None:
        self.begun.append(fields)

    def write(self, data: bytes) -> None:
        self.pieces.append(data)

    def write_parts(self, parts: Sequence[bytes]) -> None:
        self.write(b"".join(parts))

    def end(self) -> None:
        self.ended = True

    def abort(self) -> None:
        self.aborted = True


def v2_access(store: V2Store, passwords: PasswordHasher, *, by_certificate: bool) -> V2AccessControl:
    """The v2 API's access control in a cluster that has no users."""
    root = RootCheck(
        auth=AuthStore(lambda bucket, key, value: None),
        caller_of=lambda credentials, peer: NOBODY,
        is_early=lambda token: False,
        is_optional=False,
        passwords=passwords,
        until_readable=lambda: succeed(None),
    )
    return V2AccessControl(store, passwords, by_certificate, root)


class InstantLog:
    """Stands in for the Raft log behind ``/v2/keys``, so that a write is answered within the read that brought it.

    Attributes:
        held: if it is a list, writes wait in it until :meth:`release`.
    """

    commit, term = 100, 2

    def __init__(self) -> None:
        self.store = V2Store(V2Hub())
        self.proposed: list[Request] = []
        self.held: list[tuple[Request | ValueSet, Any]] | None = None

    def endpoint(self, wall_s: Callable[[], float]) -> KeysEndpoint:
        """The real endpoint for keys, on this log."""
        access = v2_access(self.store, PasswordHasher(Threads(), QUICK), by_certificate=False)
        return KeysEndpoint(
            alarms=Alarms(),
            access=access,
            cluster_id=0xABCDEF,
            memory=ReadMemory(Clock(), MemoryAccount()),
            node=self,
            proposer=self,
            reads=self,
            slicer=Slicer(Clock(), budget_s=inf),
            store=self.store,
            wall_s=wall_s,
        )

    def when_readable(self, ready: Callable[[], None], fail: object) -> None:
        ready()

    def propose_v2(self, fields: bytes, waiter: Any, *, decoded: ValueSet | None = None) -> None:
        self.proposed.append(Request.FromString(fields))
        if self.held is None:
            self._apply(decoded or self.proposed[-1], waiter)
        else:
            self.held.append((decoded or self.proposed[-1], waiter))

    def release(self) -> None:
        """Apply the writes that wait, and later ones at once."""
        held, self.held = self.held or [], None
        for request, waiter in held:
            self._apply(request, waiter)

    def _apply(self, request: Request | ValueSet, waiter: Any) -> None:
        try:
            event = apply_request(request, self.store)
        except V2Error as error:
            waiter.fail(error)
        else:
            waiter.reply(event)


class Wire:
    """One HTTP/1.1 connection in memory, and the server that handles it."""

    def __init__(
        self,
        peer: CallPeer = PEER,
        rules: AccessRules | None = None,
        *,
        v2: bool = True,
        slicer: Callable[[Clock], Slicer] = slicer_on,
    ) -> None:
        self.clock = Clock()
        self.member = ToyMember()
        self.view = View()
        self.metrics = Metrics()
        self.metrics.count_calls_of(self.member.methods.by_path.values())
        self.failures: list[tuple[BaseException, str]] = []
        self.gateway = JSONGateway(
            self.member.methods,
            self.clock,
            MAX_MESSAGE_BYTES,
            lambda error, path: self.failures.append((error, path)),
            self.metrics,
            slicer(self.clock),
        )
        endpoints = ClientEndpoints(self.view, self.metrics.exposition, self.metrics)
        self.keys = InstantLog()
        self.answered: list[tuple[str, int]] = []  # method and status of each answer of the v2 API
        self.v2 = V2Site(self.keys.endpoint(self.clock.seconds), on_answered=self._record) if v2 else None
        self.write_batch = WriteBatch(self.clock, slicer(self.clock))
        self.site = HTTPSite(
            endpoints,
            self.clock.seconds,
            self.gateway,
            self.v2,
            rules or AccessRules(frozenset(("*",))),  # As in etcd, whose responses the tests expect.
        )
        self.server = HTTP1Server(self.clock, self.site, self.write_batch)
        self.protocol = self.server.connection(peer)
        self.transport = FakeTransport()
        self.protocol.makeConnection(self.transport)

    def _record(self, request: V2Request, user: str, answer: CompleteResponse) -> None:
        self.answered.append((request.method, answer.status))

    def send(self, data: bytes) -> bytes:
        """Send ``data`` to the server. Returns what the server has sent since the last call."""
        with self.write_batch:
            self.protocol.dataReceived(data)
        return self.taken()

    def refused(self, data: bytes) -> bytes:
        """Send the end of a large request that will be refused. Returns the response, which comes late."""
        assert self.send(data) == b""
        self.clock.advance(REFUSAL_DELAY_S)
        return self.taken()

    def another(self) -> IProtocol:
        """Open another connection to the same server."""
        protocol = self.server.connection(PEER)
        protocol.makeConnection(FakeTransport())
        return protocol

    def taken(self) -> bytes:
        """Finish the reactor turn. Returns what the server has sent since the last call."""
        self.clock.advance(0)
        sent: bytes = self.transport.value()
        self.transport.clear()
        return sent

    def lose(self) -> None:
        """Close the connection from the client's side."""
        self.transport.unregisterProducer()
        self.protocol.connectionLost(Failure(ConnectionDone()))


def request(path: str, body: bytes = b"", method: str = "POST", *headers: str) -> bytes:
    """The bytes of a request."""
    lines = [f"{method} {path} HTTP/1.1", "Host: x", *headers]
    if body or method == "POST":
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


FORM = f"Content-Type: {FORM_TYPE}"
GET = request("/v2/keys/foo", b"", "GET")


def put(value: str, path: str = "/v2/keys/foo", *headers: str) -> bytes:
    """A request of the v2 API that sets a value."""
    return request(path, f"value={value}".encode(), "PUT", FORM, *headers)


def parse(data: bytes, *, has_body: bool = True) -> tuple[int, dict[str, str], bytes]:
    """Parse a single complete response into status, headers and body. Use ``has_body=False`` for HEAD requests."""
    head, _, body = data.partition(b"\r\n\r\n")
    status, *lines = head.decode("latin-1").split("\r\n")
    headers = dict(line.lower().split(": ", 1) if ": " in line else (line, "") for line in lines)
    if has_body and "content-length" in headers and len(body) != int(headers["content-length"]):
        raise ValueError(f"the body has {len(body)} bytes: {data!r}")
    return int(status.split()[1]), headers, body
