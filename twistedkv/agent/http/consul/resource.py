"""``/v1/``: the paths, header fields and refusals of Consul's API."""

import re
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from http import HTTPStatus
from random import Random
from typing import Any, Final
from urllib.parse import quote

import ifaddr
import orjson
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.web.http_headers import Headers
from twisted.web.resource import Resource
from twisted.web.server import Request

from twistedkv.agent.http.consul.access import refusal
from twistedkv.agent.http.consul.catalog.filters import Subject, parse_filter
from twistedkv.agent.http.consul.catalog.indexes import ListIndexes
from twistedkv.agent.http.consul.catalog.lists import ANY_STATE, ListCache, ListFilter, ListKey, ListKind, indented
from twistedkv.agent.http.consul.catalog.records import EncodedElement, agent, member, node_id
from twistedkv.agent.http.consul.keys.exposed import ExposedKeys
from twistedkv.agent.http.consul.keys.routes import KeyRoutes, allows_stale
from twistedkv.agent.http.consul.pacing import RequestPacer
from twistedkv.agent.http.consul.query import ConsulQuery, ConsulRequestError
from twistedkv.agent.http.consul.registration.registry import AgentRegistry
from twistedkv.agent.http.consul.registration.routes import AgentRoutes, is_agent_route
from twistedkv.agent.http.consul.sessions.routes import SESSION_READS, SESSION_WRITES, SessionRoutes
from twistedkv.agent.http.consul.sessions.store import ClusterSessions
from twistedkv.agent.http.replies import reply
from twistedkv.agent.messages import say
from twistedkv.agent.nodes import DEFAULT_DATACENTER, Node, default_node
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.transport.retry import is_outage
from twistedkv.errors import Code, KVError
from twistedkv.scheduling.deferreds import first_of
from twistedkv.scheduling.slices import at_once
from twistedkv.scheduling.turns import Slicer

MAX_BODY_BYTES: Final = 512 << 10
# After an outage of this length, the reads of a lock's holder fail. A failover is shorter, and the shortest session
# lasts for at least 15 s more if it is renewed after half its TTL, as Go's client does.
MAX_OUTAGE_S: Final = 5.0

# As in Consul, a wait is extended by up to this share, so that clients that began together do not return together.
_JITTER: Final = 1 / 16
_REPORT_INTERVAL_S: Final = 1.0  # Callers must not be able to fill the log.
_LOGGED_LENGTH: Final = 300
_MIN_ID_LENGTH: Final = 8
_READS, _WRITES = (b"GET", b"HEAD"), (b"PUT", b"DELETE")
_ERROR_STATUSES: Final = {
    Code.PERMISSION_DENIED: HTTPStatus.FORBIDDEN,
    Code.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
}
_NAMED_LISTS: Final = {
    ("catalog", "service"): ListKind.CATALOG,
    ("health", "service"): ListKind.HEALTH,
    ("health", "checks"): ListKind.SERVICE_CHECKS,
    ("catalog", "node"): ListKind.NODE,
    ("catalog", "node-services"): ListKind.NODE_SERVICES,
    ("health", "node"): ListKind.NODE_CHECKS,
}
_SUBJECTS: Final = {
    ListKind.NODES: Subject.NODE,
    ListKind.HEALTH: Subject.HEALTH,
    **dict.fromkeys((ListKind.SERVICES, ListKind.FILTERED_SERVICES, ListKind.CATALOG), Subject.CATALOG),
    **dict.fromkeys((ListKind.NODE, ListKind.NODE_SERVICES), Subject.SERVICE),
    **dict.fromkeys((ListKind.SERVICE_CHECKS, ListKind.NODE_CHECKS, ListKind.STATE), Subject.CHECK),
}
# No check is in one of the last two states. In Consul, too, the check of a maintenance is critical.
_STATES: Final = (ANY_STATE, "passing", "warning", "critical", "maintenance", "unknown")
_AGENT, _MEMBERS, _DATACENTERS = ["agent", "self"], ["agent", "members"], ["catalog", "datacenters"]
_LEADER, _PEERS = ["status", "leader"], ["status", "peers"]
_ONLY_THESE: Final = (
    "This is twistedkv. Of Consul's API it answers only GET of services, nodes and checks below /v1/catalog/ and "
    "/v1/health/, and of /v1/agent/self, /v1/agent/members and /v1/status/; with --consul-register, the routes for "
    "registration; and with --consul-kv, /v1/kv/, /v1/txn and /v1/session/. `tkv help consul` lists them."
)
_CATALOG_IS_READ_ONLY: Final = (
    "This is twistedkv. Instead of writing to the catalog, use /v1/agent/service/register and "
    "/v1/agent/service/deregister/ID. For an external service, set Address to its host. "
    "`tkv help from-consul` has an example."
)
_REGISTRATION_IS_OFF: Final = "This is twistedkv. To register services, start tkv service serve with --consul-register."
_KEYS_ARE_OFF: Final = "This is twistedkv. For keys and sessions, start tkv service serve with --consul-kv PREFIX."


@dataclass(frozen=True, slots=True)
class ConsulSettings:
    """What the agent offers through Consul's API, beyond the catalog.

    Attributes:
        registry: None unless applications may register services.
        token: what they must send for that and for keys; empty if they need none.
        keys, sessions: None unless applications may read and write keys.
    """

    datacenter: str = DEFAULT_DATACENTER
    registry: AgentRegistry | None = None
    token: str = field(default="", repr=False)
    keys: ExposedKeys | None = None
    node: Node = field(default_factory=lambda: Node.named(default_node(), "127.0.0.1"))
    sessions: ClusterSessions | None = None


class ConsulAPI(Resource):
    """Answers requests whose path begins with ``/v1``."""

    isLeaf = True

    def __init__(self, catalog: Catalog, clock: IReactorTime, settings: ConsulSettings) -> None:
        super().__init__()
        self._catalog = catalog
        self._clock = clock
        self._datacenter = settings.datacenter.lower()
        self._token = settings.token
        self._node = settings.node
        self._slicer = Slicer(clock)
        registry = settings.registry
        self._agent = None if registry is None else AgentRoutes(registry, self._datacenter, self._slicer)
        self._keys = None if settings.keys is None else KeyRoutes(settings.keys)
        self._sessions = None if settings.sessions is None else SessionRoutes(settings.sessions)
        timeout_s = MAX_OUTAGE_S if settings.keys is None else settings.keys.channel.timeout_s
        self._reads, self._writes = RequestPacer(clock, timeout_s), RequestPacer(clock, timeout_s)
        self._lists = ListCache(catalog, self._datacenter, self._node)
        self._indexes = ListIndexes(catalog, clock, self._lists.version)
        self._next_report_s = 0.0
        self._random = Random()

    def accepts_body(self, target: bytes, headers: Headers) -> bool:
        """Whether the body of a PUT is worth keeping in memory. That of a request that will be rejected is not."""
        return (self._agent or self._keys) is not None and refusal(self._token, target, headers) is None

    def render(self, request: Request) -> int:
        return reply(request, self._clock, self._respond)

    async def _respond(self, request: Request) -> bytes:
        request.setHeader(b"Content-Type", b"application/json")
        request.setHeader(b"X-Consul-Default-Acl-Policy", b"allow")
        try:
            return await self._body(request)
        except ConsulRequestError as error:
            return self._error(request, error)
        except KVError as error:
            status = _ERROR_STATUSES.get(error.code, HTTPStatus.INTERNAL_SERVER_ERROR)
            problem = "No cluster leader" if is_outage(error) else "The cluster has rejected the agent's request"
            return self._error(request, ConsulRequestError(f"{problem}: {error}", status))

    def _error(self, request: Request, error: ConsulRequestError) -> bytes:
        if request.method in _WRITES or error.status in (HTTPStatus.FORBIDDEN, HTTPStatus.TOO_MANY_REQUESTS):
            self.report("rejected", request, error)
        request.setResponseCode(error.status)
        request.setHeader(b"Content-Type", b"text/plain; charset=utf-8")
        return f"{error}\n".encode()

    def report(self, action: str, request: Any, error: object) -> None:
        """Log an error, because Spring Cloud Consul 5 does not. The query is left out, as it may be a token."""
        if self._clock.seconds() >= self._next_report_s:
            self._next_report_s = self._clock.seconds() + _REPORT_INTERVAL_S
            path, host = request.path.decode(errors="replace")[:_LOGGED_LENGTH], request.getClientAddress().host
            say(f"{action} {request.method.decode()} {path} from {host}: {str(error)[:_LOGGED_LENGTH]}")

    async def _body(self, request: Request) -> bytes:
        segments: list[bytes] = (request.postpath or [])[1:]
        if segments[:1] == [b"kv"]:
            return await self._key_route(request, b"/".join(segments[1:]))
        path = [segment.decode(errors="replace") for segment in segments if segment]
        if path == ["txn"]:
            return await self._txn_route(request)
        if path[:1] == ["session"]:
            return await self._session_route(request, "".join(path[1:2]), "/".join(path[2:]).lower())
        if is_agent_route(path):
            return await self._agent_route(request, path[1:])
        list_key = None if path in (_AGENT, _MEMBERS, _DATACENTERS, _LEADER, _PEERS) else _list_key(path)
        if request.method not in _READS:
            request.setHeader(b"Allow", b"GET, HEAD")
            raise ConsulRequestError(_ONLY_THESE, HTTPStatus.METHOD_NOT_ALLOWED)
        query = _query(request)
        if list_key is not None:
            return await self._list(request, list_key, query)
        if path == _MEMBERS:
            return _encoded(await self._members(query), query)
        return _encoded(self._about(request, path, query), query)

    def _about(self, request: Request, path: Sequence[str], query: ConsulQuery) -> object:
        """Answer one of the routes that have no index."""
        if path == _AGENT:
            return agent(self._node, self._datacenter)
        if path == _DATACENTERS:
            return [self._datacenter]
        return self._status(request, path, query)

    async def _members(self, query: ConsulQuery) -> object:
        self._check_loaded()
        nodes = () if query.text("wan") else sorted(self._lists.directory.nodes.items())
        members = [EncodedElement(orjson.dumps(member(node, self._datacenter))) for _, node in nodes if node.has_agent]
        if expression := parse_filter(query.text("filter"), Subject.MEMBER):
            members = await self._slicer.run(expression.select(members))
        return [orjson.Fragment(each.encoded) for each in members]

    async def _agent_route(self, request: Request, path: Sequence[str]) -> bytes:
        if self._agent is None:
            raise ConsulRequestError(_REGISTRATION_IS_OFF, HTTPStatus.NOT_IMPLEMENTED)
        query, body = self._authorized(request)
        answer = await self._agent.answer(request.method, path, query, body)
        request.setResponseCode(answer.status)
        if answer.reason:
            request.setHeader("X-Consul-Reason", answer.reason)
            if query.text("format") == "text" or (request.getHeader(b"Accept") or b"").startswith(b"text/plain"):
                request.setHeader(b"Content-Type", b"text/plain")
                return answer.reason.encode()
        return indented(answer.body) if answer.body and query.is_pretty else answer.body

    async def _key_route(self, request: Request, key: bytes) -> bytes:
        if self._keys is None:
            raise ConsulRequestError(_KEYS_ARE_OFF, HTTPStatus.NOT_IMPLEMENTED)
        query, value = self._authorized(request)
        self._check_datacenter(query)
        if b"//" in b"/" + key:  # Consul redirects, too, so that curl does not delete all of a/ for "a/$EMPTY/".
            path, parameters = re.sub(rb"/+", b"/", b"/v1/kv/" + key), request.uri.partition(b"?")[1:]
            request.setHeader(b"Location", b"".join([quote(path).encode(), *parameters]))
            return _without_body(request, HTTPStatus.MOVED_PERMANENTLY)
        if request.method == b"PUT":
            return orjson.dumps(await self._writes.run(partial(self._keys.put, key, query, value), value))
        if request.method == b"DELETE":
            return orjson.dumps(await self._writes.run(partial(self._keys.delete, key, query)))
        if request.method not in _READS:
            request.setHeader(b"Allow", b"GET, HEAD, PUT, DELETE")
            raise ConsulRequestError("Use GET, PUT or DELETE for keys", HTTPStatus.METHOD_NOT_ALLOWED)
        must_fail = self._keys.must_fail_in_outage(key, query)
        read = partial(self._keys.get, key, query, self._wait_s(query))
        reading = read() if allows_stale(query) else self._reads.run(read)  # A blocking query would keep its turn.
        answer = await (self._unless_cut_off(reading) if must_fail else reading)
        self._describe(request, replace(query, max_age_s=None) if must_fail else query, answer.index)
        if answer.body is None:
            return _without_body(request, HTTPStatus.NOT_FOUND)
        if answer.is_raw:  # A value may look like a web page.
            request.setHeader(b"Content-Type", b"text/plain")
            request.setHeader(b"Content-Security-Policy", b"sandbox")
            return answer.body
        return indented(answer.body) if query.is_pretty else answer.body

    async def _txn_route(self, request: Request) -> bytes:
        if self._keys is None:
            raise ConsulRequestError(_KEYS_ARE_OFF, HTTPStatus.NOT_IMPLEMENTED)
        query, body = self._authorized(request)
        self._check_datacenter(query)
        _check_method(request, b"PUT")
        status, fields = await self._writes.run(partial(self._keys.transact, body), body)
        request.setResponseCode(status)
        if "KnownLeader" in fields:
            request.setHeader(b"X-Consul-KnownLeader", b"true")
            request.setHeader(b"X-Consul-LastContact", b"0")
        return _encoded(fields, query)

    async def _session_route(self, request: Request, route: str, name: str) -> bytes:
        if self._sessions is None:
            raise ConsulRequestError(_KEYS_ARE_OFF, HTTPStatus.NOT_IMPLEMENTED)
        query, body = self._authorized(request)
        self._check_datacenter(query)
        if route in SESSION_WRITES:
            _check_method(request, b"PUT")
            write = partial(self._sessions.write, route, name, body)  # A session must not expire behind a burst.
            return _encoded(await (write() if route == "renew" else self._writes.run(write, body)), query)
        if route not in SESSION_READS:
            raise ConsulRequestError(_ONLY_THESE, HTTPStatus.NOT_IMPLEMENTED)
        _check_method(request, *_READS)
        index, sessions = await self._unless_cut_off(self._sessions.read(route, name, query, self._wait_s(query)))
        self._describe(request, replace(query, max_age_s=None), index)
        return _encoded(sessions, query)

    async def _unless_cut_off[T](self, read: Coroutine[Any, Any, T]) -> T:
        """Wait for a read, but raise ConsulRequestError once the cluster has been out of reach for too long."""

        async def until_cut_off() -> None:
            while (age_s := self._catalog.age_s if self._catalog.is_loaded else 0.0) < MAX_OUTAGE_S:
                await deferLater(self._clock, max(MAX_OUTAGE_S - age_s, 0.1))
            reason = "the cluster cannot be reached, so locks may be lost"
            raise ConsulRequestError(f"No cluster leader: {reason}", HTTPStatus.INTERNAL_SERVER_ERROR)

        results: list[T] = []
        await first_of(
            Deferred.fromCoroutine(read).addCallback(results.append), Deferred.fromCoroutine(until_cut_off())
        )
        return results[0]

    def _authorized(self, request: Request) -> tuple[ConsulQuery, bytes]:
        """The parameters and the body of a request that needs the token. Raises ConsulRequestError."""
        if error := refusal(self._token, request.uri, request.requestHeaders):
            raise error
        content: Any = request.content
        query, body = _query(request), content.read()
        if len(body) > MAX_BODY_BYTES:
            # OpenTofu splits its state if the message has the words "too large".
            problem = f"The request is too large: the limit is {MAX_BODY_BYTES >> 10} KiB"
            raise ConsulRequestError(problem, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        return query, body

    def _status(self, request: Request, path: Sequence[str], query: ConsulQuery) -> object:
        """Answer ``/v1/status/leader`` or ``/v1/status/peers``.

        This process is the only server that the client knows. As in Consul, the leader is "" during an outage.
        """
        self._check_datacenter(query)
        own: Any = request.getHost()
        address = f"[{own.host}]:{own.port}" if ":" in own.host else f"{own.host}:{own.port}"
        if path == _PEERS:
            return [address]
        return address if self._catalog.is_loaded and self._catalog.is_current else ""

    def _check_datacenter(self, query: ConsulQuery) -> None:
        if query.datacenter not in ("", self._datacenter):
            advice = f"this one is {self._datacenter}; to rename it, start tkv service serve with --datacenter"
            raise ConsulRequestError(f"No path to datacenter: {advice}", HTTPStatus.INTERNAL_SERVER_ERROR)

    def _check_loaded(self) -> None:
        if not self._catalog.is_loaded:  # An empty list would make the client forget what it knows.
            raise ConsulRequestError(
                "No cluster leader: the services have not been read yet", HTTPStatus.SERVICE_UNAVAILABLE
            )

    async def _list(self, request: Request, list_key: ListKey, query: ConsulQuery) -> bytes:
        self._check_datacenter(query)
        list_filter = self._list_filter(list_key, query)
        if list_filter.expression is not None and list_key.kind is ListKind.SERVICES:
            list_key = ListKey(ListKind.FILTERED_SERVICES)
        if list_key.kind in (ListKind.NODE, ListKind.NODE_SERVICES):
            list_key = ListKey(list_key.kind, self._node_named(list_key.name))
        self._check_loaded()
        self._checked_age_s(query)
        self._describe(request, query, await self._indexes.next_index(list_key, query.index, self._wait_s(query)))
        request.setHeader(b"X-Consul-Effective-Consistency", b"stale")  # No list is confirmed by the leader.
        steps = self._lists.get(list_key).body(list_filter)
        return at_once(steps) if list_filter.expression is None else await self._slicer.run(steps)

    def _node_named(self, text: str) -> str:
        """The name of a node. As in Consul, the text may also be its ID, or the start of that."""
        nodes = self._lists.directory.nodes
        may_be_id = text not in nodes and len(text) >= _MIN_ID_LENGTH
        return next((name for name in nodes if node_id(name).startswith(text)), text) if may_be_id else text

    def _wait_s(self, query: ConsulQuery) -> float:
        return query.wait_s * (1 + _JITTER * self._random.random())

    def _describe(self, request: Request, query: ConsulQuery, index: int) -> None:
        """Set the header fields of a blocking route. Raises ConsulRequestError if the answer is too old."""
        age_s = self._checked_age_s(query)
        fields = {
            "X-Consul-Index": str(index),
            "X-Consul-KnownLeader": "true" if self._catalog.is_current else "false",
            "X-Consul-LastContact": str(round(age_s * 1000)),
            "X-Consul-Query-Backend": "blocking-query",
        }
        if query.is_cached:
            fields |= {"X-Cache": "HIT", "Age": str(int(age_s))}
        for name, value in fields.items():
            request.setHeader(name, value)

    def _checked_age_s(self, query: ConsulQuery) -> float:
        """How long the catalog has not followed the cluster. Raises ConsulRequestError if that is too long."""
        if self._catalog.is_current:
            return 0.0
        age_s = max(self._catalog.age_s, 0.001)
        if query.max_age_s is not None and age_s > query.max_age_s:
            reason = "the cluster cannot be reached; allow stale answers to get the last known state"
            raise ConsulRequestError(f"No cluster leader: {reason}", HTTPStatus.INTERNAL_SERVER_ERROR)
        return age_s

    def _list_filter(self, list_key: ListKey, query: ConsulQuery) -> ListFilter:
        """Build the filter for a query. As in Consul, each parameter applies only to some lists."""
        return ListFilter(
            tags=query.tags if list_key.service else frozenset(),
            only_passing=query.only_passing and list_key.kind is ListKind.HEALTH,
            first_nodes=self._nodes_near(query.near),
            is_pretty=query.is_pretty,
            expression=parse_filter(query.text("filter"), _SUBJECTS[list_key.kind]),
        )

    def _nodes_near(self, node: str) -> frozenset[str]:
        """Return the nodes to list first for ``?near``: only the node itself, as no round-trip times are known."""
        if node in ("_agent", "_ip", self._node.name):
            return self._own_hosts
        return frozenset([node] if node else [])

    @cached_property
    def _own_hosts(self) -> frozenset[str]:
        hosts = {self._node.name, "localhost"}
        with suppress(OSError):  # A sandbox may forbid listing the network adapters.
            for adapter in ifaddr.get_adapters():
                for ip in adapter.ips:
                    address, *_scope = (ip.ip,) if isinstance(ip.ip, str) else ip.ip
                    hosts.add(address)
        return frozenset(hosts)


def _check_method(request: Request, *allowed: bytes) -> None:
    if request.method not in allowed:
        request.setHeader(b"Allow", b", ".join(allowed))
        raise ConsulRequestError(f"Use {allowed[0].decode()} for this path", HTTPStatus.METHOD_NOT_ALLOWED)


def _encoded(value: object, query: ConsulQuery) -> bytes:
    body = orjson.dumps(value)
    return indented(body) if query.is_pretty else body


def _without_body(request: Request, status: HTTPStatus) -> bytes:
    request.setResponseCode(status)
    request.responseHeaders.removeHeader(b"Content-Type")
    return b""


def _query(request: Request) -> ConsulQuery:
    _, _, parameters = request.uri.decode(errors="replace").partition("?")
    return ConsulQuery.parse(parameters, (request.getHeader(b"Cache-Control") or b"").decode("latin-1"))


def _list_key(path: Sequence[str]) -> ListKey:
    """The list at a path below ``/v1/``. Raises ConsulRequestError."""
    match path:
        case ["catalog", "services"]:
            return ListKey(ListKind.SERVICES)
        case ["catalog", "nodes"]:
            return ListKey(ListKind.NODES)
        case ["catalog", "register" | "deregister"]:
            raise ConsulRequestError(_CATALOG_IS_READ_ONLY, HTTPStatus.NOT_IMPLEMENTED)
        case [api, route, name] if (api, route) in _NAMED_LISTS:
            return ListKey(_NAMED_LISTS[api, route], name.lower())
        case [api, route] if (api, route) in _NAMED_LISTS:
            raise ConsulRequestError(f"Missing {'node' if route.startswith('node') else 'service'} name")
        case ["health", "state", state] if state.lower() in _STATES:
            return ListKey(ListKind.STATE, state.lower())
        case ["health", "state", *_]:
            raise ConsulRequestError("Missing or unknown check state: use any, passing, warning or critical")
    raise ConsulRequestError(_ONLY_THESE, HTTPStatus.NOT_IMPLEMENTED)
