"""The services as JSON over HTTP: for programs, with a long poll, and for Prometheus' HTTP discovery."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from io import BytesIO
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import parse_qs

import orjson
from twisted.internet.interfaces import IReactorTime
from twisted.web.resource import Resource
from twisted.web.server import Request, Site

from twistedkv.agent.http.blocking import MAX_WAIT_S, BlockingQueries
from twistedkv.agent.http.connections import WRITES, DrainingChannel
from twistedkv.agent.http.consul.resource import MAX_BODY_BYTES, ConsulAPI, ConsulSettings
from twistedkv.agent.http.replies import IDLE_S, reply
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import State, Status, time_text
from twistedkv.gocompat.durations import parse_duration_s
from twistedkv.protocols.http import may_be_rebound

MAX_ENCODED_LISTS: Final = 16

_LABEL: Final = "__meta_twistedkv_"
_PATHS: Final = "/services, /services/NAME, /instances, /prometheus and /health"


def described(instance: Instance) -> dict[str, Any]:
    """Describe an instance for JSON."""
    since = instance.since and instance.since.isoformat(timespec="seconds")
    names = ("service", "address", "host", "port", "tags", "meta", "weight")
    owner = {"node": instance.node, "id": instance.id} if instance.node else {}
    return {**{name: getattr(instance, name) for name in names}, "since": since, **owner}


def described_status(status: Status) -> dict[str, Any]:
    """Describe an instance in any state for JSON."""
    checks = [
        {"name": check.name, "passing": check.is_passing, "output": check.output, "since": time_text(check.since)}
        for check in status.checks
    ]
    return described(status.instance) | {
        "state": status.state.value,
        "state_since": time_text(status.since),
        "checks": checks,
        "reason": None if status.maintenance is None else status.maintenance.reason,
        **({"node_down": status.is_node_down} if status.instance.node else {}),
    }


class CatalogSite(Site):
    """Serves a catalog, without a log of requests."""

    def __init__(self, catalog: Catalog, clock: IReactorTime, consul: ConsulSettings | None = None) -> None:
        super().__init__(_Routes(catalog, clock), _GuardedRequest, timeout=IDLE_S, reactor=clock)
        self.consul = ConsulAPI(catalog, clock, consul or ConsulSettings())
        self.protocol: Any = partial(DrainingChannel, [])

    def getResourceFor(self, request: Any) -> Any:
        return self.consul if request.postpath[:1] == [b"v1"] else super().getResourceFor(request)

    def log(self, request: Any) -> None:
        pass


class _GuardedRequest(Request):
    """A request that guards against browsers, and limits its body, which Twisted would keep in a file of any size."""

    _room_bytes = 0

    def process(self) -> None:
        channel: Any = self.channel
        if self.method in WRITES or not channel.is_closed:  # Otherwise, the channel discards the request.
            super().process()

    def render(self, resrc: Any) -> None:
        self.setHeader(b"X-Content-Type-Options", b"nosniff")  # Tags and the output of checks may look like HTML.
        if _may_be_rebound(self):
            self.write(_json(self, {"error": "in a browser, use localhost or an IP address as the host"}, 421))
            self.finish()
        else:
            super().render(resrc)

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()
        channel: Any = self.channel  # Twisted gives the request its method and target only after the body.
        if channel._command == b"PUT" and channel.site.consul.accepts_body(channel._path, self.requestHeaders):
            self._room_bytes = MAX_BODY_BYTES + 1  # One more byte shows that the body is too large.

    def handleContentChunk(self, data: bytes) -> None:
        kept = data[: self._room_bytes]
        self._room_bytes -= len(kept)
        super().handleContentChunk(kept)


def _may_be_rebound(request: Request) -> bool:
    """Whether a browser has reached loopback by a name that a foreign page may have pointed there."""
    local: Any = request.getHost()
    fields = (
        (request.getHeader(name) or b"").decode("latin-1") for name in (b"Host", b"User-Agent", b"Accept-Language")
    )
    return may_be_rebound(*fields) and ip_address(local.host).is_loopback


@dataclass(frozen=True, slots=True)
class _Selection:
    """The instances that a client asks for.

    Attributes:
        service: empty for all services.
        tags: an instance must have all of them.
        states: an instance must be in one of them. If empty, it must be passing, and is described without its state.
    """

    service: str
    tags: frozenset[str]
    states: frozenset[State]

    def in_state(self, statuses: Iterable[Status]) -> list[Status]:
        states = self.states or {State.PASSING}
        return [status for status in statuses if status.state in states]

    def among(self, statuses: Iterable[Status]) -> list[Status]:
        return [status for status in self.in_state(statuses) if self.tags.issubset(status.instance.tags)]


@dataclass(frozen=True, slots=True)
class _Query:
    """The parameters of a request.

    Attributes:
        index: the index of the list that the client has; -1 if it does not want to wait.
    """

    selection: _Selection
    index: int
    wait_s: float

    @classmethod
    def parse(cls, uri: bytes) -> _Query:
        """Parse the parameters in a URI. Raises ValueError with a message for the client."""
        _, _, text = uri.decode(errors="replace").partition("?")
        # Twisted's own parser drops a bare flag such as `?all`.
        values = parse_qs(text.replace(";", "&"), keep_blank_values=True)
        last = {name: given[-1] for name, given in values.items()}
        try:
            states = frozenset(State(state) for state in values.get("state", ()) if state)
        except ValueError:
            raise ValueError(f"state must be one of {', '.join(State)}") from None
        if not states and last.get("all", "false").lower() not in ("false", "0"):
            states = frozenset(State)
        try:
            index, wait_s = int(last.get("index") or -1), parse_duration_s(last.get("wait") or "1m")
        except ValueError:
            raise ValueError("index must be a number, and wait a duration such as 30s") from None
        tags = frozenset(filter(None, values.get("tag", ())))
        return cls(_Selection(last.get("service", "").lower(), tags, states), index, min(wait_s, MAX_WAIT_S))


@dataclass(frozen=True, slots=True)
class _Encoded:
    """The encoded response for one state of a selection.

    Attributes:
        instances: the JSON of the instances. A change that does not alter it, such as new output of a check, ends no
            long poll.
        body: the response body, which has the instances and the index.
    """

    instances: bytes
    body: bytes


class _Routes(Resource):
    isLeaf = True

    def __init__(self, catalog: Catalog, clock: IReactorTime) -> None:
        super().__init__()
        self._catalog = catalog
        self._clock = clock
        self._encoded_at = lru_cache(MAX_ENCODED_LISTS)(self._encode)
        self._polls = BlockingQueries[_Selection](catalog, clock, lambda statuses: self._encoded(statuses).instances)

    def render_GET(self, request: Request) -> int:
        return reply(request, self._clock, self._body)

    async def _body(self, request: Request) -> bytes:
        path = [segment.decode(errors="replace") for segment in request.postpath or () if segment]
        catalog = self._catalog
        if not catalog.is_loaded:  # An empty list would make Prometheus forget its targets.
            return _json(request, {"error": "the services have not been read yet"}, 503)
        try:
            query = _Query.parse(request.uri)
        except ValueError as error:
            return _json(request, {"error": str(error)}, 400)
        selection = query.selection
        match path:
            case ["health"]:
                return _json(request, {"is_current": catalog.is_current})
            case ["services"]:
                names = [name for name in catalog.names() if selection.in_state(catalog.statuses(name))]
                return _json(request, {name: len(selection.among(catalog.statuses(name))) for name in names})
            case ["services", name]:
                return await self._instances(request, replace(selection, service=name.lower()), query)
            case ["instances"]:
                return await self._instances(request, selection, query)
            case ["prometheus"]:
                statuses = self._selected(selection)
                targets = [_target(status) for status in statuses if status.instance.port and status.is_registered]
                return _json(request, targets)
        return _json(request, {"error": f"the paths are {_PATHS}"}, 404)

    async def _instances(self, request: Request, selection: _Selection, query: _Query) -> bytes:
        index, catalog = self._index(selection), self._catalog
        # An agent that has started later has a higher index for the same list.
        if query.index == index or max(index, catalog.read_revision) < query.index <= catalog.highest_revision:
            await self._polls.until_changed(selection, query.wait_s)
        request.setHeader(b"Content-Type", b"application/json")
        return self._encoded(selection).body

    def _index(self, selection: _Selection) -> int:
        return self._catalog.index(selection.service) if selection.service else self._catalog.latest_index

    def _encoded(self, selection: _Selection) -> _Encoded:
        """Encode a selection. All clients that a change wakes up share the result."""
        return self._encoded_at(selection, self._index(selection))

    def _encode(self, selection: _Selection, index: int) -> _Encoded:
        statuses = self._selected(selection)
        shown = [described_status(status) if selection.states else described(status.instance) for status in statuses]
        instances = orjson.dumps(shown)
        return _Encoded(instances, b'{"index":%d,"instances":%b}\n' % (index, instances))

    def _selected(self, selection: _Selection) -> list[Status]:
        names = [selection.service] if selection.service else self._catalog.names()
        return selection.among(status for name in names for status in self._catalog.statuses(name))


def _target(status: Status) -> dict[str, Any]:
    """A Prometheus target. Its tags have commas at both ends, as Consul's do, so that a rule can match ``.*,v2,.*``."""
    instance = status.instance
    labels = {
        "service": instance.service,
        f"{_LABEL}tags": f",{','.join(instance.tags)},",
        f"{_LABEL}weight": str(instance.weight),
        f"{_LABEL}state": status.state.value,
    }
    return {"targets": [instance.address], "labels": labels | _metadata_labels(instance.meta)}


def _metadata_labels(meta: Mapping[str, str]) -> dict[str, str]:
    """Convert metadata to Prometheus labels.

    A label's name cannot have a dash. If both ``a-b`` and ``a_b`` exist, ``a_b`` sorts last, and so gets the label.
    """
    return {f"{_LABEL}metadata_{name.replace('-', '_')}": meta[name] for name in sorted(meta)}


def _json(request: Request, value: object, status: int = 200) -> bytes:
    request.setResponseCode(status)
    request.setHeader(b"Content-Type", b"application/json")
    return orjson.dumps(value, option=orjson.OPT_APPEND_NEWLINE)
