"""The gRPC health service, for load balancers and probes.

As in etcd 3.5, the only known service name is the empty one, and a member is SERVING even without a leader or with
alarms. Use ``/readyz`` to detect those. Unlike in etcd, a member that cannot write or apply is NOT_SERVING.

Whether the other members can write makes no difference. If it did, the status would return to SERVING whenever the
leader is lost.

Sources: grpc/grpc ``doc/health-checking.md``; etcd ``server/etcdserver/api/v3rpc/grpc.go``, Server.
"""

from collections.abc import Callable
from typing import Final

from twistedkv.errors import Code, RPCError
from twistedkv.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse
from twistedkv.pb.methods import OPEN, Method, StreamingKind
from twistedkv.protocols.rpc import Call, ServerMethod

_SERVICE: Final = "/grpc.health.v1.Health"
_CHECK: Final = Method(f"{_SERVICE}/Check", HealthCheckRequest, HealthCheckResponse, access=OPEN)
_LIST: Final = Method(f"{_SERVICE}/List", HealthListRequest, HealthListResponse, access=OPEN)
_WATCH: Final = Method(
    f"{_SERVICE}/Watch", HealthCheckRequest, HealthCheckResponse, access=OPEN, kind=StreamingKind.SERVER_STREAM
)

_SERVING: Final = HealthCheckResponse(status=HealthCheckResponse.SERVING)
_NOT_SERVING: Final = HealthCheckResponse(status=HealthCheckResponse.NOT_SERVING)
_SERVICE_UNKNOWN: Final = HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN)

Observe = Callable[[Callable[[], None]], Callable[[], None]]
"""Registers an observer, and returns the function that removes it."""


def health_methods(*, is_serving: Callable[[], bool], observe: Observe | None) -> list[ServerMethod]:
    """The methods of the service, for the method table.

    Args:
        observe: registers an observer that is called when the result of ``is_serving`` may have changed. None if that
            result never changes.
    """

    def status() -> HealthCheckResponse:
        return _SERVING if is_serving() else _NOT_SERVING

    def check(call: Call) -> None:
        if HealthCheckRequest.FromString(call.message).service:
            raise RPCError(Code.NOT_FOUND, "unknown service")
        call.reply(status().SerializeToString())

    def list_all(call: Call) -> None:
        call.reply(HealthListResponse(statuses={"": status()}).SerializeToString())

    def watch(call: Call) -> None:
        """Send the status now, and whenever it changes."""
        if HealthCheckRequest.FromString(call.message).service:
            call.send(_SERVICE_UNKNOWN.SerializeToString())
            return
        sent: HealthCheckResponse | None = None

        def send_if_changed() -> None:
            nonlocal sent
            if status() is not sent and not call.done:
                sent = status()
                call.send(sent.SerializeToString())

        if observe is not None:
            call.on_cancel = observe(send_if_changed)
        send_if_changed()

    return [ServerMethod(_CHECK, check), ServerMethod(_LIST, list_all), ServerMethod(_WATCH, watch)]
