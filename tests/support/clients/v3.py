"""Small blocking clients: gRPC by grpcio with our own messages, the JSON gateway by ``http.client``.

Tests of the server use grpcio because its HTTP/2, gRPC and TLS are independent of ours. Both clients take the full gRPC
path of a method and protobuf messages, and both return a :class:`CallResult`.
"""

import http.client
import json
import socket
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import grpc
from google.protobuf import json_format
from google.protobuf.message import Message

from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb import v3election_pb2, v3lock_pb2

TIMEOUT_S = HANG_S
_MESSAGE_LIMIT = 64 << 20  # The client's own limit is high, so that it is the server that refuses large messages.


class Rpc(NamedTuple):
    """A method: its gRPC path, its path on the gateway (``None`` if it has none), and its messages."""

    path: str
    http_path: str | None
    request: type[Message]
    response: type[Message]


_TABLE = (
    Rpc("/etcdserverpb.KV/Range", "/v3/kv/range", pb.RangeRequest, pb.RangeResponse),
    Rpc("/etcdserverpb.KV/Put", "/v3/kv/put", pb.PutRequest, pb.PutResponse),
    Rpc("/etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange", pb.DeleteRangeRequest, pb.DeleteRangeResponse),
    Rpc("/etcdserverpb.KV/Txn", "/v3/kv/txn", pb.TxnRequest, pb.TxnResponse),
    Rpc("/etcdserverpb.KV/Compact", "/v3/kv/compaction", pb.CompactionRequest, pb.CompactionResponse),
    Rpc("/etcdserverpb.Cluster/MemberList", "/v3/cluster/member/list", pb.MemberListRequest, pb.MemberListResponse),
    Rpc("/etcdserverpb.Maintenance/Alarm", "/v3/maintenance/alarm", pb.AlarmRequest, pb.AlarmResponse),
    Rpc("/etcdserverpb.Maintenance/Status", "/v3/maintenance/status", pb.StatusRequest, pb.StatusResponse),
    Rpc(
        "/etcdserverpb.Maintenance/Defragment",
        "/v3/maintenance/defragment",
        pb.DefragmentRequest,
        pb.DefragmentResponse,
    ),
    Rpc("/etcdserverpb.Maintenance/HashKV", None, pb.HashKVRequest, pb.HashKVResponse),
    Rpc(
        "/etcdserverpb.Maintenance/MoveLeader",
        "/v3/maintenance/transfer-leadership",
        pb.MoveLeaderRequest,
        pb.MoveLeaderResponse,
    ),
    Rpc(
        "/etcdserverpb.Maintenance/Downgrade",
        "/v3/maintenance/downgrade",
        pb.DowngradeRequest,
        pb.DowngradeResponse,
    ),
    Rpc("/etcdserverpb.Lease/LeaseGrant", "/v3/lease/grant", pb.LeaseGrantRequest, pb.LeaseGrantResponse),
    Rpc("/etcdserverpb.Lease/LeaseRevoke", "/v3/lease/revoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse),
    Rpc(
        "/etcdserverpb.Lease/LeaseTimeToLive",
        "/v3/lease/timetolive",
        pb.LeaseTimeToLiveRequest,
        pb.LeaseTimeToLiveResponse,
    ),
    Rpc("/etcdserverpb.Lease/LeaseLeases", "/v3/lease/leases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse),
    Rpc("/v3lockpb.Lock/Lock", "/v3/lock/lock", v3lock_pb2.LockRequest, v3lock_pb2.LockResponse),
    Rpc("/v3lockpb.Lock/Unlock", "/v3/lock/unlock", v3lock_pb2.UnlockRequest, v3lock_pb2.UnlockResponse),
    *(
        Rpc(
            f"/v3electionpb.Election/{name}",
            f"/v3/election/{name.lower()}",
            getattr(v3election_pb2, f"{name}Request"),
            getattr(v3election_pb2, f"{name}Response"),
        )
        for name in ("Campaign", "Proclaim", "Leader", "Resign")
    ),
    *(
        Rpc(
            f"/etcdserverpb.Auth/{name}",
            f"/v3/auth/{path}",
            getattr(pb, f"{'Auth' if '/' in path else ''}{name}Request"),
            getattr(pb, f"{'Auth' if '/' in path else ''}{name}Response"),
        )
        for name, path in (
            ("Authenticate", "authenticate"),
            ("AuthEnable", "enable"),
            ("AuthDisable", "disable"),
            ("AuthStatus", "status"),
            ("UserAdd", "user/add"),
            ("UserGet", "user/get"),
            ("UserList", "user/list"),
            ("UserDelete", "user/delete"),
            ("UserChangePassword", "user/changepw"),
            ("UserGrantRole", "user/grant"),
            ("UserRevokeRole", "user/revoke"),
            ("RoleAdd", "role/add"),
            ("RoleGet", "role/get"),
            ("RoleList", "role/list"),
            ("RoleDelete", "role/delete"),
            ("RoleGrantPermission", "role/grant"),
            ("RoleRevokePermission", "role/revoke"),
        )
    ),
)
BY_REQUEST: dict[type[Message], Rpc] = {rpc.request: rpc for rpc in _TABLE}
"""The unary method that takes a message; the methods tested here are told apart by it."""

RANGE_STREAM = Rpc("/etcdserverpb.KV/RangeStream", None, pb.RangeRequest, pb.RangeStreamResponse)
WATCH = Rpc("/etcdserverpb.Watch/Watch", "/v3/watch", pb.WatchRequest, pb.WatchResponse)
KEEP_ALIVE = Rpc(
    "/etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse
)
OBSERVE = Rpc(
    "/v3electionpb.Election/Observe",
    "/v3/election/observe",
    v3election_pb2.LeaderRequest,
    v3election_pb2.LeaderResponse,
)
SNAPSHOT = Rpc(
    "/etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot", pb.SnapshotRequest, pb.SnapshotResponse
)
"""The streams; :mod:`tests.support.clients.streams` opens them."""


@dataclass(slots=True)
class CallResult:
    """The gRPC status and message of a response; from the gateway also the HTTP response."""

    code: int
    text: str
    message: Message | None
    http_status: int = 0
    headers: dict[str, str] = field(default_factory=dict)  # lower-case names
    body: bytes = b""


class GrpcioClient:
    """A gRPC connection."""

    token = ""  # of the user, sent with each request
    waits_for_connection = False  # until a call times out, instead of failing at once

    def __init__(self, server: ServerProcess) -> None:
        options = [
            ("grpc.max_send_message_length", _MESSAGE_LIMIT),
            ("grpc.max_receive_message_length", _MESSAGE_LIMIT),
            ("grpc.use_local_subchannel_pool", 1),  # else two clients of one process share a connection
            ("grpc.enable_http_proxy", 0),
            ("grpc.enable_retries", 0),  # a write is sent once
        ]
        if server.tls:
            files = (server.tls.ca, server.tls.client_key, server.tls.client_cert)
            credentials = grpc.ssl_channel_credentials(*(each.read_bytes() for each in files))
            self._channel = grpc.secure_channel(server.address, credentials, options)
        else:
            self._channel = grpc.insecure_channel(server.address, options)
        self._calls: dict[str, Any] = {}

    def call(self, request: Message, timeout_s: float = TIMEOUT_S) -> CallResult:
        """Call the method for ``request`` and return its result."""
        rpc = BY_REQUEST[type(request)]
        code, text, answer = self.call_raw(rpc.path, request.SerializeToString(), timeout_s)
        return CallResult(code, text, None if answer is None else rpc.response.FromString(answer))

    def call_raw(self, path: str, request: bytes, timeout_s: float = TIMEOUT_S) -> tuple[int, str, bytes | None]:
        """Send ``request`` to ``path``, and return the status code, its message, and the response if the call
        succeeded."""
        call = self._calls.get(path)
        if call is None:
            call = self._calls[path] = self._channel.unary_unary(path)
        try:
            metadata = (("token", self.token),) if self.token else None
            return 0, "", call(request, timeout=timeout_s, metadata=metadata, wait_for_ready=self.waits_for_connection)
        except grpc.RpcError as error:
            return error.code().value[0], error.details() or "", None

    def open(self, path: str, requests: Iterator[bytes]) -> Any:
        """Open a stream: an iterator of responses as bytes. ``requests`` is read in another thread."""
        metadata = (("token", self.token),) if self.token else None
        return self._channel.stream_stream(path)(requests, metadata=metadata)

    def close(self) -> None:
        """Close the connection."""
        self._channel.close()


def connect_http(server: ServerProcess, timeout_s: float) -> http.client.HTTPConnection:
    """Create an HTTP/1.1 connection to a server, which is opened by the first request."""
    if server.tls:
        context = server.tls.client_context("http/1.1")
        return http.client.HTTPSConnection(server.host, server.port, timeout=timeout_s, context=context)
    return http.client.HTTPConnection(server.host, server.port, timeout=timeout_s)


def http_get(server: ServerProcess, path: str) -> tuple[int, bytes]:
    """Status and body of the response to a request on a new connection."""
    with closing(connect_http(server, HANG_S)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read()


def to_json(request: Message) -> bytes:
    """The request as JSON for the gateway."""
    return json.dumps(json_format.MessageToDict(request, preserving_proto_field_name=True)).encode()


class GatewayClient:
    """A keep-alive connection to the JSON gateway."""

    token = ""  # of the user, sent with each request

    def __init__(self, server: ServerProcess, timeout_s: float = TIMEOUT_S) -> None:
        self._connection = connect_http(server, timeout_s)
        self._aborted = False

    def call(self, request: Message) -> CallResult:
        """Call the method for ``request`` over the gateway.

        Raises:
            ValueError: the gateway has no path to this method.
        """
        rpc = BY_REQUEST[type(request)]
        if rpc.http_path is None:
            raise ValueError(f"{rpc.path} cannot be reached over the gateway")
        authorization = (("Authorization", self.token),) if self.token else ()
        status, headers, answer = self.call_raw("POST", rpc.http_path, to_json(request), authorization)
        reply = CallResult(0, "", None, status, headers, answer)
        try:
            if status == 200:
                reply.message = json_format.Parse(answer, rpc.response())
            else:
                error = json.loads(answer)
                reply.code, reply.text = error["code"], error["message"]
        except (json_format.ParseError, ValueError, KeyError, TypeError) as error:
            reply.code, reply.text = -1, f"unreadable answer: {error}"
        return reply

    def call_raw(
        self, verb: str, path: str, body: bytes | None = None, headers: Sequence[tuple[str, str]] = ()
    ) -> tuple[int, dict[str, str], bytes]:
        """Make an HTTP request, and return status, headers by lower-case name, and body. Reconnects if necessary."""
        try:
            return self._exchange(verb, path, body, headers)
        except http.client.RemoteDisconnected, BrokenPipeError, ConnectionResetError:
            if self._aborted:
                raise
            self._connection.close()
            return self._exchange(verb, path, body, headers)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def abort(self) -> None:
        """Break the connection from another thread, so that the call in progress fails."""
        self._aborted = True
        if self._connection.sock is not None:
            with suppress(OSError):  # the server was first
                self._connection.sock.shutdown(socket.SHUT_RDWR)

    def _exchange(
        self, verb: str, path: str, body: bytes | None, headers: Sequence[tuple[str, str]]
    ) -> tuple[int, dict[str, str], bytes]:
        self._connection.request(verb, path, body, dict(headers))
        response = self._connection.getresponse()
        answer = response.read()
        return response.status, {name.lower(): value for name, value in response.getheaders()}, answer
