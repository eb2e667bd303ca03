"""Transactions in clusters of etcd and twistedkv: if one member refuses a transaction, the others do not apply it."""

import subprocess
import sys
from urllib.request import urlopen

from tests.support.clients.v3 import CallResult
from tests.support.comparison.permissions import UsersSide
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import (
    HANG_S,
    Etcd36Process,
    Etcd37Process,
    EtcdProcess,
    TwistedkvProcess,
)
from tests.support.servers.launchers.production import QUOTAS
from twistedkv.pb.rpc_pb2 import (
    NOSPACE,
    AlarmRequest,
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)

COMPACTED, PRESENT, FUTURE = 3, 5, 1000


def writing(revision: int) -> TxnRequest:
    """A transaction that puts a key, and reads one at ``revision``."""
    put, get = PutRequest(key=b"written"), RangeRequest(key=b"k", revision=revision)
    return TxnRequest(success=[RequestOp(request_put=put), RequestOp(request_range=get)])


class MixedTxnTests(ServerCase):
    """Two members of etcd and one of ours."""

    not_preset = (QUOTAS,)

    def setUp(self) -> None:
        super().setUp()
        self.cluster = self.cluster_of(EtcdProcess, EtcdProcess, TwistedkvProcess, secure=False)
        self.cluster.start()
        self.clients = [self.client(member) for member in self.cluster.members]
        for _ in range(4):
            self.clients[0].call(PutRequest(key=b"k"))
        self.clients[0].call(CompactionRequest(revision=4, physical=True))

    def test_members_stay_equal(self) -> None:
        """If our member refuses a transaction, no member applies it. If a member of etcd refuses one, the others still
        apply it."""
        etcd, other, ours = self.cluster.members
        for revision in (COMPACTED, FUTURE):
            self.assertEqual(self.clients[2].call(writing(revision)).code, 11)
        self.cluster.wait_until_equal()
        reply: CallResult = self.clients[2].call(writing(PRESENT))
        assert isinstance(reply.message, TxnResponse)
        self.assertEqual(reply.message.responses[1].response_range.kvs[0].mod_revision, PRESENT)
        self.cluster.wait_until_equal()
        # Only the member that a client of etcd asked refuses: so the cluster's own members differ from now on.
        for revision in (COMPACTED, FUTURE):
            self.assertEqual(self.clients[0].call(writing(revision)).code, 11)
        self.clients[2].call(PutRequest(key=b"last"))
        self.cluster.wait_until_equal([other, ours])
        self.assertNotEqual(
            self.cluster.status(etcd)["header"]["revision"], self.cluster.status(ours)["header"]["revision"]
        )
        self.assertIn("the data of m1 differs from that of m2 and m3", self.doctor())

    def doctor(self) -> str:
        endpoints = ",".join(each.endpoint for each in self.cluster.members)
        command = [sys.executable, "-m", "twistedkv.cli", "--endpoints", endpoints, "doctor"]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=HANG_S).stdout


class InnerTxnTests(ServerCase):
    not_preset = (QUOTAS,)

    def test_future_read_stops_all_writes_on_all_members(self) -> None:
        """The agent relies on this for large transactions of Consul's API."""
        cluster = self.cluster_of(EtcdProcess, Etcd36Process, TwistedkvProcess, secure=False)
        cluster.start()
        put, abort = writing(2**63 - 1).success
        check = TxnRequest(compare=[Compare(key=b"k", target=Compare.VERSION, version=1)], failure=[abort])
        request = TxnRequest(success=[RequestOp(request_txn=each) for each in (check, TxnRequest(success=[put]))])
        for client in map(self.client, cluster.members):
            self.assertEqual(client.call(request).code, 11)
        for client in map(self.client, cluster.members):
            self.assertEqual(client.call(RangeRequest(key=b"written")).message.count, 0)


class LastEtcdTests(ServerCase):
    """A member of etcd joins a cluster of ours."""

    def test_members_stay_equal(self) -> None:
        """If etcd refuses a client's transaction, our member does not apply it, either."""
        cluster = self.cluster_of(TwistedkvProcess, secure=False)
        cluster.start()
        (ours,) = cluster.members
        until("the cluster has a feature level", lambda: "raising the feature level" in ours.log_since())
        etcd = cluster.add(EtcdProcess, learner=True)  # so that ours can write until it is there
        etcd.start()
        promote = ("member", "promote", f"{cluster.id_of(etcd):x}")
        until("etcd is promoted", lambda: bool(cluster.ctl(*promote, members=[ours])))
        client = self.client(etcd)
        for _ in range(4):
            client.call(PutRequest(key=b"k"))
        client.call(CompactionRequest(revision=4, physical=True))
        for revision in (COMPACTED, FUTURE):
            self.assertEqual(client.call(writing(revision)).code, 11)
        self.assertEqual(client.call(PutRequest(key=b"last")).code, 0)
        cluster.wait_until_equal()


class LaterTxnTests(ServerCase):
    """Two members of etcd 3.7 and one of ours."""

    def test_members_stay_equal(self) -> None:
        """From cluster version 3.7 on, all members refuse a transaction, whichever of them the client has asked."""
        cluster = self.cluster_of(Etcd37Process, Etcd37Process, TwistedkvProcess, secure=False)
        cluster.start()
        version = f"{cluster.members[2].endpoint}/version"
        until("the cluster version is 3.7", lambda: b'"3.7.0"' in urlopen(version, timeout=HANG_S).read())
        clients = [self.client(member) for member in cluster.members]
        for _ in range(4):
            clients[0].call(PutRequest(key=b"k"))
        clients[0].call(CompactionRequest(revision=4, physical=True))
        for client in clients:
            for revision in (COMPACTED, FUTURE):
                self.assertEqual(client.call(writing(revision)).code, 11)
        clients[0].call(PutRequest(key=b"last"))
        cluster.wait_until_equal()
        found = clients[2].call(RangeRequest(key=b"written")).message
        assert isinstance(found, RangeResponse)
        self.assertEqual(found.count, 0)


class MixedUsersTests(ServerCase):
    """Members of etcd 3.5, etcd 3.6 and twistedkv with authentication. The user ann may write keys that begin with
    "a"."""

    def test_members_stay_equal(self) -> None:
        """No member applies a forbidden change, or the other parts of a transaction that is partly forbidden."""
        cluster = self.cluster_of(
            EtcdProcess, Etcd36Process, TwistedkvProcess, options=("--bcrypt-cost=4",), secure=False
        )
        cluster.start()
        ours = UsersSide(cluster.members[2])
        self.addCleanup(ours.close)
        for request in (LeaseGrantRequest(ID=7, TTL=1000), PutRequest(key=b"secret", lease=7), PutRequest(key=b"a")):
            self.assertEqual(ours.ask(request, "nobody"), "")
        for command in (
            *(
                "user add root:pw",
                "user grant-role root root",
                "user add ann:pw",
                "role add a",
                "user grant-role ann a",
            ),
            *("role grant-permission a readwrite --prefix a", "auth enable"),
        ):
            cluster.ctl(*command.split())
        cluster.user = "root:pw"
        ours.log_in("ann", "pw")
        put = RequestOp(request_put=PutRequest(key=b"a", value=b"changed"))
        get = RequestOp(request_range=RangeRequest(key=b"secret"))
        inner = TxnRequest(success=[put], failure=[get])
        for forbidden in (
            TxnRequest(success=[put, get]),
            TxnRequest(success=[put], failure=[get]),
            TxnRequest(success=[RequestOp(request_txn=inner)]),
            TxnRequest(compare=[Compare(key=b"secret", target=Compare.VERSION, version=1)], success=[put]),
            TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"a", lease=7))]),
            TxnRequest(success=[put, RequestOp(request_delete_range=DeleteRangeRequest(key=b"secret", prev_kv=True))]),
        ):
            self.assertEqual(ours.ask(forbidden, "ann"), "etcdserver: permission denied")
        allowed = TxnRequest(success=[put, RequestOp(request_range=RangeRequest(key=b"a"))])
        self.assertEqual(ours.ask(allowed, "ann"), "")
        ours.log_in("root", "pw")
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=NOSPACE)
        self.assertEqual(ours.ask(alarm, "root"), "")  # now etcd 3.5 checks no permissions
        for request in (DeleteRangeRequest(key=b"secret"), LeaseRevokeRequest(ID=7)):
            self.assertEqual(ours.ask(request, "ann"), "etcdserver: permission denied")
        cluster.wait_until_equal()
        self.assertEqual({cluster.status(each)["header"]["revision"] for each in cluster.members}, {4})
