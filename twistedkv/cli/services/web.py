"""The services as JSON over HTTP: for programs, with a long poll, and for Prometheus' HTTP discovery."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from io import BytesIO
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import parse_qs, urlsplit

import orjson
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from twistedkv.cli.services.consul.resource import DEFAULT_DATACENTER, ConsulAPI
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.kv.instances import Instance
from twistedkv.client.kv.statuses import State, Status, time_text
from twistedkv.gocompat.durations import parse_duration_s
from twistedkv.waiting.deferreds import first_of

MAX_WAIT_S: Final = 600.0
_IDLE_S: Final = 120  # longer than the time between two questions of Prometheus
_LABEL: Final = "__meta_twistedkv_"
_PATHS: Final = "/services, /services/NAME, /instances, /prometheus and /health"


def described(instance: Instance) -> dict[str, Any]:
    """An instance for JSON."""
    since = instance.since and instance.since.isoformat(timespec="seconds")
    names = ("service", "address", "host", "port", "tags", "meta", "weight")
    return {**{name: getattr(instance, name) for name in names}, "since": since}


def described_status(status: Status) -> dict[str, Any]:
    """An instance in any state for JSON."""
    checks = [
        {"name": each.name, "passing": each.is_passing, "output": each.output, "since": time_text(each.since)}
        for each in status.checks
    ]
    return described(status.instance) | {
        "state": status.state.value,
        "state_since": time_text(status.since),
        "checks": checks,
        "reason": None if status.maintenance is None else status.maintenance.reason,
    }


class CatalogSite(Site):
    """Serves a catalog, without a log of requests."""

    def __init__(self, catalog: Catalog, clock: IReactorTime, datacenter: str = DEFAULT_DATACENTER) -> None:
        super().__init__(_Routes(catalog, clock), _Bodiless, timeout=_IDLE_S, reactor=clock)
        self._consul = ConsulAPI(catalog, clock, datacenter)

    def getResourceFor(self, request: Any) -> Any:
        return self._consul if request.postpath[:1] == [b"v1"] else super().getResourceFor(request)

    def log(self, request: Any) -> None:
        pass


class _Bodiless(Request):
    """Drops the body, which Twisted would keep in a file however large it is, and guards all paths against browsers."""

    def render(self, resrc: Any) -> None:
        self.setHeader(b"X-Content-Type-Options", b"nosniff")  # tags and the output of checks may look like HTML
        if _may_be_rebound(self):
            self.write(_json(self, {"error": "in a browser, use localhost or an IP address as the host"}, 421))
            self.finish()
        else:
            super().render(resrc)

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()

    def handleContentChunk(self, data: bytes) -> None:
        pass


def _may_be_rebound(request: Request) -> bool:
    """Whether a browser has reached loopback by a name that a foreign page may have pointed there (DNS rebinding).

    Other clients may use any name, such as an alias in ``/etc/hosts``.
    """
    is_browser = (request.getHeader("User-Agent") or "").startswith("Mozilla/")
    has_language = request.getHeader("Accept-Language") not in (None, "*")  # a script may replace User-Agent
    if not (is_browser or has_language):
        return False
    local: Any = request.getHost()
    if not ip_address(local.host).is_loopback:
        return False
    try:
        host = urlsplit(f"//{request.getHeader('Host') or ''}").hostname or ""
        if host != "localhost" and not host.endswith(".localhost"):
            ip_address(host)
    except ValueError:
        return True
    return False


@dataclass(frozen=True, slots=True)
class _Query:
    """The parameters of a request.

    Attributes:
        tags: an instance must have all of them.
        states: an instance must be in one of them. If empty, it must be passing, and is described without its state.
        index: what the client has; -1 if it does not want to wait.
    """

    service: str
    tags: frozenset[str]
    states: frozenset[State]
    index: int
    wait_s: float

    @classmethod
    def parse(cls, uri: bytes) -> _Query:
        """Raises ValueError with a message for the client."""
        _, _, text = uri.decode(errors="replace").partition("?")
        values = parse_qs(text.replace(";", "&"), keep_blank_values=True)  # Twisted's own drops `?all`
        last = {name: each[-1] for name, each in values.items()}
        try:
            states = frozenset(State(each) for each in values.get("state", ()) if each)
        except ValueError:
            raise ValueError(f"state must be one of {', '.join(State)}") from None
        if not states and last.get("all", "false").lower() not in ("false", "0"):
            states = frozenset(State)
        try:
            index, wait_s = int(last.get("index") or -1), parse_duration_s(last.get("wait") or "1m")
        except ValueError:
            raise ValueError("index must be a number, and wait a duration such as 30s") from None
        tags = frozenset(filter(None, values.get("tag", ())))
        return cls(last.get("service", "").lower(), tags, states, index, min(max(wait_s, 0), MAX_WAIT_S))

    def in_state(self, statuses: Iterable[Status]) -> list[Status]:
        states = self.states or {State.PASSING}
        return [each for each in statuses if each.state in states]

    def selected(self, statuses: Iterable[Status]) -> list[Status]:
        return [each for each in self.in_state(statuses) if self.tags.issubset(each.instance.tags)]


class _Routes(Resource):
    isLeaf = True

    def __init__(self, catalog: Catalog, clock: IReactorTime) -> None:
        super().__init__()
        self._catalog = catalog
        self._clock = clock

    def render_GET(self, request: Request) -> bytes | int:
        path = [each.decode(errors="replace") for each in request.postpath or () if each]
        catalog = self._catalog
        if not catalog.is_loaded:  # an empty list would make Prometheus forget its targets
            return _json(request, {"error": "the services have not been read yet"}, 503)
        try:
            query = _Query.parse(request.uri)
        except ValueError as error:
            return _json(request, {"error": str(error)}, 400)
        match path:
            case ["health"]:
                return _json(request, {"is_current": catalog.is_current})
            case ["services"]:
                names = [name for name in catalog.names() if query.in_state(catalog.statuses(name))]
                return _json(request, {name: len(self._selected(name, query)) for name in names})
            case ["services", name]:
                return self._instances(request, name.lower(), query)
            case ["instances"]:
                return self._instances(request, query.service, query)
            case ["prometheus"]:
                statuses = self._selected(query.service, query)
                return _json(request, [_target(each) for each in statuses if each.instance.port and each.is_registered])
        return _json(request, {"error": f"the paths are {_PATHS}"}, 404)

    def _instances(self, request: Request, service: str, query: _Query) -> bytes | int:
        """The instances of a service, or without a name, of all services."""

        def index() -> int:
            return self._catalog.index(service) if service else self._catalog.latest_index

        def shown() -> object:
            statuses = self._selected(service, query)
            return statuses if query.states else [each.instance for each in statuses]

        def body() -> bytes:
            statuses = self._selected(service, query)
            instances = [described_status(each) if query.states else described(each.instance) for each in statuses]
            return _json(request, {"index": index(), "instances": instances})

        async def answer_later() -> None:
            try:
                await self._until_different(service, shown, query.wait_s)
            except CancelledError:
                return  # the client has left
            request.write(body())
            request.finish()

        if query.index != index():
            return body()
        finished = request.notifyFinish()
        answering = Deferred.fromCoroutine(answer_later())
        finished.addErrback(lambda _: answering.cancel())
        return NOT_DONE_YET

    async def _until_different(self, service: str, shown: Callable[[], object], wait_s: float) -> None:
        """A change that the client would not see, such as new output of a failing check, does not end its wait."""

        async def changed() -> None:
            before = shown()
            while shown() == before:
                await self._catalog.when_changed(service)

        await first_of(Deferred.fromCoroutine(changed()), deferLater(self._clock, wait_s))

    def _selected(self, service: str, query: _Query) -> list[Status]:
        names = [service] if service else self._catalog.names()
        return query.selected(each for name in names for each in self._catalog.statuses(name))


def _target(status: Status) -> dict[str, Any]:
    """The tags have commas at both ends, as Consul's do, so that a rule can match ``.*,v2,.*``."""
    instance = status.instance
    labels = {
        "service": instance.service,
        f"{_LABEL}tags": f",{','.join(instance.tags)},",
        f"{_LABEL}weight": str(instance.weight),
        f"{_LABEL}state": status.state.value,
    }
    return {"targets": [instance.address], "labels": labels | _metadata_labels(instance.meta)}


def _metadata_labels(meta: Mapping[str, str]) -> dict[str, str]:
    """The name of a label cannot have a dash. Of ``a-b`` and ``a_b``, the latter sorts last, and so keeps its label."""
    return {f"{_LABEL}metadata_{name.replace('-', '_')}": meta[name] for name in sorted(meta)}


def _json(request: Request, value: object, status: int = 200) -> bytes:
    request.setResponseCode(status)
    request.setHeader(b"Content-Type", b"application/json")
    try:
        return orjson.dumps(value, option=orjson.OPT_APPEND_NEWLINE)
    except orjson.JSONEncodeError:  # a check's output or a reason has half of a surrogate pair
        return json.dumps(value).encode() + b"\n"
