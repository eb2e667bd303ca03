"""The base class of tests with a cluster of twistedkv processes."""

from contextlib import closing

from google.protobuf.message import Message

from tests.support.clients.v3 import CallResult, GrpcioClient
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import ClusterOfProcesses, until
from tests.support.servers.launchers.processes import ServerProcess, TLSFiles, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

QUICK = ("--heartbeat-interval", "50", "--election-timeout", "500")
SHORT_LOG = ("--snapshot-count", "200", "--snapshot-catchup-entries", "50")


class ClusterCase(ServerCase):
    """Creates clusters that are stopped at the end of the test."""

    cluster: ClusterOfProcesses

    def quick_cluster(self, count: int, *options: str, tls: TLSFiles | None = None) -> ClusterOfProcesses:
        """Create a cluster with short timeouts, without starting it."""
        return self.cluster_of(*[TwistedkvProcess] * count, options=(*QUICK, *options), tls=tls)

    def ask(self, member: ServerProcess, request: Message) -> CallResult:
        """Send a request on a separate connection."""
        with closing(GrpcioClient(member)) as client:
            return client.call(request)

    def value_at(self, member: ServerProcess, key: str) -> str:
        """Read a value from one member with a linearizable read."""
        return self.cluster.ctl("get", key, "--print-value-only", members=[member]).rstrip("\n")

    def put_at(self, member: ServerProcess, key: str, value: str) -> None:
        """Put until it is acknowledged, because a put on its way to a leader that was killed is lost."""
        until(f"{key} is put", lambda: bool(self.cluster.ctl("put", key, value, members=[member])))

    def put_many(self, member: ServerProcess) -> None:
        """Put many/0 to many/299, which is more than SHORT_LOG keeps."""
        client = self.client(member)
        for number in range(300):
            self.assertEqual(client.call(pb.PutRequest(key=b"many/%d" % number, value=b"v")).code, 0)
