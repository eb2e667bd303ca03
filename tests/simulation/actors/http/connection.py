"""The connections of HTTP clients, and what all these clients do with them."""

from base64 import b64decode
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.connection import BaseConnection
from tests.simulation.checks.truth import Violation
from tests.simulation.machines.machine import Machine
from tests.support.members.rest import STREAM, Event, Response, parse_events
from tests.support.protocols.httpfakes import request
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.protocols.http1.bodies import ChunkedBody
from twistedkv.protocols.tls.refusals import HTTP1_REFUSAL

# Any request may get these statuses. The world checks that a 500 has a simulated cause.
_TROUBLES = (429, 500, 503, 507)
_LIMITS = ("quota-exceeded", "rate-limited")
_REFUSALS = ("unavailable", "too-many-requests", "no-space", *_LIMITS)  # After these errors, nothing was changed.


class RefusedError(RPCError):
    """The member has said that the request has changed nothing."""


class HTTPConnection(BaseConnection):
    """A connection of an HTTP client. It sends each request at once, even if earlier ones are not answered yet.

    Attributes:
        headers: sent with each request.
        is_open: whether new requests can be made.
    """

    alpn = ("http/1.1",)

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self.headers: list[str] = []
        self.is_open = True
        self._world = machine.world
        self._requests: deque[Deferred[Response]] = deque()  # without a response
        self._unparsed = b""
        self._chunks: ChunkedBody | None = None  # of a stream
        self._on_event: Callable[[Event], None] = lambda _: None

    def close(self) -> None:
        super().close()
        self.is_open = False

    def close_when_answered(self) -> None:
        """Make no more requests, but wait for the responses that the client has given up."""
        self.is_open = False
        if not self._requests:
            self.close()

    async def ask(
        self, method: str, target: str, *headers: str, body: bytes = b"", timeout_s: float | None
    ) -> Response:
        """Make a request. If it has a timeout, its response must arrive before the run ends, however late.

        Raises:
            KVError: the member is in trouble, or the client has given up. RefusedError if nothing was changed.
        """
        if not self.is_open:
            raise RefusedError(Code.UNAVAILABLE, "the connection is closed")
        sent: Deferred[Response] = Deferred()
        self._requests.append(sent)
        if timeout_s is not None:
            self._world.unanswered[sent] = f"{method} {target} at {self.machine.name}"
            self._settle(sent, RPCError(Code.DEADLINE_EXCEEDED, "the client has given up"), after_s=timeout_s)
        self.transport.write(request(target, body, method, *self.headers, *headers))
        response = await sent
        if response.status in _TROUBLES:
            code = response.json["code"]
            self._world.note(f"HTTP {code}", self.machine.member_id, method, target)
            if code in _LIMITS and self.user is not None:
                raise Violation(f"root must get in, and {method} {target} is answered with {response}")
            kind = RefusedError if code in _REFUSALS else RPCError
            raise kind(Code.UNAVAILABLE, response.body.decode())
        return response

    async def stream(self, target: str, on_event: Callable[[Event], None], *headers: str) -> Response:
        """Begin a stream, and return its head. The connection is closed when the stream ends."""
        self._on_event = on_event
        return await self.ask("GET", target, STREAM, *headers, timeout_s=9.0)

    # --- called by the transport ---------------------------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        if self._chunks is None:
            self._unparsed += data
            while self._chunks is None and self._take_response():
                pass
            if self._chunks is None:
                return
            data, self._unparsed = self._unparsed, b""
        blocks, separator, self._unparsed = (self._unparsed + self._chunks.feed(data)).rpartition(b"\n\n")
        self._take_events(blocks + separator)
        if self._chunks.done:
            self.close()

    def connectionLost(self, reason: object = None) -> None:
        self.is_open = False
        while self._requests:
            self._end_request(RPCError(Code.UNAVAILABLE, "the connection is lost"))

    def _take_response(self) -> bool:
        """Returns whether a response, or the head of a stream, has arrived."""
        head, separator, rest = self._unparsed.partition(b"\r\n\r\n")
        if not separator:
            return False
        status, *lines = head.decode("latin-1").split("\r\n")
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        length = int(headers.get("content-length", 0))
        if len(rest) < length:
            return False
        if self._unparsed == HTTP1_REFUSAL:  # it takes the place of a TLS alert, and waits for no request
            self.close()
            return False
        if not self._requests:
            self._world.violate(Violation(f"{self.machine.name} sends a response without a request: {head!r}"))
            return False
        body, self._unparsed = rest[:length], rest[length:]
        self._end_request(Response(int(status.split()[1]), headers, body))
        if "transfer-encoding" in headers:
            self._chunks = ChunkedBody()
        elif headers.get("content-type") == "text/event-stream; charset=utf-8":  # it has ended before it has begun
            self._take_events(body)
            self.close()
        elif not self.is_open or headers.get("connection") == "close":
            self.close_when_answered()
        return True

    def _take_events(self, text: bytes) -> None:
        try:
            for event in parse_events(text):
                if self.is_open:
                    self._on_event(event)
        except Violation as violation:
            self._world.violate(violation)

    def _end_request(self, result: Response | KVError) -> None:
        sent = self._requests.popleft()
        self._world.unanswered.pop(sent, None)
        self._settle(sent, result, after_s=0)  # not while the connection is in the middle of its work

    def _settle(self, sent: Deferred[Response], result: Response | KVError, after_s: float) -> None:
        def settle() -> None:
            if sent.called:
                return
            if isinstance(result, KVError):
                sent.errback(result)
            else:
                sent.callback(result)

        self._clock.callLater(after_s, settle)


class HTTPActor(Actor):
    """An actor that makes its requests as root."""

    _line: HTTPConnection | None = None

    def line(self) -> HTTPConnection:
        """The open connection, or a new one to any member that serves.

        Raises:
            RPCError: no member serves.
        """
        if self._line is None or not self._line.is_open:
            self._line = HTTPConnection.as_root(self.any_machine())
        return self._line

    def move_on(self) -> None:
        """Use any member for the next request. Half of the time, an unanswered request keeps its connection."""
        line, self._line = self._line, None
        if line is not None and self.random.random() < 0.5:
            line.close()
        elif line is not None:
            line.close_when_answered()

    async def http(
        self, method: str, target: str, *headers: str, body: bytes = b"", expected: Sequence[int]
    ) -> Response:
        """Make a request whose status must be one of ``expected``, unless the member is in trouble.

        Raises:
            KVError: see :meth:`HTTPConnection.ask`.
        """
        if self.random.random() < 0.1:
            self.move_on()
        timeout_s = self.random.choice([0.5, 3.0, 9.0])
        try:
            response = await self.line().ask(method, target, *headers, body=body, timeout_s=timeout_s)
        except KVError:
            self.move_on()
            raise
        return with_status(response, expected, f"{method} {target}")


def with_status(response: Response, expected: Sequence[int], what: str) -> Response:
    """Return the response, or raise a Violation if it has another status."""
    if response.status not in expected:
        raise Violation(f"{what} is answered with {response}")
    return response


def revision_of(response: Response) -> int:
    """The revision of the store that a response is about."""
    return int(response.headers["kv-revision"])


def pair_of_entry(entry: dict[str, Any]) -> KeyValue:
    """A key in JSON, as gRPC would return it."""
    return KeyValue(
        key=entry["key"].encode(),
        value=b64decode(entry["value_base64"]) if "value_base64" in entry else entry.get("value", "").encode(),
        mod_revision=entry["mod_revision"],
        create_revision=entry.get("create_revision"),
        version=entry.get("version"),
        lease=int(entry.get("lease", "0"), 16),
    )


def pairs_of_key(key: bytes, response: Response) -> list[KeyValue]:
    """The response to a GET of a key, as gRPC would return it."""
    if response.status == 404:
        return []
    headers = response.headers
    pair = KeyValue(
        key=key,
        value=response.body,
        mod_revision=int(response.etag.strip('"')),
        create_revision=int(headers["kv-create-revision"]),
        version=int(headers["kv-version"]),
        lease=int(headers.get("kv-lease", "0"), 16),
    )
    return [pair]


def path_of(key: bytes) -> str:
    """The path of a key of the simulation. None of them needs escapes."""
    return f"/kv/{key.decode()}"
