"""Which permissions each kind of request needs. A user may READ r*, WRITE w*, and READWRITE x*."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import OldAuthRevisionError, PermissionDeniedError, UserEmptyError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedkv.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from twistedkv.state.auth.caller import Caller, header_of
from twistedkv.state.auth.checks import PermissionChecker
from twistedkv.state.auth.store import AuthStore
from twistedkv.state.lease import Lessor
from twistedkv.state.operations import Transaction

_GET_R, _GET_Z = (RequestOp(request_range=RangeRequest(key=key)) for key in (b"r", b"z"))
_PUT_W, _PUT_Z = (RequestOp(request_put=PutRequest(key=key)) for key in (b"w", b"z"))


class ChecksTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.store = AuthStore(lambda bucket, key, value: None)
        for request in (
            pb.AuthUserAddRequest(name="root"),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthUserAddRequest(name="alice"),
            pb.AuthRoleAddRequest(name="r"),
            *(
                pb.AuthRoleGrantPermissionRequest(
                    name="r", perm=Permission(permType=kind, key=key, range_end=bytes([key[0] + 1]))
                )
                for kind, key in (
                    (Permission.READ, b"r"),
                    (Permission.WRITE, b"w"),
                    (Permission.READWRITE, b"x"),
                )
            ),
            pb.AuthUserGrantRoleRequest(user="alice", role="r"),
            pb.AuthEnableRequest(),
        ):
            self.store.apply(request)
        self.lessor = Lessor()
        self.lessor.grant(7, 60)
        self.lessor.attach(7, b"w1")
        self.lessor.grant(8, 60)
        self.lessor.attach(8, b"z")
        self.checks = PermissionChecker(self.store, self.lessor)

    def allowed(self, user: str = "alice", **body: object) -> bool:
        caller = Caller(user, self.store.revision if user else 0)
        header = RequestHeader(ID=1, username=caller.user, auth_revision=caller.revision)
        try:
            if isinstance(put := body.get("put"), PutRequest):
                self.checks.put(caller, put)
            elif isinstance(txn := body.get("txn"), TxnRequest):
                self.checks.txn(caller, Transaction.of(txn))
            else:
                self.checks.entry(InternalRaftRequest(header=header, **body))  # type: ignore[arg-type]
        except PermissionDeniedError:
            return False
        return True

    def test_keys(self) -> None:
        """Each request needs its own permission, and one more if it returns old values."""
        for expected, body in (
            (True, {"put": PutRequest(key=b"w")}),
            (False, {"put": PutRequest(key=b"r")}),
            (False, {"put": PutRequest(key=b"w", prev_kv=True)}),
            (True, {"put": PutRequest(key=b"x", prev_kv=True)}),
            (True, {"delete_range": DeleteRangeRequest(key=b"w", range_end=b"x")}),
            (False, {"delete_range": DeleteRangeRequest(key=b"w", range_end=b"\0")}),
            (False, {"delete_range": DeleteRangeRequest(key=b"w", range_end=b"x", prev_kv=True)}),
            (True, {"range": RangeRequest(key=b"r", range_end=b"s")}),
            (False, {"range": RangeRequest(key=b"r", range_end=b"t")}),
        ):
            self.assertEqual(self.allowed(**body), expected, body)
            self.assertTrue(self.allowed("root", **body))

    def test_leases(self) -> None:
        """Who attaches a key to a lease, or revokes it, needs WRITE on all its keys."""
        self.assertTrue(self.allowed(put=PutRequest(key=b"w", lease=7)))
        self.assertFalse(self.allowed(put=PutRequest(key=b"w", lease=8)))
        self.assertTrue(self.allowed(lease_revoke=pb.LeaseRevokeRequest(ID=7)))
        self.assertFalse(self.allowed(lease_revoke=pb.LeaseRevokeRequest(ID=8)))
        self.assertTrue(self.allowed(lease_revoke=pb.LeaseRevokeRequest(ID=9)))  # it does not exist

    def test_transactions(self) -> None:
        """Comparisons, both branches and nested transactions count, also a branch that will not run."""
        for expected, txn in (
            (True, TxnRequest(compare=[Compare(key=b"r")], success=[_GET_R], failure=[_PUT_W])),
            (False, TxnRequest(compare=[Compare(key=b"z")])),
            (False, TxnRequest(compare=[Compare(key=b"r", range_end=b"\0")])),
            (False, TxnRequest(success=[_GET_Z])),
            (False, TxnRequest(failure=[_PUT_Z])),
            (False, TxnRequest(success=[RequestOp(), RequestOp(request_delete_range=DeleteRangeRequest(key=b"r"))])),
        ):
            self.assertEqual(self.allowed(txn=txn), expected, txn)
            nested = TxnRequest(failure=[RequestOp(request_txn=txn)])
            self.assertEqual(self.allowed(txn=nested), expected, nested)

    def test_administration_needs_root(self) -> None:
        """Users and roles are root's, except for questions about oneself."""
        for expected, body in (
            (False, {"auth_user_add": pb.AuthUserAddRequest(name="x")}),
            (False, {"auth_disable": pb.AuthDisableRequest()}),
            (False, {"auth_role_list": pb.AuthRoleListRequest()}),
            (True, {"auth_user_get": pb.AuthUserGetRequest(name="alice")}),
            (False, {"auth_user_get": pb.AuthUserGetRequest(name="root")}),
            (True, {"auth_role_get": pb.AuthRoleGetRequest(role="r")}),
            (False, {"auth_role_get": pb.AuthRoleGetRequest(role="root")}),
        ):
            self.assertEqual(self.allowed(**body), expected, body)
            self.assertTrue(self.allowed("root", **body))

    def test_without_a_caller(self) -> None:
        """Without a name nothing is allowed, but what members write themselves is."""
        for body in ({"put": PutRequest(key=b"w")}, {"auth_disable": pb.AuthDisableRequest()}):
            self.assertRaises(UserEmptyError, self.allowed, "", **body)
        self.assertTrue(self.allowed("", lease_grant=pb.LeaseGrantRequest(ID=1, TTL=1)))
        self.assertTrue(self.allowed("", lease_checkpoint=pb.LeaseCheckpointRequest()))

    def test_disabled(self) -> None:
        """Without authentication, nobody needs a name."""
        self.store.apply(pb.AuthDisableRequest())
        self.assertTrue(self.allowed("", auth_user_add=pb.AuthUserAddRequest(name="x")))
        self.checks.txn(Caller(), Transaction.of(TxnRequest(success=[_PUT_Z, _GET_Z])))

    def test_header(self) -> None:
        """The caller is appended to an entry, whose id stays. An unknown caller adds nothing."""
        entry = InternalRaftRequest(header=RequestHeader(ID=1)).SerializeToString() + header_of(Caller("alice", 5))
        expected = RequestHeader(ID=1, username="alice", auth_revision=5)
        self.assertEqual((InternalRaftRequest.FromString(entry).header, header_of(Caller())), (expected, b""))

    def test_old_revision(self) -> None:
        """An entry that was proposed before users or roles changed is refused on every member."""
        revision = self.store.revision - 1
        self.assertRaises(OldAuthRevisionError, self.checks.put, Caller("alice", revision), PutRequest(key=b"w"))
        old = RequestHeader(username="alice", auth_revision=revision)
        request = InternalRaftRequest(header=old, delete_range=DeleteRangeRequest(key=b"w"))
        self.assertRaises(OldAuthRevisionError, self.checks.entry, request)

    def test_doubtful_keys(self) -> None:
        """The keys of a lease are only checked one by one if no permitted range has the lowest and the highest."""
        alice = Caller("alice", self.store.revision)
        for lease_id, other in ((10, b"a"), (11, b"z")):
            self.lessor.grant(lease_id, 60)
            for key in (b"r", b"r"):
                self.assertEqual(self.checks.keys_to_check(alice, lease_id, write=False), ())
                self.lessor.attach(lease_id, key)
            self.lessor.attach(lease_id, other)
            self.assertEqual(self.checks.keys_to_check(alice, lease_id, write=False), {b"r", other})
            self.lessor.detach(lease_id, other)
            self.checks.lease_keys(alice, [lease_id])

    def test_lease_keys(self) -> None:
        """Who lists leases or their keys needs READ on all of them."""
        alice = Caller("alice", self.store.revision)
        self.lessor.grant(9, 60)
        self.lessor.attach(9, b"r")
        self.checks.lease_keys(alice, [9, 99])  # the second one does not exist
        self.assertRaises(PermissionDeniedError, self.checks.lease_keys, alice, [9, 7])
        self.checks.lease_keys(Caller("root", self.store.revision), [7, 8])
