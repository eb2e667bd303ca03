"""Requests of users, which are refused before they are in the log."""

from google.protobuf.message import DecodeError
from twisted.trial.unittest import SynchronousTestCase

from tests.support.compiled import needs_plain_build
from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.errors import OldAuthRevisionError, PermissionDeniedError, RequestTimeoutError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.state.oldreads import nest


class UnexpectedErrorTests(SynchronousTestCase):
    """Errors that only a mistake or a lack of memory can cause."""

    @needs_plain_build
    def test_a_read_that_fails(self) -> None:
        """Only its own client gets the error, also if it is read together with others."""
        member = ServingMember(started(ME), started(2))
        self.addCleanup(member.stop)
        member.peers.silent = True
        calls = [member.call("Range", pb.RangeRequest(key=key)) for key in (b"a", b"b")]
        get = member.store.index.get

        def get_b(key: bytes) -> object:
            if key == b"a":
                raise MemoryError
            return get(key)

        self.patch(member.store.index, "get", get_b)
        member.confirm()
        self.assertIsInstance(calls[0].error, MemoryError)
        self.assertEqual(len(calls[1].sent), 1)


class TimeoutTests(SynchronousTestCase):
    def test_without_a_leader(self) -> None:
        """Requests fail after 5 s and two election timeouts, as with etcd. A serializable read does not wait."""
        member = ServingMember(started(ME), started(2), heartbeat_interval="50", election_timeout="500")
        self.addCleanup(member.stop)
        member.lose_leader()
        calls = [
            member.call("Range", pb.RangeRequest(key=b"k")),
            member.call("Put", pb.PutRequest(key=b"k")),
            member.call("DeleteRange", pb.DeleteRangeRequest(key=b"k")),
            member.call("Compact", pb.CompactionRequest(revision=1)),
            member.call("LeaseGrant", pb.LeaseGrantRequest(TTL=60)),
        ]
        self.assertEqual(member.answer("Range", pb.RangeRequest(key=b"k", serializable=True)).count, 0)
        for elapsed_s, error in ((5.9, type(None)), (0.2, RequestTimeoutError)):
            member.clock.advance(elapsed_s)
            member.member.events.tick()
            self.assertEqual([type(call.error) for call in calls], [error] * len(calls))


class DeepRequestTests(SynchronousTestCase):
    """Requests with as many levels of nested messages as protobuf can decode. In a log entry they have one more."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)

    def check_refused(self, name: str, message: bytes) -> None:
        method = self.member.methods[name]
        method.request.FromString(message)
        last_index = self.member.node.log.last_index
        self.assertRaises(DecodeError, RecordedCall(method, message).run)
        self.member.turn()
        self.assertEqual(self.member.node.log.last_index, last_index, name)

    def test_deeply_nested_unknown_fields_are_refused(self) -> None:
        """Deeply nested unknown fields are refused, because an entry that cannot be decoded stops all members."""
        unknown = b"\x9b\x06" * 100 + b"\x9c\x06" * 100  # groups with the field number 99
        for name, request in (
            ("Put", pb.PutRequest(key=b"a")),
            ("DeleteRange", pb.DeleteRangeRequest(key=b"a")),
            ("Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a"))])),
            ("LeaseGrant", pb.LeaseGrantRequest(TTL=9)),
            ("LeaseRevoke", pb.LeaseRevokeRequest(ID=9)),
        ):
            self.check_refused(name, request.SerializeToString() + unknown)

    def test_deeply_nested_transactions_are_refused(self) -> None:
        """Deeply nested transactions are refused.

        A transaction that reads an old revision is proposed inside another one, so it has one more level.
        """
        for revision, levels in ((0, 49), (1, 48)):
            get = pb.RequestOp(request_range=pb.RangeRequest(key=b"a", revision=revision))
            put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
            message = pb.TxnRequest(success=[get, put]).SerializeToString()
            for _ in range(levels):
                message = nest(message)
            if revision:  # only ranges at the top level are checked by the members of etcd
                message += pb.TxnRequest(success=[get]).SerializeToString()
            self.check_refused("Txn", message)


class UserTxnTests(SynchronousTestCase):
    """Ann may write "a", and reads "b" in the same transaction."""

    def setUp(self) -> None:
        self.member = ServingMember(started(ME), started(2))
        self.addCleanup(self.member.stop)
        self.member.add_user("ann", Permission(permType=Permission.WRITE, key=b"a"))
        self.member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=100))
        self.member.answer("Put", pb.PutRequest(key=b"b", lease=7))
        self.member.enable_auth()
        self.log = self.member.node.log
        self.last_index = self.log.last_index
        self.member.peers.silent = True

    def ask(self) -> RecordedCall:
        put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
        get = pb.RequestOp(request_range=pb.RangeRequest(key=b"b"))
        return self.member.call("Txn", pb.TxnRequest(success=[put, get]), "ann")

    def test_forbidden_transaction_is_never_proposed(self) -> None:
        """A forbidden transaction is refused once the member knows that its permissions are current.

        It is never in the log.
        """
        call = self.ask()
        self.assertFalse(call.done)
        self.member.confirm()
        self.assertIsInstance(call.error, PermissionDeniedError)
        self.assertEqual(self.log.last_index, self.last_index)

    def test_other_forbidden_changes(self) -> None:
        """Members of etcd 3.5 do not check permissions while there is a NOSPACE alarm, and would carry these out."""
        self.member.confirm()
        for name, request in (
            ("DeleteRange", pb.DeleteRangeRequest(key=b"b")),
            ("DeleteRange", pb.DeleteRangeRequest(key=b"a", prev_kv=True)),
            ("LeaseRevoke", pb.LeaseRevokeRequest(ID=7)),
        ):
            self.assertIsInstance(self.member.call(name, request, "ann").error, PermissionDeniedError)
        self.assertEqual(self.log.last_index, self.last_index)

    def test_permission_that_comes_late(self) -> None:
        """Ann is identified again if she gets the permission while her request waits, as by etcd."""
        grant = pb.AuthRoleGrantPermissionRequest(name="ann", perm=Permission(permType=Permission.READ, key=b"b"))
        call = self.ask()
        self.member.lose_messages()
        self.member.answer("RoleGrantPermission", grant, "root")
        self.member.clock.advance(1)
        self.assertIsInstance(call.error, OldAuthRevisionError)
        self.assertEqual(len(self.ask().sent), 1)
        self.assertEqual((self.log.last_index, self.member.store.revision), (self.last_index + 2, 3))

    def test_without_a_quorum(self) -> None:
        """A member that cannot find out gives the error of a read."""
        call = self.ask()
        self.member.clock.advance(self.member.member.requests.timeout_s)
        self.assertIsInstance(call.error, RequestTimeoutError)
        self.assertEqual(self.log.last_index, self.last_index)
