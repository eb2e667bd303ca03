"""A client learns the other members, and fails over to them."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.transport.autosync import INTERVAL_S, KnownMembers
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.pb.methods import MEMBER_LIST, PUT
from twistedkv.pb.rpc_pb2 import Member, MemberListResponse, PutRequest
from twistedkv.protocols.rpc import Call, ServerMethod


def parsed(*urls: str) -> list[Endpoint]:
    return [Endpoint.parse(url) for url in urls]


def members(*urls: str, cluster_id: int = 7) -> MemberListResponse:
    return MemberListResponse(header={"cluster_id": cluster_id}, members=[Member(clientURLs=[url]) for url in urls])


class KnownMembersTests(SynchronousTestCase):
    def learned(self, given: str, listed: MemberListResponse) -> list[str]:
        known = KnownMembers()
        known.update(parsed(given), listed)
        return [each.text for each in known.endpoints(parsed(given))]

    def test_proxy_stays_first(self) -> None:
        self.assertEqual(self.learned("https://proxy", members("https://a:2379")), ["https://proxy", "https://a:2379"])

    def test_only_voters_with_the_same_scheme(self) -> None:
        """A password is never sent without TLS because a member also listens in plaintext."""
        listed = members("https://a:1", "http://b:2", "unixs://socket", "no url:", "https://b:1")
        listed.members.add(clientURLs=["https://c:1"], isLearner=True)
        self.assertEqual(self.learned("https://a:1", listed), ["https://a:1", "https://b:1"])

    def test_loopback(self) -> None:
        """Loopback addresses count only for a cluster on this machine, and not through a tunnel."""
        listed = members("http://localhost:2379", "http://127.0.0.2:2379", "http://0.0.0.0:1")
        self.assertEqual(self.learned("http://a:2379", listed), ["http://a:2379"])
        self.assertEqual(self.learned("127.0.0.1:12379", listed), ["127.0.0.1:12379"])
        del listed.members[2]
        self.assertEqual(self.learned("127.0.0.1:2379", listed), ["127.0.0.1:2379", "http://127.0.0.2:2379"])

    def test_removed_member(self) -> None:
        """A given endpoint comes last while its member is removed, also for the next program."""
        file, given = Path(self.mktemp(), "members.json"), parsed("http://a:1")
        for urls in (("http://a:1", "http://b:1"), ("http://b:1",), ("http://b:1", "http://c:1")):
            KnownMembers(file).update(given, members(*urls))
        self.assertEqual(KnownMembers(file).endpoints(given), parsed("http://b:1", "http://c:1", "http://a:1"))
        self.assertEqual(KnownMembers(file).without_removed(given), parsed("http://b:1", "http://c:1"))
        KnownMembers(file).update(given, members("http://b:1", "http://a:1"))
        self.assertEqual(KnownMembers(file).endpoints(given), parsed("http://a:1", "http://b:1"))
        self.assertEqual(KnownMembers(file).without_removed(given), given)

    def test_unusable_file(self) -> None:
        file, given = Path(self.mktemp()), parsed("http://a:1")
        for content in (b"", b"[]", b'{"current": 1}', b"\xff"):
            file.write_bytes(content)
            self.assertEqual(KnownMembers(file).endpoints(given), given)
        known = KnownMembers(file / "below a file")
        known.update(given, members("http://b:1"))
        self.assertEqual(known.endpoints(given), parsed("http://a:1", "http://b:1"))


class ChannelTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.ports, self.cluster_id = [1], 7
        self.cluster.replace(ServerMethod(MEMBER_LIST, self.list_members))

    def list_members(self, call: Call) -> None:
        listed = members(*(f"http://127.0.0.1:{port}" for port in self.ports), cluster_id=self.cluster_id)
        call.reply(listed.SerializeToString())

    def test_follows_the_cluster(self) -> None:
        """A client of the first member outlives it, and then each of its successors."""
        channel = self.channel(1, members=KnownMembers())
        self.run_now(channel.unary(PUT, PutRequest(key=b"k")))
        for old, new in ((1, 2), (2, 3), (3, 4)):
            self.ports = [old, new]
            self.cluster.advance(INTERVAL_S + 1)
            self.cluster.stop(old)
            self.run_now(channel.unary(PUT, PutRequest(key=b"k")))
        self.assertEqual(self.cluster.accepted, [1, 2, 3, 4])
        self.assertEqual([each.port for each in channel.known_endpoints], [3, 4, 1])
        self.assertEqual([each.port for each in channel.endpoints], [1])

    def test_reused_address(self) -> None:
        """Another cluster gets no request at a learned address. At a given one, it counts as the restored cluster."""
        self.ports = [1, 2]
        channel = self.channel(1, members=KnownMembers())
        self.run_now(channel.unary(PUT, PutRequest(key=b"k")))
        self.cluster.stop(1)
        self.cluster_id = 8
        put = self.begin(channel.unary(PUT, PutRequest(key=b"k")))
        self.cluster.advance(channel.timeout_s)
        self.assertIn("another cluster", self.failureResultOf(put, ConnectError).value.text)
        self.cluster.down.clear()
        self.cluster.advance(INTERVAL_S)
        self.cluster.stop(1)
        self.run_now(channel.unary(PUT, PutRequest(key=b"k")))

    def test_off(self) -> None:
        """Without auto-sync, and for one server, a channel connects to nothing else."""
        self.ports = [1, 2]
        following = self.channel(1, members=KnownMembers())
        self.run_now(following.unary(PUT, PutRequest(key=b"k")))
        self.channels.append(following.only(following.endpoints[0]))
        for channel in (self.channels[-1], self.channel(1)):
            self.cluster.down.clear()
            self.run_now(channel.unary(PUT, PutRequest(key=b"k")))
            self.cluster.advance(INTERVAL_S + 1)
            self.cluster.stop(1)
            put = self.begin(channel.unary(PUT, PutRequest(key=b"k")))
            self.cluster.advance(channel.timeout_s)
            self.failureResultOf(put, ConnectError)
