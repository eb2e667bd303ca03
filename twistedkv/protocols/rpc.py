"""The interface between transports and services: the server's methods, and calls in progress.

A transport (gRPC over HTTP/2, or the JSON gateway) looks up the :class:`ServerMethod` by its path, creates a
:class:`Call` and passes it to the method's handler. The service responds with :meth:`Call.reply` or :meth:`Call.fail`,
at once or later. Messages are passed as protobuf bytes; the service decodes what it needs.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol

from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb.methods import Method
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.protocols.limitlog import REFUSED, LimitLog, limit_of
from twistedkv.scheduling.fairness import MEMBER, Client, ConnectionClient, client_of
from twistedkv.state.auth.caller import NOBODY, Caller

# The metadata of a call that requires a leader. Source: etcd api/v3rpc/rpctypes/metadatafields.go.
_REQUIRE_LEADER: Final = ("hasleader", "true")
# The same as a mapping, for a call that has no other metadata.
NEEDS_LEADER: Final[Mapping[str, str]] = dict([_REQUIRE_LEADER])


class VerifiedLogin(NamedTuple):
    """A user whose password the transport has checked. The login is valid while the user has this password hash."""

    user: str
    password_hash: bytes


class CallHeaders(NamedTuple):
    """A request's headers. Requests with equal headers share one object, so do not modify it."""

    path: str
    metadata: Mapping[str, str]  # The names are in lower case. Pseudo headers and those of the transport are left out.
    timeout_s: float | None  # The timeout from grpc-timeout.
    credentials: str | VerifiedLogin = ""  # The header with the caller's token, as it was sent, or a checked password.

    @classmethod
    def of(cls, path: str, metadata: Mapping[str, str], timeout_s: float | None = None) -> CallHeaders:
        """Find the credentials in the metadata. Clients of the JSON gateway send them as HTTP's ``Authorization``."""
        return cls(path, metadata, timeout_s, metadata.get("token") or metadata.get("authorization", ""))


class CallPeer(NamedTuple):
    """The other end of a connection. All calls of a connection share one object."""

    host: str
    port: int
    common_name: str | None  # The common name in the verified client certificate.
    secure: bool
    user: str = ""  # All calls are made as this user. It is only set for connections inside this process.
    # Whether the port requires a certificate and this client has none. It may then only sign in to the console.
    lacks_certificate: bool = False
    certificate: bytes = b""  # The verified client certificate, in DER.
    sender: ConnectionClient = ConnectionClient(MEMBER)  # The port sets this.
    # The SPIFFE ID of a client from --workload-ca-file. ``common_name`` and ``certificate`` are then empty, because
    # that CA signs any names.
    workload: str = ""
    limits: LimitLog | None = None  # The port sets this.

    @property
    def client(self) -> Client:
        """The client under which the requests are scheduled, unless they have a user of their own."""
        return client_of(self.user or self.workload, self.common_name, self.host)

    def report(self, limit: str, action: str, reason: str) -> None:
        """Log and count that a limit has closed this connection, or has refused one of its calls."""
        if self.limits is not None:
            client, address = self.sender.client or self.client, client_of("", None, self.host)
            self.limits.report(limit, action, client if client == address else f"{client} at {address}", reason)

    def report_error(self, error: BaseException) -> None:
        """:meth:`report` the error of a call, if a limit has caused it."""
        if limit := limit_of(error):
            self.report(limit, REFUSED, str(error))


class CallCost(Enum):
    """How a call counts against the rate limits of its user. A request that consists of several calls counts once."""

    OF_METHOD = "a write or a read, as its method says"
    WRITE = "a write, because the request that begins with this call is one"
    NOTHING = "nothing, because it is a step of another request"


@dataclass(eq=False, slots=True, weakref_slot=True)
class Call:
    """One RPC in progress, as its handler sees it. Each transport has its own subclass.

    For UNARY and SERVER_STREAM methods, ``message`` is the request. For CLIENT_STREAM and BIDI methods, the handler
    sets ``on_message`` and ``on_half_close`` before it returns. Once the call has ended, by :meth:`reply`,
    :meth:`fail`, :meth:`finish` or cancellation, ``done`` is true and these methods do nothing.

    A unary call is also the waiter of the change that it proposes: it has the methods of
    :class:`twistedkv.server.waiters.Waiter`, which are called when the change is applied or has failed.
    """

    method: ServerMethod
    head: CallHeaders
    peer: CallPeer
    message: bytes = b""
    # While authentication is enabled, this is set before the handler is called.
    caller: Caller = field(default=NOBODY, init=False)
    # What the caller must be allowed to read for as long as the call is open; see twistedkv.api.opencalls.
    key_ranges: Sequence[RangeRequest] | None = field(default=None, init=False)
    done: bool = field(default=False, init=False)
    # This is called with each message of a client stream.
    on_message: Callable[[bytes], None] | None = field(default=None, init=False)
    # This is called when the client will send no more messages.
    on_half_close: Callable[[], None] | None = field(default=None, init=False)
    # This is called when the client, a deadline or a lost connection ends the call.
    on_cancel: Callable[[], None] | None = field(default=None, init=False)
    # This is called when ``writable`` is true again.
    on_writable: Callable[[], None] | None = field(default=None, init=False)
    began_s: float = field(init=False)  # The observer sets this.
    # Handlers set the next two fields for the observer.
    readable_s: float = field(default=0.0, init=False)  # When a read could begin, if it had to wait.
    readonly_txn: bool = field(default=False, init=False)
    cost = CallCost.OF_METHOD  # This is not a field, because every call would then have to set it.

    @property
    def client(self) -> Client:
        """The client under which the work for this call is scheduled."""
        peer = self.peer
        return client_of(self.caller.user or peer.user, peer.common_name, peer.host)

    @property
    def is_cancelled(self) -> bool:
        """Whether the client has stopped waiting for a call that has no response yet."""
        return self.done

    @property
    def writable(self) -> bool:
        """False while earlier messages are still queued: send nothing more until ``on_writable`` is called."""
        raise NotImplementedError

    @property
    def unsent_bytes(self) -> int:
        """How much of this call's responses the transport still holds, also after the call has ended."""
        return 0

    @property
    def waits_for_client(self) -> bool:
        """Whether :attr:`unsent_bytes` depends only on the client, and not on work that the transport has to do."""
        return True

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        """Call ``build`` when the connection has room for a response of about this size, unless the call ends first.

        The room is reserved until the response is sent. Writes have room of their own, so that reads do not wait
        for the cluster. An exception fails the call.
        """
        build()

    def build_safely(self, build: Callable[[], None]) -> None:
        """Call ``build`` as :meth:`when_room` promises."""
        if not self.done:
            try:
                build()
            except Exception as error:
                self.fail(error)

    def reply(self, message: bytes) -> None:
        """End a unary call or client stream with one message and status OK."""
        raise NotImplementedError

    @property
    def is_json(self) -> bool:
        """Whether the transport converts the response to JSON, which takes more memory."""
        return False

    def reply_parts(self, parts: Sequence[bytes]) -> None:
        """Like :meth:`reply`, for a large message that is the concatenation of ``parts``.

        A transport keeps each part until it is sent, without joining or copying them, and does not change the list.
        """
        self.reply(b"".join(parts))

    def send_parts(self, parts: Sequence[bytes]) -> None:
        """Like :meth:`send`, for a large message that is the concatenation of ``parts``."""
        self.send(b"".join(parts))

    def fail(self, error: BaseException) -> None:
        """End the call with a KVError's own status. Any other error is logged and becomes UNKNOWN."""
        raise NotImplementedError

    def send(self, message: bytes) -> None:
        """Send one message on a server or bidi stream."""
        raise NotImplementedError

    def send_all(self, messages: Sequence[bytes]) -> None:
        """Send several messages, which together may be faster than one by one."""
        for message in messages:
            self.send(message)

    def finish(self) -> None:
        """End a server or bidi stream with status OK."""
        raise NotImplementedError

    def interrupt(self, error: KVError) -> None:
        """End the call with ``error`` from outside its handler, and notify the handler by ``on_cancel``."""
        if not self.done:
            self.cancel_after(self.fail, error)

    def abandon(self) -> None:
        """Discard what the client has not read, and interrupt the call. The client may then make the call again."""
        self.interrupt(RPCError(Code.UNAVAILABLE, "twistedkv: the client reads its responses too slowly"))

    def cancel_after(self, end: Callable[..., None], *arguments: object) -> None:
        """Call ``end`` to end the call, and then ``on_cancel``, which may wake the handler by ``on_writable``."""
        on_cancel, on_writable = self.on_cancel, self.on_writable
        end(*arguments)
        if on_cancel is not None:
            self.on_writable = on_writable
            try:
                on_cancel()
            finally:
                self.on_writable = None

    def forget_callbacks(self) -> None:
        """Drop the handler's callbacks at the end of the call.

        They refer to the call. Such a cycle needs the garbage collector, which seldom looks at old objects.
        """
        self.on_message = self.on_half_close = self.on_cancel = self.on_writable = None

    def pause(self) -> None:
        """Stop calling ``on_message`` until :meth:`resume`; flow control slows the client down."""

    def resume(self) -> None:
        """Continue after :meth:`pause`."""


class CallObserver(Protocol):
    """Counts calls and bytes for metrics; must be fast and never raise. It may store a time in ``call.began_s``."""

    def started(self, call: Call) -> None:
        """A call to an existing method has started."""

    def handled(self, call: Call, code: int) -> None:
        """The call has ended with this gRPC code."""

    def message_received(self, call: Call) -> None:
        """A message on a client's stream was received."""

    def message_sent(self, call: Call) -> None:
        """A message on a response stream was sent."""

    def received(self, size: int) -> None:
        """``size`` bytes were received."""

    def sent(self, size: int) -> None:
        """``size`` bytes are about to be sent."""


Handler = Callable[[Call], None]


class ServerMethod(Method[Any, Any]):
    """A method that this server offers.

    Attributes:
        service: handles the calls.
        handler: what transports call: the checks of :meth:`MethodTable.set_checks`, and then ``service``.
    """

    def __init__(self, method: Method[Any, Any], service: Handler) -> None:
        super().__init__(**{field.name: getattr(method, field.name) for field in fields(method)})
        self.service = service
        self.handler = service


Check = Callable[[ServerMethod, Handler], Handler]
"""Returns a handler that checks a call of the method before it runs the given handler."""


class MethodTable:
    """All methods of a server, by path.

    Raises:
        ValueError: two methods have the same path.
    """

    def __init__(self, methods: Iterable[ServerMethod]) -> None:
        self.by_path: dict[str, ServerMethod] = {}
        self._with_leader = self.by_path  # The methods for clients that want an error while there is no leader.
        for method in methods:
            if method.path in self.by_path:
                raise ValueError(f"{method.path} is registered twice")
            self.by_path[method.path] = method

    def set_checks(self, checks: Sequence[Check]) -> None:
        """Make every call pass these checks, in this order. They replace the earlier ones."""
        for method in self.by_path.values():
            handler = method.service
            for check in reversed(checks):
                handler = check(method, handler)
            method.handler = handler

    def set_leader_check(self, handler: Handler) -> None:
        """Pass calls whose metadata requires a leader to ``handler``, which then calls the method's own handler."""
        self._with_leader = {path: ServerMethod(method, handler) for path, method in self.by_path.items()}

    def find(self, head: CallHeaders) -> ServerMethod | None:
        """The method for a request; None if its path is unknown."""
        name, value = _REQUIRE_LEADER
        return (self._with_leader if head.metadata.get(name) == value else self.by_path).get(head.path)
