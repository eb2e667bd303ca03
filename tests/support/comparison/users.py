"""The base class of tests of users, roles and permissions, beside etcd and in its clusters."""

from collections.abc import Callable
from typing import Final

from tests.support.clients.v3 import CallResult
from tests.support.comparison.differential import HashingProcess
from tests.support.comparison.operations import EntryPoint, Step
from tests.support.comparison.permissions import UsersSide, run
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, until
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

_QUICK: Final = ("--bcrypt-cost=4",)
_STEPS: Final = 600
_ENOUGH_REFUSALS: Final = 20  # With fewer refusals than this, the test would mean little.


class UsersCase(ServerCase):
    def compare(self, kind: type[EtcdProcess], same: Callable[[Step, CallResult, CallResult], bool]) -> None:
        """Send random requests as different users to etcd and twistedkv; ``same`` compares the two responses."""
        sides = [UsersSide(server) for server in self.start(kind, HashingProcess, options=_QUICK, plaintext=True)]
        for side in sides:
            self.addCleanup(side.close)
        difference, refused = run(*sides, 1, _STEPS, same)
        self.assertIsNone(difference, str(difference))
        self.assertGreater(refused, _ENOUGH_REFUSALS)

    def check_mixed_cluster(self, kind: type[EtcdProcess]) -> None:
        """Add a member to a cluster of etcd that has users. Check that it refuses the same requests as etcd, has the
        same data, and can promote a learner."""
        cluster = self.cluster_of(kind, kind, options=_QUICK, secure=False)
        cluster.start()
        for command in (
            *("user add root:secret", "user grant-role root root", "user add ann:pw", "role add reader"),
            *("role grant-permission reader read k", "user grant-role ann reader", "auth enable"),
        ):
            cluster.ctl(*command.split())
        root = UsersSide(cluster.members[0])
        self.addCleanup(root.close)
        root.log_in("root", "secret")
        self.assertEqual(root.ask(pb.PutRequest(key=b"k", value=b"1"), "root"), "")
        cluster.user = "root:secret"
        ours = cluster.join(TwistedkvProcess)
        sides = [UsersSide(member) for member in cluster.members]
        for member, side in zip(cluster.members, sides, strict=True):
            self.addCleanup(side.close)
            side.log_in("ann", "pw")
            side.log_in("root", "secret")
            self.assertEqual(side.ask(pb.RangeRequest(key=b"k"), "nobody"), "etcdserver: user name is empty")
            self.assertEqual(side.ask(pb.PutRequest(key=b"k"), "nobody"), "etcdserver: user name is empty")
            self.assertEqual(side.ask(pb.RangeRequest(key=b"k"), "ann"), "")
            self.assertEqual(side.ask(pb.PutRequest(key=b"k"), "ann"), "etcdserver: permission denied")
            self.assertEqual(side.ask(pb.PutRequest(key=b"k", value=b"2"), "root"), "")
            self.assertEqual(side.ask(pb.AuthRoleAddRequest(name=member.name), "root"), "")
        cluster.wait_until_equal()
        until("the members have equal users", lambda: len({self.auth_revision(side) for side in sides}) == 1)
        etcd = cluster.members[0]
        for leader, follower in ((etcd, ours), (ours, etcd)):
            self.promote_by_a_follower(cluster, leader, follower)

    def promote_by_a_follower(
        self, cluster: ClusterOfProcesses, leader: ServerProcess, follower: ServerProcess
    ) -> None:
        """The follower forwards the client's token to the leader, which checks it if it is etcd."""
        cluster.make_leader(leader)
        cluster.join(TwistedkvProcess, learner=True)
        listed = cluster.ctl_json("member", "list", members=[follower])["members"]
        (member_id,) = (each["ID"] for each in listed if each.get("isLearner"))
        promote = ("member", "promote", f"{member_id:x}")
        until("the learner is promoted", lambda: bool(cluster.ctl(*promote, members=[follower])))
        self.assertIs(cluster.leader(), leader)

    def auth_revision(self, side: UsersSide) -> int:
        """The number of changes to users and roles that a member has applied."""
        status = side.send(Step(EntryPoint.GRPC, pb.AuthStatusRequest()), "root").message
        assert isinstance(status, pb.AuthStatusResponse)
        return status.authRevision
