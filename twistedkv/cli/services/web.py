"""The services as JSON over HTTP: for programs, with a long poll, and for Prometheus' HTTP discovery."""

from __future__ import annotations

from io import BytesIO
from typing import Any, Final

import orjson
from twisted.internet.interfaces import IReactorTime
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from twistedkv.cli.services.consul.resource import DEFAULT_DATACENTER, ConsulAPI
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.kv.instances import Instance
from twistedkv.gocompat.durations import parse_duration_s

MAX_WAIT_S: Final = 600.0
_IDLE_S: Final = 120  # longer than the time between two questions of Prometheus


def described(instance: Instance) -> dict[str, Any]:
    """An instance for JSON."""
    since = instance.since and instance.since.isoformat(timespec="seconds")
    names = ("service", "address", "host", "port", "tags", "meta", "weight")
    return {**{name: getattr(instance, name) for name in names}, "since": since}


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
    """Drops the body, which Twisted would keep in a file however large it is."""

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()

    def handleContentChunk(self, data: bytes) -> None:
        pass


class _Routes(Resource):
    isLeaf = True

    def __init__(self, catalog: Catalog, clock: IReactorTime) -> None:
        super().__init__()
        self._catalog = catalog
        self._clock = clock

    def render_GET(self, request: Request) -> bytes | int:
        query = {
            name.decode("latin-1"): values[-1].decode(errors="replace") for name, values in (request.args or {}).items()
        }
        path = [each.decode(errors="replace") for each in request.postpath or () if each]
        catalog, tag = self._catalog, query.get("tag", "")
        if not catalog.is_loaded:  # an empty list would make Prometheus forget its targets
            return _json(request, {"error": "the services have not been read yet"}, 503)
        match path:
            case ["health"]:
                return _json(request, {"is_current": catalog.is_current})
            case ["services"]:
                return _json(request, {name: len(self._instances(name, tag)) for name in catalog.names()})
            case ["services", name]:
                return self._service(request, name.lower(), query)
            case ["prometheus"]:
                names = [query["service"].lower()] if query.get("service") else catalog.names()
                return _json(
                    request, [_target(each) for name in names for each in self._instances(name, tag) if each.port]
                )
        return _json(request, {"error": "the paths are /services, /services/NAME, /prometheus and /health"}, 404)

    def _service(self, request: Request, name: str, query: dict[str, str]) -> bytes | int:
        is_open = True

        def body() -> bytes:
            instances = [described(each) for each in self._instances(name, query.get("tag", ""))]
            return _json(request, {"index": self._catalog.index(name), "instances": instances})

        def answer(_: object) -> None:
            if is_open:
                request.write(body())
                request.finish()

        def lost(_: object) -> None:
            nonlocal is_open
            is_open = False
            waiting.cancel()

        try:
            index, wait_s = int(query.get("index") or -1), parse_duration_s(query.get("wait") or "1m")
        except ValueError:
            return _json(request, {"error": "index must be a number, and wait a duration such as 30s"}, 400)
        if index != self._catalog.index(name):
            return body()
        waiting = self._catalog.when_changed(name)
        waiting.addTimeout(min(max(wait_s, 0), MAX_WAIT_S), self._clock).addBoth(answer)
        request.notifyFinish().addErrback(lost)
        return NOT_DONE_YET

    def _instances(self, name: str, tag: str) -> list[Instance]:
        return [each for each in self._catalog.instances(name) if not tag or tag in each.tags]


def _target(instance: Instance) -> dict[str, Any]:
    """The tags have commas at both ends, as Consul's do, so that a rule can match ``.*,v2,.*``."""
    labels = {"service": instance.service, "__meta_twistedkv_tags": f",{','.join(instance.tags)},"}
    return {"targets": [instance.address], "labels": labels}


def _json(request: Request, value: object, status: int = 200) -> bytes:
    request.setResponseCode(status)
    request.setHeader(b"Content-Type", b"application/json")
    return orjson.dumps(value, option=orjson.OPT_APPEND_NEWLINE)
