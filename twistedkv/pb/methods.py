"""The methods of etcd's gRPC API, each declared once.

The server, the checks of permissions, the JSON gateway and the client library read these declarations. To add a method,
add it to ``rpc.proto``, run ``make generate``, declare it here, and add its handler to a service in
``twistedkv/api/services/``.
"""

from dataclasses import KW_ONLY, dataclass, replace
from enum import Enum

from google.protobuf.message import DecodeError, Message

from twistedkv.errors import Code, RPCError
from twistedkv.pb import certificates_pb2 as pki
from twistedkv.pb import diagnosis_pb2 as diagnosis
from twistedkv.pb import history_pb2 as history
from twistedkv.pb import quotas_pb2 as quotas
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb import v3election_pb2 as election
from twistedkv.pb import v3lock_pb2 as lock


class StreamingKind(Enum):
    """Whether the client, and whether the server sends a stream of messages."""

    UNARY = (False, False)
    SERVER_STREAM = (False, True)
    CLIENT_STREAM = (True, False)
    BIDI = (True, True)

    @property
    def has_request_stream(self) -> bool:
        """Whether the client sends a stream of messages."""
        return self.value[0]


class RequiredAccess(Enum):
    """What a caller needs once authentication is enabled."""

    OPEN = "anyone who can connect"
    OPTIONAL = "any valid user, or none"
    IDENTITY = "any valid user"
    KEYS = "the permissions of the keys in the request"
    ADMIN = "the root role"


OPEN, OPTIONAL, IDENTITY, KEYS, ADMIN = RequiredAccess


@dataclass(frozen=True, eq=False)
class Method[Q: Message, R: Message]:
    """A method of the gRPC API, with requests of type ``Q`` and responses of type ``R``.

    Attributes:
        path: such as "/etcdserverpb.KV/Put".
        json_paths: its paths at the JSON gateway, below ``/v3/``.
        repeatable: the request may be sent again if the connection was lost before the response arrived. Otherwise it
            could be carried out twice. Source: etcd ``client/v3/retry.go``.
    """

    path: str
    request: type[Q]
    response: type[R]
    repeatable: bool = False
    _: KW_ONLY
    access: RequiredAccess = RequiredAccess.ADMIN
    kind: StreamingKind = StreamingKind.UNARY
    json_paths: tuple[str, ...] = ()

    def decode(self, reply: bytes) -> R:
        """Parse a response.

        Raises:
            RPCError: the response is not of the right type.
        """
        try:
            return self.response.FromString(reply)
        except DecodeError as error:
            raise RPCError(Code.INTERNAL, f"the server's response is not a {self.response.__name__}") from error


def _once[Q: Message, R: Message](
    name: str, request: type[Q], response: type[R], access: RequiredAccess, *json_paths: str
) -> Method[Q, R]:
    """A method whose request must not be sent twice."""
    service, _, method = name.partition("/")
    file = request.DESCRIPTOR.file
    rpc = file.services_by_name[service].methods_by_name[method]
    kind = StreamingKind((rpc.client_streaming, rpc.server_streaming))
    return Method(f"/{file.package}.{name}", request, response, access=access, kind=kind, json_paths=json_paths)


def _retried[Q: Message, R: Message](
    name: str, request: type[Q], response: type[R], access: RequiredAccess, *json_paths: str
) -> Method[Q, R]:
    """A method whose request may be sent again; see :attr:`Method.repeatable`."""
    return replace(_once(name, request, response, access, *json_paths), repeatable=True)


RANGE = _retried("KV/Range", pb.RangeRequest, pb.RangeResponse, KEYS, "kv/range")
PUT = _once("KV/Put", pb.PutRequest, pb.PutResponse, KEYS, "kv/put")
DELETE_RANGE = _once("KV/DeleteRange", pb.DeleteRangeRequest, pb.DeleteRangeResponse, KEYS, "kv/deleterange")
TXN = _once("KV/Txn", pb.TxnRequest, pb.TxnResponse, KEYS, "kv/txn")
RANGE_STREAM = _retried("KV/RangeStream", pb.RangeRequest, pb.RangeStreamResponse, KEYS)  # This is new in etcd 3.7.
COMPACT = _once("KV/Compact", pb.CompactionRequest, pb.CompactionResponse, ADMIN, "kv/compaction")

WATCH = _retried("Watch/Watch", pb.WatchRequest, pb.WatchResponse, KEYS, "watch")

LEASE_GRANT = _retried("Lease/LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse, IDENTITY, "lease/grant")
LEASE_REVOKE = _retried(
    "Lease/LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse, KEYS, "lease/revoke", "kv/lease/revoke"
)
LEASE_KEEP_ALIVE = _retried(
    "Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse, KEYS, "lease/keepalive"
)
LEASE_TIME_TO_LIVE = _retried(
    "Lease/LeaseTimeToLive",
    pb.LeaseTimeToLiveRequest,
    pb.LeaseTimeToLiveResponse,
    KEYS,
    "lease/timetolive",
    "kv/lease/timetolive",
)
LEASE_LEASES = _retried(
    "Lease/LeaseLeases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse, IDENTITY, "lease/leases", "kv/lease/leases"
)

MEMBER_ADD = _once("Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse, ADMIN, "cluster/member/add")
MEMBER_REMOVE = _once(
    "Cluster/MemberRemove", pb.MemberRemoveRequest, pb.MemberRemoveResponse, ADMIN, "cluster/member/remove"
)
MEMBER_UPDATE = _once(
    "Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MemberUpdateResponse, ADMIN, "cluster/member/update"
)
MEMBER_LIST = _retried(
    "Cluster/MemberList", pb.MemberListRequest, pb.MemberListResponse, IDENTITY, "cluster/member/list"
)
MEMBER_PROMOTE = _once(
    "Cluster/MemberPromote", pb.MemberPromoteRequest, pb.MemberPromoteResponse, ADMIN, "cluster/member/promote"
)

ALARM = _retried("Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse, IDENTITY, "maintenance/alarm")
STATUS = _retried("Maintenance/Status", pb.StatusRequest, pb.StatusResponse, IDENTITY, "maintenance/status")
DEFRAGMENT = _retried(
    "Maintenance/Defragment", pb.DefragmentRequest, pb.DefragmentResponse, ADMIN, "maintenance/defragment"
)
HASH_KV = _retried("Maintenance/HashKV", pb.HashKVRequest, pb.HashKVResponse, ADMIN, "maintenance/hashkv")
HASH = _retried("Maintenance/Hash", pb.HashRequest, pb.HashResponse, ADMIN, "maintenance/hash")
SNAPSHOT = _retried("Maintenance/Snapshot", pb.SnapshotRequest, pb.SnapshotResponse, ADMIN, "maintenance/snapshot")
MOVE_LEADER = _retried(
    "Maintenance/MoveLeader", pb.MoveLeaderRequest, pb.MoveLeaderResponse, ADMIN, "maintenance/transfer-leadership"
)
DOWNGRADE = _retried("Maintenance/Downgrade", pb.DowngradeRequest, pb.DowngradeResponse, ADMIN, "maintenance/downgrade")

AUTHENTICATE = _retried("Auth/Authenticate", pb.AuthenticateRequest, pb.AuthenticateResponse, OPEN, "auth/authenticate")
AUTH_ENABLE = _once("Auth/AuthEnable", pb.AuthEnableRequest, pb.AuthEnableResponse, ADMIN, "auth/enable")
AUTH_DISABLE = _once("Auth/AuthDisable", pb.AuthDisableRequest, pb.AuthDisableResponse, ADMIN, "auth/disable")
# Clients without a user may ask whether they need one, and users about themselves and their roles.
AUTH_STATUS = _retried("Auth/AuthStatus", pb.AuthStatusRequest, pb.AuthStatusResponse, OPTIONAL, "auth/status")
USER_ADD = _once("Auth/UserAdd", pb.AuthUserAddRequest, pb.AuthUserAddResponse, ADMIN, "auth/user/add")
USER_GET = _retried("Auth/UserGet", pb.AuthUserGetRequest, pb.AuthUserGetResponse, IDENTITY, "auth/user/get")
USER_LIST = _retried("Auth/UserList", pb.AuthUserListRequest, pb.AuthUserListResponse, ADMIN, "auth/user/list")
USER_DELETE = _once("Auth/UserDelete", pb.AuthUserDeleteRequest, pb.AuthUserDeleteResponse, ADMIN, "auth/user/delete")
USER_CHANGE_PASSWORD = _once(
    "Auth/UserChangePassword",
    pb.AuthUserChangePasswordRequest,
    pb.AuthUserChangePasswordResponse,
    ADMIN,
    "auth/user/changepw",
)
USER_GRANT_ROLE = _once(
    "Auth/UserGrantRole", pb.AuthUserGrantRoleRequest, pb.AuthUserGrantRoleResponse, ADMIN, "auth/user/grant"
)
USER_REVOKE_ROLE = _once(
    "Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest, pb.AuthUserRevokeRoleResponse, ADMIN, "auth/user/revoke"
)
ROLE_ADD = _once("Auth/RoleAdd", pb.AuthRoleAddRequest, pb.AuthRoleAddResponse, ADMIN, "auth/role/add")
ROLE_GET = _retried("Auth/RoleGet", pb.AuthRoleGetRequest, pb.AuthRoleGetResponse, IDENTITY, "auth/role/get")
ROLE_LIST = _retried("Auth/RoleList", pb.AuthRoleListRequest, pb.AuthRoleListResponse, ADMIN, "auth/role/list")
ROLE_DELETE = _once("Auth/RoleDelete", pb.AuthRoleDeleteRequest, pb.AuthRoleDeleteResponse, ADMIN, "auth/role/delete")
ROLE_GRANT_PERMISSION = _once(
    "Auth/RoleGrantPermission",
    pb.AuthRoleGrantPermissionRequest,
    pb.AuthRoleGrantPermissionResponse,
    ADMIN,
    "auth/role/grant",
)
ROLE_REVOKE_PERMISSION = _once(
    "Auth/RoleRevokePermission",
    pb.AuthRoleRevokePermissionRequest,
    pb.AuthRoleRevokePermissionResponse,
    ADMIN,
    "auth/role/revoke",
)

LOCK = _once("Lock/Lock", lock.LockRequest, lock.LockResponse, KEYS, "lock/lock")
UNLOCK = _once("Lock/Unlock", lock.UnlockRequest, lock.UnlockResponse, KEYS, "lock/unlock")

CAMPAIGN = _once("Election/Campaign", election.CampaignRequest, election.CampaignResponse, KEYS, "election/campaign")
PROCLAIM = _once("Election/Proclaim", election.ProclaimRequest, election.ProclaimResponse, KEYS, "election/proclaim")
LEADER = _once("Election/Leader", election.LeaderRequest, election.LeaderResponse, KEYS, "election/leader")
OBSERVE = _once("Election/Observe", election.LeaderRequest, election.LeaderResponse, KEYS, "election/observe")
RESIGN = _once("Election/Resign", election.ResignRequest, election.ResignResponse, KEYS, "election/resign")

# Only twistedkv has these methods.
TIMES = _retried("History/Times", history.TimesRequest, history.TimesResponse, IDENTITY, "history/times")
AUTHORS = _retried("History/Authors", history.AuthorsRequest, history.AuthorsResponse, KEYS, "history/authors")
CHANGES = _retried("History/Changes", history.ChangesRequest, history.ChangesResponse, KEYS, "history/changes")
INSPECT = _retried("Diagnosis/Inspect", diagnosis.InspectRequest, diagnosis.InspectResponse, IDENTITY)
REHEARSE = _retried("Diagnosis/Rehearse", diagnosis.RehearseRequest, diagnosis.RehearseResponse, ADMIN)
SET_QUOTA = _retried("Quotas/Set", quotas.SetQuotaRequest, quotas.SetQuotaResponse, ADMIN, "quota/set")
LIST_QUOTAS = _retried("Quotas/List", quotas.ListQuotasRequest, quotas.ListQuotasResponse, IDENTITY, "quota/list")

# Only twistedkv has these methods, too. Their service also checks the caller's certificate.
INVITE = _once("Certificates/Invite", pki.InviteRequest, pki.InviteResponse, ADMIN)
REDEEM = _retried("Certificates/Redeem", pki.RedeemRequest, pki.RedeemResponse, OPEN)
RENEW = _retried("Certificates/Renew", pki.RenewRequest, pki.RenewResponse, OPEN)
LIST_CERTIFICATES = _retried("Certificates/List", pki.ListRequest, pki.RegisterResponse, ADMIN)
REVOKE = _once("Certificates/Revoke", pki.RevokeRequest, pki.RegisterResponse, ADMIN)
ROTATE = _once("Certificates/Rotate", pki.RotateRequest, pki.RegisterResponse, ADMIN)
ADOPT = _retried("Certificates/Adopt", pki.AdoptRequest, pki.RegisterResponse, ADMIN)

# Calls of these methods go on until their client ends them.
ENDLESS_PATHS = frozenset(method.path for method in (WATCH, LEASE_KEEP_ALIVE, OBSERVE))
