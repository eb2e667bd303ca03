"""Limits workloads, the clients with a certificate from ``--workload-ca-file``, to the rights of their own user.

That CA signs for every workload of a platform, so its certificate alone opens nothing. A workload is served only while
authentication is enabled and its SPIFFE ID is a user. The rest of the member sees neither its certificate nor its
common name; see :class:`~twistedkv.protocols.rpc.CallPeer`.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final
from weakref import WeakSet

from twistedkv.api.http.gateway import PREFIXES
from twistedkv.api.http.site import HTTPSite
from twistedkv.api.rest.site import OPENAPI_PATH, is_api_path
from twistedkv.errors import Code, RPCError
from twistedkv.pb.methods import AUTHENTICATE, RENEW, RequiredAccess
from twistedkv.protocols.http import NO_FIELDS, FixedHandler, RequestHead, Route, bodiless, error_text
from twistedkv.protocols.port import AcceptedConnection
from twistedkv.protocols.rpc import Call, Handler, ServerMethod
from twistedkv.protocols.tls.spiffe import SCHEME
from twistedkv.state.auth.store import AuthStore

_CERTIFICATES: Final = RENEW.path.removesuffix("Renew")  # The paths of the Certificates service begin with this.
_FORBIDDEN: Final = bodiless(FixedHandler(error_text(403, "twistedkv: this workload may not use this path")), NO_FIELDS)


class WorkloadAccess:
    """Decides which workloads are served.

    Args:
        connections: returns the open connections of the client ports.
    """

    def __init__(self, auth: AuthStore, connections: Callable[[], Iterable[AcceptedConnection]]) -> None:
        self._auth = auth
        self._connections = connections
        self._admitted: set[str] = set()  # The IDs that were admitted after the last change.
        self._calls: WeakSet[Call] = WeakSet()  # The workloads' calls for keys. Some may have finished.

    def start(self) -> None:
        """Begin to follow the changes of users."""
        self._admitted = {name for name in self._auth.user_names() if name.startswith(SCHEME) and self._auth.enabled}
        self._auth.on_changed.append(self._auth_changed)

    def stop(self) -> None:
        """Undo :meth:`start`. May be called twice."""
        with suppress(ValueError):
            self._auth.on_changed.remove(self._auth_changed)

    def admits(self, workload: str) -> bool:
        """Whether the workload with this SPIFFE ID is served now."""
        return self._auth.enabled and self._auth.has_user(workload)

    def check(self, method: ServerMethod, handler: Handler) -> Handler:
        """Wrap ``handler`` so that it refuses the calls that a workload may not make."""

        def checked(call: Call) -> None:
            if call.peer.workload:
                if reason := self._refusal(call):
                    raise RPCError(Code.PERMISSION_DENIED, f"twistedkv: the workload {call.peer.workload} {reason}")
                if method.access is RequiredAccess.KEYS:
                    self._calls.add(call)
            handler(call)

        return checked

    def _auth_changed(self) -> None:
        """Disconnect the workloads that have gained or lost access, before any later entry of the log is applied."""
        workloads = (name for name in self._auth.affected_users if name.startswith(SCHEME))
        changed = {name for name in workloads if self.admits(name) != (name in self._admitted)}
        if not changed:
            return
        self._admitted ^= changed
        for connection in self._connections():
            if connection.workload in changed:
                if connection.workload in self._admitted:
                    connection.go_away()  # Its WorkloadSite is outdated.
                else:
                    connection.abort()
        if not self._auth.enabled:  # A call that waits for its permission check would now pass it.
            for call in list(self._calls):
                call.interrupt(RPCError(Code.CANCELLED, "the client was disconnected"))

    def _refusal(self, call: Call) -> str:
        if not self._auth.enabled:
            return "has no access while authentication is disabled"
        if not self._auth.has_user(call.peer.workload):
            return "is not a user of the cluster"
        if call.head.credentials or call.method.path == AUTHENTICATE.path:
            return "is identified by its certificate, and cannot use a password or a token"
        if call.method.path.startswith(_CERTIFICATES):
            return "cannot invite, or list, renew or revoke certificates"
        return ""


class WorkloadSite:
    """A port's site for workloads, which never has the v2 API.

    Args:
        is_admitted: if False, only the JSON gateway and the HTTP API remain. Their calls are refused with the reason.
    """

    def __init__(self, site: HTTPSite, is_admitted: bool) -> None:
        self._site = replace(site, v2=None) if is_admitted else replace(site, v2=None, endpoints=None, console=None)
        self._is_admitted = is_admitted
        self.date = site.date

    def find(self, head: RequestHead, secure: bool) -> Route:
        """See :class:`~twistedkv.protocols.http.Site`."""
        path = head.target.partition("?")[0]
        makes_calls = path.startswith(PREFIXES) or (is_api_path(path) and path != OPENAPI_PATH)
        is_allowed = makes_calls or (self._is_admitted and not path.startswith("/v2/"))
        return self._site.find(head, secure) if is_allowed else _FORBIDDEN
