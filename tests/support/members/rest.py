"""The HTTP API of a real member in memory, with clients that speak HTTP/1.1 to it."""

import json
from base64 import b64encode
from typing import Any, NamedTuple

from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.httpfakes import PEER, FakeTransport, request
from twistedkv.api.audit import AuditRecorder
from twistedkv.api.http.site import AccessRules, HTTPSite
from twistedkv.api.rest.builder import RestAPI
from twistedkv.api.rest.origins import AllowedOrigins
from twistedkv.api.rest.site import RestSite
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.state.cluster.members import MemberInfo

STREAM = "Accept: text/event-stream"
STREAM_TYPE = "text/event-stream; charset=utf-8"


class Response(NamedTuple):
    status: int
    headers: dict[str, str]  # with names in lower case
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def etag(self) -> str:
        return self.headers["etag"]


class Event(NamedTuple):
    """A block of a stream. A block without data has no name."""

    id: str
    name: str
    data: Any


def basic(user: str, password: str = "pw") -> str:
    """The header field for a password."""
    return f"Authorization: Basic {b64encode(f'{user}:{password}'.encode()).decode()}"


class Connection:
    """A client's connection. ``user`` is the name in its certificate."""

    def __init__(self, member: RestMember, user: str | None = None) -> None:
        self._member = member
        self._method = ""
        self._unparsed = b""  # of a stream
        self.has_ended = False  # the stream
        self.transport = FakeTransport()
        self.protocol = member.server.connection(PEER._replace(common_name=user))
        self.protocol.makeConnection(self.transport)

    def begin(self, method: str, target: str, *headers: str, body: bytes = b"") -> None:
        """Send a request. What it proposes is applied by the member's next turn."""
        self._method = method
        self.protocol.dataReceived(request(target, body, method, *headers))

    def send(self, method: str, target: str, *headers: str, body: bytes = b"") -> Response | None:
        """Send a request, and return its response if that needs no time to pass."""
        self.begin(method, target, *headers, body=body)
        return self.response()

    def response(self) -> Response | None:
        """The response that has arrived, or the head of a stream."""
        data = self._taken()
        if not data:
            return None
        head, _, body = data.partition(b"\r\n\r\n")
        status, *lines = head.decode("latin-1").split("\r\n")
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        if "transfer-encoding" in headers:
            self._unparsed, self.has_ended, body = body, False, b""
        elif self._method != "HEAD":
            assert len(body) == int(headers.get("content-length", 0)), data
        return Response(int(status.split()[1]), headers, body)

    def events(self) -> list[Event]:
        """The blocks of the stream that have arrived since the last call, without comments."""
        data, self._unparsed, chunks = self._unparsed + self._taken(), b"", []
        position = 0
        while position < len(data):
            start = data.index(b"\r\n", position) + 2
            size = int(data[position:start], 16)
            chunks.append(data[start : start + size])
            position = start + size + 2
            self.has_ended = size == 0
        return parse_events(b"".join(chunks))

    def close(self) -> None:
        if self.transport.producer is not None:  # unless the server has closed it
            self.transport.unregisterProducer()
        self.protocol.connectionLost(Failure(ConnectionDone()))

    def _taken(self) -> bytes:
        self._member.turn()
        data: bytes = self.transport.value()
        self.transport.clear()
        return data


def parse_events(text: bytes) -> list[Event]:
    """The blocks of a stream, without comments."""
    *blocks, rest = text.decode().split("\n\n")
    assert not rest, rest
    found = [dict(line.split(": ", 1) for line in block.splitlines()) for block in blocks if block != ":"]
    return [Event(each.get("id", ""), each.get("event", ""), json.loads(each.get("data", "null"))) for each in found]


class RestMember(ServingMember):
    """A :class:`ServingMember` that also serves the HTTP API, and audits it.

    Attributes:
        audited: the entries of the audit log.
        logged: unexpected errors. :meth:`stop` raises them.
    """

    def __init__(self, *members: MemberInfo, **options: Any) -> None:
        super().__init__(*members, **options)
        member, wall_s = self.member, self.member.host.wall_s
        self.audited: list[dict[str, Any]] = []
        self.logged: list[BaseException] = []
        member.metrics.count_calls_of(self.table.by_path.values())
        self.rest = RestAPI(
            member,
            table=self.table,
            observer=AuditRecorder(member.metrics, self.applier, self._audit, wall_s),
            access=self.access,
            passwords=self.passwords,
            users=self.quotas.users,
            log_failure=lambda error, path: self.logged.append(error),
        )
        self.rest.start()
        rest = RestSite(AllowedOrigins(member.config.cors), self.rest.handlers)
        site = HTTPSite(None, wall_s, rules=AccessRules(frozenset(member.config.cors)), rest=rest)
        self.server = HTTP1Server(self.clock, site, WriteBatch(self.clock, member.host.slicer))

    def _audit(self, line: bytes) -> bool:
        self.audited.append(json.loads(line))
        return True

    def stop(self) -> None:
        self.rest.stop()
        super().stop()
        for error in self.logged:
            raise error


class RestCase(SynchronousTestCase):
    """Tests with one member, which leads."""

    def setUp(self) -> None:
        self.start()

    def start(self, *members: MemberInfo, **options: Any) -> None:
        """Start a member, and use it from now on."""
        clock = Clock()
        clock.advance(1_800_000_000)  # a revision of the second 0 would have no known time
        self.member = RestMember(*members, clock=clock, **options)
        self.addCleanup(self.member.stop)

    def connect(self, user: str | None = None) -> Connection:
        return Connection(self.member, user)

    def http(self, method: str, target: str, *headers: str, body: bytes = b"", user: str | None = None) -> Response:
        """Make a request on a new connection. It must be answered at once."""
        connection = self.connect(user)
        response = connection.send(method, target, *headers, body=body)
        connection.close()
        assert response is not None, "no response"
        return response

    def get(self, target: str, *headers: str) -> Response:
        return self.http("GET", target, *headers)

    def put(self, target: str, value: bytes = b"", *headers: str) -> Response:
        return self.http("PUT", target, *headers, body=value)

    def pass_time(self, seconds: float) -> None:
        """Advance the clock in steps that are short enough for the member to remain the leader."""
        self.member.clock.pump([0.05] * round(seconds / 0.05))

    def assert_problem(self, response: Response | None, status: int, code: str) -> None:
        assert response is not None, "no response"
        self.assertEqual(response.headers.get("content-type"), "application/problem+json", response)
        self.assertEqual((response.status, response.json["status"], response.json["code"]), (status, status, code))
