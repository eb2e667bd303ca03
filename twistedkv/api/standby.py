"""The answers of a process that does not serve: a standby, or a member that starts, is repaired or has no quorum.

Every call is refused at once, so that clients with both addresses use the other one. Load balancers see from
``/readyz``, ``/health`` or the gRPC health service that this process does not serve. Liveness probes pass, because a
restart would not help. Load balancers also use ``/health?serializable=true``, so it fails on the client port.
"""

from collections.abc import Callable
from dataclasses import dataclass

from twistedkv.api.http.endpoints import METRICS_TEXT, Query, health_response, is_serializable, version_response
from twistedkv.api.services.health import health_methods
from twistedkv.errors import STANDBY, HealthFailure, KVError, NoLeaderError, NotServingError
from twistedkv.gocompat.jsontext import go_string
from twistedkv.pb import methods
from twistedkv.pb.methods import Method
from twistedkv.protocols.http import ERROR_TEXT, CompleteResponse, error_text
from twistedkv.protocols.rpc import Call, MethodTable, ServerMethod
from twistedkv.state.cluster.versions import SERVER_VERSION

_STANDBY_METRIC = b"# HELP twistedkv_standby State of this standby.\n# TYPE twistedkv_standby gauge\n"


def refused_methods(error: KVError | None = None) -> MethodTable:
    """All methods of the API, which refuse every call, and the health service, which says that nothing is served.

    Args:
        error: the error of each call. The default says that another process serves.
    """

    def refuse(call: Call) -> None:
        call.fail(error or NotServingError())

    declared = [method for method in vars(methods).values() if isinstance(method, Method)]
    return MethodTable(
        [
            *(ServerMethod(method, refuse) for method in declared),
            *health_methods(is_serving=lambda: False, observe=None),
        ]
    )


def leaderless_methods() -> MethodTable:
    """The methods of a member that waits for a leader, all of which refuse their calls.

    Methods that clients retry on another member after any outage report that there is no leader. The others fail as in
    :func:`refused_methods`.
    """
    others, with_reason = refused_methods(), refused_methods(NoLeaderError())
    for method in (methods.AUTHENTICATE, methods.MEMBER_LIST, methods.RANGE, methods.STATUS):
        others.by_path[method.path] = with_reason.by_path[method.path]
    return others


@dataclass(frozen=True)
class LeaderlessEndpoints:
    """Answers the HTTP requests to a member that has started, and finds no leader to catch up with.

    Args:
        exposition: returns the text of ``/metrics``.
    """

    exposition: Callable[[], bytes]
    on_client_port: bool = False

    async def answer(self, method: str, path: str, query: Query) -> CompleteResponse:
        """Answer one request."""
        if path == "/metrics":
            return CompleteResponse(200, METRICS_TEXT, self.exposition())
        return _alive_but_not_serving(path, query, HealthFailure.NO_LEADER, on_client_port=self.on_client_port)


@dataclass(frozen=True)
class StandbyEndpoints:
    """Answers the HTTP requests to a standby that are not for the JSON gateway.

    Args:
        reason: returns why this process does not serve.
        exposition: returns the text of ``/metrics``.
    """

    reason: Callable[[], str]
    exposition: Callable[[], bytes]
    on_client_port: bool = False

    async def answer(self, method: str, path: str, query: Query) -> CompleteResponse:
        """Answer one request."""
        match path:
            case "/metrics":
                state = f"twistedkv_standby{{state={go_string(self.reason())}}} 1\n"
                return CompleteResponse(200, METRICS_TEXT, self.exposition() + _STANDBY_METRIC + state.encode())
            case "/version":
                return version_response(SERVER_VERSION, "")
        return _alive_but_not_serving(path, query, STANDBY + self.reason(), on_client_port=self.on_client_port)


class RepairEndpoints:
    """Answers probes while the member checks or replaces its database, and refuses everything else."""

    async def answer(self, method: str, path: str, query: Query) -> CompleteResponse:
        """Answer one request."""
        reason = f"{HealthFailure.REPAIRING}: this member examines or heals its database"
        return _alive_but_not_serving(path, query, reason)


class StartEndpoints:
    """Answers probes while the member loads its data or joins its cluster, and refuses everything else."""

    async def answer(self, method: str, path: str, query: Query) -> CompleteResponse:
        """Answer one request."""
        return _alive_but_not_serving(path, query, f"{HealthFailure.STARTING}: this member does not serve clients yet")


def _alive_but_not_serving(path: str, query: Query, reason: str, *, on_client_port: bool = False) -> CompleteResponse:
    match path:
        case "/livez" | "/livez/serializable_read":
            return CompleteResponse(200, ERROR_TEXT, b"ok\n")
        case "/health":
            return health_response("" if is_serializable(query) and not on_client_port else reason)
        case "/readyz":
            return error_text(503, f"[-]{reason}\n")
    return error_text(503, reason)
