"""Runs the coroutine that answers one request, and makes its calls to the services in the name of the client.

The coroutine awaits only the methods of its :class:`RestExchange`, which resumes it directly. With a Deferred for each
request and each call, a GET would take 23 instead of 17 µs.
"""

from collections.abc import Callable, Coroutine, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from types import coroutine
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twistedkv.api.rest.problems import ProblemError, ProblemKind, problem_of, quoted
from twistedkv.api.rest.requests import RestHeaders, RestRequest
from twistedkv.api.v2.access import BasicCredentials
from twistedkv.errors import (
    AuthFailedError,
    Code,
    InvalidAuthTokenError,
    KVError,
    OldAuthRevisionError,
    RPCError,
    UserEmptyError,
)
from twistedkv.pb.methods import AUTHENTICATE, LEASE_KEEP_ALIVE, RANGE, Method
from twistedkv.pb.rpc_pb2 import AuthenticateRequest, RangeRequest
from twistedkv.protocols.http import CompleteResponse, ResponseWriter
from twistedkv.protocols.rpc import (
    NEEDS_LEADER,
    Call,
    CallCost,
    CallHeaders,
    CallObserver,
    CallPeer,
    MethodTable,
    VerifiedLogin,
)
from twistedkv.protocols.status import LogFailure, for_client
from twistedkv.scheduling.fairness import Client, client_of
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.state.auth.caller import NOBODY
from twistedkv.state.auth.store import AuthStore

type Work = Coroutine[Any, Any, CompleteResponse | None]
"""The coroutine that answers a request.

It returns the response, or None if the request stays open as a long poll or a stream.
"""

# A call is tried this often if it is refused because users or roles have changed since it was proposed.
_ATTEMPTS: Final = 5


class Representation(NamedTuple):
    """The state of a key or a directory: its entity tag, and the response that shows it."""

    tag: str
    response: CompleteResponse


@dataclass(frozen=True, kw_only=True, slots=True)
class RestServices:
    """The services that all requests to a member's HTTP API share."""

    table: MethodTable
    observer: CallObserver
    auth: AuthStore
    passwords: PasswordHasher
    log_failure: LogFailure


class RestExchange:
    """One request to the HTTP API, from its arrival until its response.

    Args:
        name: the key or the prefix that the request is about, for messages; empty if there is none.
        is_change: whether the request changes keys. It is then carried out even if the client disconnects.

    Attributes:
        on_cancel: called if the client of a read disconnects; set by whatever the request waits for.
        held_bytes: the size of a response that was read but not sent yet. It counts against the memory limits of reads.
        is_over: the response was sent, or the client has disconnected.
    """

    __slots__ = (
        "_caller",
        "_is_change",
        "_is_counted",
        "_login",
        "_name",
        "_work",
        "headers",
        "held_bytes",
        "is_over",
        "on_cancel",
        "peer",
        "services",
        "writer",
    )

    def __init__(
        self,
        services: RestServices,
        headers: RestHeaders,
        name: bytes,
        peer: CallPeer,
        writer: ResponseWriter,
        is_change: bool,
    ) -> None:
        self._name = name
        self.services = services
        self.headers = headers
        self.peer = peer
        self.writer = writer
        self.on_cancel: Callable[[], None] | None = None
        self.held_bytes = 0
        self.is_over = False
        self._is_change = is_change
        self._work: Work | None = None  # The coroutine, while it is suspended.
        # Whether the request has been counted against its user's rate limits. Later calls are free, so that no request
        # is refused halfway.
        self._is_counted = False
        self._caller = NOBODY  # The caller of the last call that succeeded.
        self._login: VerifiedLogin | None = None  # Once this is set, calls use it instead of the token.

    @property
    def client(self) -> Client:
        """The client under which this request's work is scheduled. Its user is known after its first call."""
        return client_of(self._caller.user or self.peer.user, self.peer.common_name, self.peer.host)

    @property
    def user(self) -> str:
        """The user that the first call has identified; empty while authentication is disabled."""
        return self._caller.user

    def stay_logged_in(self) -> VerifiedLogin | None:
        """Keep the user of the token until the password changes or the user is deleted, even if the token expires.

        Returns the credentials of all further calls, or None if they stay as they are.
        """
        auth, caller = self.services.auth, self._caller
        if self.headers.token and self._login is None and caller.revision == auth.revision:
            user = auth.find(caller.user)
            if user is not None:
                self._login = VerifiedLogin(caller.user, user.password)
        return self._login

    def run(self, work: Work) -> None:
        """Run ``work`` until it has to wait, and send its response or its error when it ends."""
        try:
            work.send(None)
        except StopIteration as end:
            self.held_bytes = 0
            if end.value is not None:
                self.respond(end.value)
        except Exception as error:
            self.held_bytes = 0
            self.respond(self.explain(error).response())
        else:
            self._work = work

    def resume(self) -> None:
        """Continue the work if it waits."""
        work, self._work = self._work, None
        if work is not None:
            self.on_cancel = None
            self.run(work)

    def respond(self, response: CompleteResponse) -> None:
        """Send the response, unless the exchange is over. The writer may belong to the next request by then."""
        if not self.is_over:
            self.is_over = True
            self.on_cancel = None
            self.writer.respond(response)

    def cancel(self) -> None:
        """End the exchange, because the client has disconnected. A read is cancelled, but a change goes on."""
        self.is_over = True
        on_cancel, self.on_cancel = self.on_cancel, None
        if on_cancel is not None and not self._is_change:
            on_cancel()

    def explain(self, error: BaseException) -> ProblemError:
        """Translate an error into the problem that the client is told. An unexpected error is also logged."""
        if isinstance(error, ProblemError):
            return error
        self.peer.report_error(error)
        # The client's password or certificate is still valid.
        if isinstance(error, OldAuthRevisionError) and not self.headers.token:
            return ProblemError(ProblemKind.UNAVAILABLE, "Users or roles were changed during each attempt. Try again.")
        if isinstance(error, AuthFailedError) and self._login is not None:  # The client has sent no password.
            error = InvalidAuthTokenError()
        if not isinstance(error, KVError | CancelledError):
            self.services.log_failure(error, "a request to the HTTP API")
        problem = problem_of(for_client(error), is_change=self._is_change)
        if problem.kind is ProblemKind.PERMISSION_DENIED and self._name:
            return ProblemError(problem.kind, f"The request is for {quoted(self._name)}. {problem.detail}")
        return problem

    def take_over(self, ended: ServiceCall) -> ServiceCall:
        """Return a new call with the caller of ``ended``, for a further read.

        The memory limits of reads then count the response only for the new call.
        """
        ended.has_response = False
        call = ServiceCall(self, ended.head, ended.message)
        call.caller = ended.caller
        return call

    # --- what the work may await -------------------------------------------------------------------

    async def ask[Q: Message, R: Message](self, method: Method[Q, R], request: Q, *, is_free: bool = False) -> R:
        """Call a method, and return its response. Raises its KVError."""
        call = await self.call(method, request.SerializeToString(), is_free=is_free)
        return method.response.FromString(call.response)

    async def call(self, method: Method[Any, Any], message: bytes, *, is_free: bool = False) -> ServiceCall:
        """Call a method with an encoded request, and return the call when it has succeeded. Raises its KVError.

        The coroutine resumes at once. So after a put, it sees the store as that put has left it.

        Args:
            is_free: this call does not count against the user's rate limits, but a later call may.
        """
        # The new response replaces an earlier one. Otherwise the read would wait forever for that one's memory.
        if method is RANGE:
            self.held_bytes = 0
        attempts = _ATTEMPTS
        if is_free or self._is_counted or method is AUTHENTICATE or method is LEASE_KEEP_ALIVE:
            cost = CallCost.NOTHING
        else:
            self._is_counted = True
            cost = CallCost.WRITE if self._is_change else CallCost.OF_METHOD
        while True:
            basic, was_enabled = self.headers.credentials, self.services.auth.enabled
            credentials: str | VerifiedLogin = self._login or self.headers.token
            if basic is not None and was_enabled and method is not AUTHENTICATE:
                credentials = await self._log_in(basic)
            call = ServiceCall(self, CallHeaders(method.path, NEEDS_LEADER, None, credentials), message, cost)
            call.start()
            while not call.done:
                self.on_cancel = call.cancel
                await _suspended()
            if call.error is None:
                self._caller = call.caller
                return call
            attempts -= 1
            was_just_enabled = not was_enabled and isinstance(call.error, UserEmptyError)
            if not (attempts and (was_just_enabled or isinstance(call.error, OldAuthRevisionError))):
                raise call.error

    async def catch_up(self, request: RestRequest) -> ServiceCall:
        """Wait until this member has all changes before the request, and check that the client may read its keys."""
        key, range_end = request.keys
        count = await self.call(RANGE, RangeRequest(key=key, range_end=range_end, count_only=True).SerializeToString())
        return self.take_over(count)

    async def wait_for[T](self, deferred: Deferred[T]) -> T:
        """Wait for the result of a Deferred, which is cancelled if the client of a read disconnects."""
        results: list[T | Failure] = []

        def fired(result: T | Failure) -> None:
            results.append(result)
            self.resume()

        deferred.addBoth(fired)
        while not results:
            self.on_cancel = deferred.cancel
            await _suspended()
        result = results.pop()
        if isinstance(result, Failure):
            result.raiseException()
        return result

    async def _log_in(self, credentials: BasicCredentials) -> VerifiedLogin:
        """Check a password. Only its first use is a login like that of a gRPC client, with bcrypt and a log entry."""
        login = self._remembered_login(credentials)
        if login is None:
            await self.ask(
                AUTHENTICATE, AuthenticateRequest(name=credentials.user, password=credentials.password.decode())
            )
            login = self._remembered_login(credentials)
        if login is None:  # The password was changed meanwhile.
            raise AuthFailedError
        return login

    def _remembered_login(self, credentials: BasicCredentials) -> VerifiedLogin | None:
        user = self.services.auth.find(credentials.user)
        if user is None or not self.services.passwords.remembers(*credentials, user.password.decode("latin-1")):
            return None
        return VerifiedLogin(credentials.user, user.password)


class ServiceCall(Call):
    """A call to a gRPC service on behalf of an HTTP request, with one request message and one response.

    Attributes:
        parts: the response, when the call has succeeded.
        error: the error, when the call has failed.
    """

    __slots__ = ("cost", "error", "exchange", "has_response", "parts")

    def __init__(
        self, exchange: RestExchange, head: CallHeaders, message: bytes, cost: CallCost = CallCost.NOTHING
    ) -> None:
        table = exchange.services.table
        super().__init__(table.find(head) or table.by_path[head.path], head, exchange.peer, message)
        self.exchange = exchange
        self.cost = cost
        self.parts: Sequence[bytes] = ()
        self.error: BaseException | None = None
        self.has_response = True  # Whether the exchange's response counts as the memory of this call.

    @property
    def response(self) -> bytes:
        """The response in one piece."""
        return b"".join(self.parts)

    @property
    def is_cancelled(self) -> bool:
        return self.done or self.exchange.is_over

    @property
    def writable(self) -> bool:
        return True

    @property
    def unsent_bytes(self) -> int:
        if not self.has_response:
            return 0
        return self.exchange.held_bytes or self.exchange.writer.unsent_bytes

    @property
    def waits_for_client(self) -> bool:
        return not self.exchange.held_bytes

    def start(self) -> None:
        """Pass the call to its service. A method that takes a stream of requests gets one request, then the end."""
        self.exchange.services.observer.started(self)
        try:
            self.method.handler(self)
            if self.on_message is not None:
                self.on_message(self.message)
            if self.on_half_close is not None:
                self.on_half_close()
        except Exception as error:
            self.fail(error)

    def when_room(self, size_bytes: int, build: Callable[[], None], is_write: bool = False) -> None:
        if self.exchange.is_over:  # A change goes on without its client.
            build()
        else:
            self.exchange.writer.when_room(size_bytes, partial(self.build_safely, build), is_write)

    def reply(self, message: bytes) -> None:
        if not self.done:
            self.parts = (message,)
            self.end(Code.OK)

    def reply_parts(self, parts: Sequence[bytes]) -> None:
        if not self.done:
            self.parts = parts
            self.exchange.held_bytes = sum(map(len, parts))
            self.end(Code.OK)

    def send(self, message: bytes) -> None:
        self.parts = (message,)

    def finish(self) -> None:
        if not self.done:
            self.end(Code.OK)

    def fail(self, error: BaseException) -> None:
        if not self.done:
            self.error = error
            self.end(for_client(error).code)

    def cancel(self) -> None:
        """Stop the service's work, because the client has disconnected."""
        self.interrupt(RPCError(Code.CANCELLED, "the client has disconnected"))

    def abandon(self) -> None:
        self.exchange.cancel()
        self.exchange.writer.abort()

    def end(self, code: Code) -> None:
        """Report the end of the call to the observer, and resume the exchange."""
        self.done = True
        self.forget_callbacks()
        self.exchange.services.observer.handled(self, code)
        self.exchange.resume()


@coroutine
def _suspended() -> Generator[None]:
    """Wait for :meth:`RestExchange.resume`."""
    yield
