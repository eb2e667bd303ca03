"""Who may call which method while authentication is enabled, compared with etcd 3.7."""

from collections.abc import Sequence
from typing import Final

import grpc
from google.protobuf.message import Message

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import Etcd37Process, TwistedkvProcess
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.methods import Method

OWN_LEASE, OTHER_LEASE = 7, 8  # Ann may write the keys of the first one only
PUT_DENIED: Final = pb.RequestOp(request_put=pb.PutRequest(key=b"k", lease=OTHER_LEASE))
PREVIOUS_DENIED: Final = pb.RequestOp(request_put=pb.PutRequest(key=b"w", prev_kv=True))
RANGE_DENIED: Final = pb.RequestOp(request_range=pb.RangeRequest(key=b"z"))
SETUP: Final[tuple[Message, ...]] = (
    pb.AuthUserAddRequest(name="root", password="pw"),
    pb.AuthRoleAddRequest(name="root"),
    pb.AuthUserGrantRoleRequest(user="root", role="root"),
    pb.AuthUserAddRequest(name="ann", password="pw"),
    pb.AuthRoleAddRequest(name="k"),
    pb.AuthUserGrantRoleRequest(user="ann", role="k"),
    pb.AuthRoleGrantPermissionRequest(
        name="k", perm=Permission(permType=Permission.READWRITE, key=b"k", range_end=b"l")
    ),
    pb.AuthRoleGrantPermissionRequest(name="k", perm=Permission(permType=Permission.WRITE, key=b"w")),
    pb.LeaseGrantRequest(ID=OWN_LEASE, TTL=10_000),
    pb.LeaseGrantRequest(ID=OTHER_LEASE, TTL=10_000),
    pb.PutRequest(key=b"k", lease=OWN_LEASE),
    pb.PutRequest(key=b"z", lease=OTHER_LEASE),
    pb.AuthEnableRequest(),
)
REQUESTS: Final[dict[Method[Message, Message], Sequence[Message]]] = {  # Other methods get an empty request.
    methods.RANGE: [pb.RangeRequest(key=b"k"), pb.RangeRequest(key=b"k", range_end=b"\0")],
    methods.RANGE_STREAM: [pb.RangeRequest(key=b"k"), pb.RangeRequest(key=b"k", range_end=b"\0")],
    methods.PUT: [
        pb.PutRequest(key=b"k", prev_kv=True),
        PUT_DENIED.request_put,
        PREVIOUS_DENIED.request_put,
        pb.PutRequest(key=b"w"),
    ],
    methods.DELETE_RANGE: [pb.DeleteRangeRequest(key=b"kk"), pb.DeleteRangeRequest(key=b"z")],
    methods.TXN: [
        pb.TxnRequest(success=[PUT_DENIED]),
        pb.TxnRequest(success=[PREVIOUS_DENIED]),
        pb.TxnRequest(failure=[RANGE_DENIED]),
        pb.TxnRequest(compare=[pb.Compare(key=b"z")]),
        pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(failure=[PUT_DENIED]))]),
        pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(compare=[pb.Compare(key=b"z")]))]),
    ],
    methods.LEASE_GRANT: [pb.LeaseGrantRequest(TTL=100)],
    methods.LEASE_KEEP_ALIVE: [pb.LeaseKeepAliveRequest(ID=each) for each in (OWN_LEASE, OTHER_LEASE)],
    methods.LEASE_TIME_TO_LIVE: [
        pb.LeaseTimeToLiveRequest(ID=OWN_LEASE, keys=True),
        pb.LeaseTimeToLiveRequest(ID=OTHER_LEASE, keys=True),
        pb.LeaseTimeToLiveRequest(ID=OTHER_LEASE),
    ],
    methods.LEASE_REVOKE: [pb.LeaseRevokeRequest(ID=OTHER_LEASE), pb.LeaseRevokeRequest(ID=OWN_LEASE)],
    methods.MEMBER_ADD: [pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"])],
    methods.ALARM: [pb.AlarmRequest(), pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE, memberID=5)],
    methods.USER_GET: [pb.AuthUserGetRequest(name="ann"), pb.AuthUserGetRequest(name="root")],
    methods.ROLE_GET: [pb.AuthRoleGetRequest(role="k"), pb.AuthRoleGetRequest(role="root")],
    methods.WATCH: [
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, range_end=end))
        for key, end in ((b"k", b"l"), (b"k", b"\0"), (b"z", b""))
    ],
}


class AccessTests(ServerCase):
    """Sends requests to every method without a token, with an invalid one, and as a user with few permissions."""

    def setUp(self) -> None:
        super().setUp()
        servers = self.start(Etcd37Process, TwistedkvProcess, options=("--bcrypt-cost=4",), plaintext=True)
        self.clients = [self.client(server) for server in servers]
        for client in self.clients:
            for request in SETUP:
                self.assertEqual(client.call(request).text, "", request)

    def refusal(self, client: GrpcioClient, method: Method[Message, Message], request: Message) -> str:
        """Why the call is refused; empty if it is not."""
        call = client.open(method.path, iter([request.SerializeToString()]))
        try:
            response = method.response.FromString(next(call))
        except grpc.RpcError as error:
            return error.details() or ""
        finally:
            call.cancel()
        # etcd never ends the stream of a watch, but puts the whole status into the response.
        return response.cancel_reason.rpartition(" desc = ")[2] if isinstance(response, pb.WatchResponse) else ""

    def refusals(self) -> dict[str, int]:
        """Call every method on both servers, and compare. Returns how often each error occurred."""
        found: dict[str, int] = {}
        for method in vars(methods).values():
            if isinstance(method, Method) and method.path.startswith("/etcdserverpb."):
                for request in REQUESTS.get(method, [method.request()]):
                    expected, text = (self.refusal(client, method, request) for client in self.clients)
                    self.assertEqual(text, expected, f"{method.path} {request}")
                    found[text] = found.get(text, 0) + 1
        return found

    def test_without_a_user(self) -> None:
        """Only Authenticate and AuthStatus need no user. AuthStatus refuses an invalid token, too."""
        for token, refusal, allowed in (
            ("", "etcdserver: user name is empty", 1),
            ("x.5", "etcdserver: invalid auth token", 0),
        ):
            for client in self.clients:
                client.token = token
            found = self.refusals()
            self.assertEqual(found.pop("", 0), allowed)
            self.assertEqual(found.keys(), {refusal, "etcdserver: authentication failed, invalid user ID or password"})

    def test_a_user(self) -> None:
        """A user with permissions for some keys gets the same errors as from etcd, for each operation."""
        for client in self.clients:
            login = client.call(pb.AuthenticateRequest(name="ann", password="pw")).message
            assert isinstance(login, pb.AuthenticateResponse)
            client.token = login.token
        found = self.refusals()
        self.assertGreater(found[""], 15)
        self.assertGreater(found["etcdserver: permission denied"], 30)
