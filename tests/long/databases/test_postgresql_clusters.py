"""Clusters of three members with PostgreSQL. tests/postgresql has the same cases for a single member."""

from tests.postgresql.membercase import DisklessProcess, LogInStorageCase
from tests.support.servers.cases.standby import StandbyProcess, standby_options
from tests.support.servers.launchers.postgresql import connect
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb


class ClusterTests(LogInStorageCase):
    def test_three_members(self) -> None:
        """Each member of a cluster has a database of its own, and can lose its disk, also all at the same time."""
        cluster = self.cluster_of(DisklessProcess, DisklessProcess, DisklessProcess)
        with connect(self.database.url) as connection:
            for member in cluster.members:
                connection.execute(f"CREATE DATABASE {member.name}")
                member.options = self.options(member.name)
        cluster.start()
        first, *others = cluster.members
        before = [self.member_id(member) for member in cluster.members]
        self.put(first, b"key", b"1")
        first.kill9()
        self.put(others[0], b"key", b"2")
        first.start()
        self.assertEqual(self.get(first, b"key"), [b"2"])
        cluster.kill_all()
        cluster.start()
        self.assertEqual(self.get(first, b"key"), [b"2"])
        self.assertEqual([self.member_id(member) for member in cluster.members], before)
        cluster.kill_all()
        first.options += ("--force-new-cluster",)
        first.start()
        self.put(first, b"key", b"3")

    def test_standby(self) -> None:
        """In a cluster, the standby continues as the same member, which the others reach at the same peer address."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3)
        first, second, _ = cluster.members
        first.options += standby_options(self.database)
        standby = StandbyProcess(
            self.directory / "standby", first.tls, first.options, name=first.name, peer_tls=first.peer_tls
        )
        standby.peer_port, standby.initial_cluster = first.peer_port, first.initial_cluster
        self.addCleanup(standby.kill9)
        cluster.start()
        standby.spawn()
        standby.wait_until_waiting()
        status = self.client(first).call(pb.StatusRequest()).message
        assert isinstance(status, pb.StatusResponse)
        first.kill9()
        standby.wait_until_ready()
        self.client(second).call(pb.PutRequest(key=b"key", value=b"value"))
        answer = self.client(standby).call(pb.RangeRequest(key=b"key")).message
        assert isinstance(answer, pb.RangeResponse)
        self.assertEqual((answer.count, answer.header.member_id), (1, status.header.member_id))
