"""``/v1/session/``: Consul's routes for sessions."""

from http import HTTPStatus
from typing import Final

from twistedkv.agent.http.consul.query import ConsulQuery, ConsulRequestError
from twistedkv.agent.http.consul.sessions.definitions import Session
from twistedkv.agent.http.consul.sessions.store import ClusterSessions

SESSION_WRITES: Final = ("create", "renew", "destroy")
SESSION_READS: Final = ("info", "list", "node")


class SessionRoutes:
    """Serves ``/v1/session/ROUTE/NAME``. The methods return JSON, and raise ConsulRequestError or a KVError."""

    def __init__(self, store: ClusterSessions) -> None:
        self._store = store

    async def write(self, route: str, session_id: str, body: bytes) -> object:
        """Answer one of :data:`SESSION_WRITES`."""
        if route == "create":
            return {"ID": await self._store.create(Session.parse(body, self._store.node))}
        if not session_id:
            raise ConsulRequestError("Missing session")
        if route == "destroy":
            await self._store.destroy(session_id)
            return True
        if (found := await self._store.renew(session_id)) is None:
            raise ConsulRequestError(f"Session id '{session_id}' not found", HTTPStatus.NOT_FOUND)
        return [found.fields()]

    async def read(self, route: str, name: str, query: ConsulQuery, wait_s: float) -> tuple[int, object]:
        """Answer one of :data:`SESSION_READS`, with an index. A blocking query waits up to ``wait_s`` for a change."""
        if route != "list" and not name:
            raise ConsulRequestError("Missing session" if route == "info" else "Missing node name")
        session_id = name if route == "info" else ""
        found, index = await self._store.read(session_id)
        if 0 < query.index <= index:
            has_changed = await self._store.until_changed(session_id, query.index, wait_s)
            found, index = await self._store.read(session_id) if has_changed else (found, query.index)
        return index, [each.fields() for each in found if route != "node" or each.session.is_on(name)]
