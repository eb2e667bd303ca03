"""A small client of Kubernetes' HTTP API, for several threads."""

import http.client
import json
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Any, Final
from urllib.parse import urlencode

from tests.kubernetes.processes import ApiServerProcess
from tests.support.servers.launchers.processes import HANG_S

Object = dict[str, Any]
"""An object, list or event of Kubernetes, as in its JSON."""

_Stream = tuple[http.client.HTTPSConnection, http.client.HTTPResponse]
_MERGE_PATCH: Final = "application/merge-patch+json"


class ApiError(Exception):
    """The API server has refused a request."""

    def __init__(self, status: Object) -> None:
        super().__init__(status.get("message"))
        self.code: int = status["code"]
        self.status = status


class KubernetesClient:
    """Each thread has a connection of its own, which is opened again when the API server has closed it."""

    def __init__(self, server: ApiServerProcess) -> None:
        self._server = server
        self._context = server.certificates.client_context("http/1.1")
        self._connections = threading.local()

    def create(self, path: str, body: Object) -> Object:
        """Create an object in the collection ``path``."""
        return self._json("POST", path, body)

    def get(self, path: str, **query: str | int) -> Object:
        """Read an object or a list."""
        return self._json("GET", f"{path}?{urlencode(query)}")

    def patch(self, path: str, body: Object) -> Object:
        """Merge ``body`` into an object."""
        return self._json("PATCH", path, body, _MERGE_PATCH)

    def delete(self, path: str) -> Object:
        """Delete an object."""
        return self._json("DELETE", path)

    def pages(self, path: str, limit: int) -> Iterator[Object]:
        """Read a list in pages of at most ``limit`` objects."""
        page = self.get(path, limit=limit)
        yield page
        while token := page["metadata"].get("continue"):
            page = self.get(path, limit=limit, **{"continue": token})
            yield page

    def watch(self, path: str, **query: str | int) -> ObjectWatch:
        """Watch a collection. Returns when the API server has accepted the watch."""

        def connect(version: str) -> _Stream:
            connection = self._connect()
            options = {"resourceVersion": version} if version else query
            connection.request("GET", f"{path}?{urlencode({'watch': 1, **options})}")
            response = connection.getresponse()
            if response.status != http.client.OK:
                raise ApiError(json.load(response))
            return connection, response

        watch = ObjectWatch(connect)
        watch.start()
        return watch

    def metrics(self, name: str) -> dict[str, float]:
        """Return the samples of a metric of the API server, by their labels."""
        lines = self._request("GET", "/metrics").decode().splitlines()
        samples = (line.removeprefix(name).rpartition(" ") for line in lines if line.startswith(f"{name}{{"))
        return {labels: float(value) for labels, _, value in samples}

    def _json(self, method: str, path: str, body: Object | None = None, kind: str = "application/json") -> Object:
        answer: Object = json.loads(self._request(method, path, body, kind))
        return answer

    def _request(self, method: str, path: str, body: Object | None = None, kind: str = "application/json") -> bytes:
        connection: http.client.HTTPSConnection | None = getattr(self._connections, "own", None)
        if connection is None:
            connection = self._connections.own = self._connect()
        was_open = connection.sock is not None
        try:
            connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": kind})
            response = connection.getresponse()
            answer = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()  # the next request opens it again
            if was_open and method == "GET" and isinstance(error, http.client.RemoteDisconnected):
                return self._request(method, path)  # it had been idle for too long
            raise
        if response.status >= http.client.BAD_REQUEST:
            raise ApiError(json.loads(answer))
        return answer

    def _connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self._server.port, timeout=HANG_S, context=self._context)


class ObjectWatch(threading.Thread):
    """Collects the events of a watch, and continues it if the API server closes it.

    The API server does that to clients that seem slow. On a busy machine, this can be any client.

    Args:
        connect: begins a watch after this resource version, or with the first event if it is empty.
    """

    def __init__(self, connect: Callable[[str], _Stream]) -> None:
        super().__init__(daemon=True)
        self._connect = connect
        self._stream = connect("")
        self._events: list[Object] = []
        self._changed = threading.Condition()
        self._closed = False
        self._failure: Exception | None = None

    def run(self) -> None:
        try:
            while not self._closed:
                with suppress(OSError, http.client.HTTPException):
                    self._read()
                if not self._closed:
                    version = self._events[-1]["object"]["metadata"]["resourceVersion"] if self._events else ""
                    self._stream = self._connect(version)
        except Exception as error:
            with self._changed:
                self._failure = error
                self._changed.notify_all()

    def _read(self) -> None:
        connection, response = self._stream
        with closing(connection):
            for line in response:
                event = json.loads(line)
                if event["type"] == "ERROR":
                    raise ApiError(event["object"])
                with self._changed:
                    self._events.append(event)
                    self._changed.notify_all()

    def wait_for(self, condition: Callable[[Sequence[Object]], bool], timeout_s: float = HANG_S) -> list[Object]:
        """Wait until all events so far fulfil a condition, and return them.

        Raises:
            AssertionError: they do not within the time, or the watch cannot be continued.
        """
        deadline_s = time.monotonic() + timeout_s
        with self._changed:
            while not condition(self._events):
                if self._failure is not None:
                    raise AssertionError(f"the watch failed after {len(self._events)} events") from self._failure
                if not self._changed.wait(deadline_s - time.monotonic()):
                    raise AssertionError(f"only {len(self._events)} events came: {self._events[-1:]}")
            return list(self._events)

    def close(self) -> None:
        """End the watch."""
        self._closed = True
        connection, _ = self._stream
        if connection.sock is not None:
            with suppress(OSError):  # the API server was faster
                connection.sock.shutdown(socket.SHUT_RDWR)
        self.join(HANG_S)
