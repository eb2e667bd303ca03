"""``/v2/stats``: what it shows, in etcd's form."""

import json
import os
import time

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ServingMember
from tests.support.protocols.httpfakes import PEER, RecordingWriter
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.api.v2.site import v2_site
from twistedkv.api.v2.stats import V2Stats, go_float, go_time
from twistedkv.protocols.http import CompleteResponse

ME, TWO, THREE = 0xFD112E7E01F28835, 0x43A7984406F4E9F, 0xD998A61BACAEC281
WALL_S = 1_795_635_542.25  # 2026-11-25T19:39:02.25Z


class V2StatsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.set_zone("UTC")
        self.clock = Clock()
        self.clock.advance(WALL_S)
        self.start(ME, TWO, THREE)
        self.member.lose_leader()
        self.endpoint = V2Stats(self.member.member, "m0", self.stats)  # one that has not seen a leader yet
        self.endpoint.start()
        member = self.member
        self.site = v2_site(member.member, member.reconfiguration, self.endpoint, member.passwords, member.access, None)

    def start(self, *members: int) -> None:
        self.member = ServingMember(*map(started, members), clock=self.clock)
        self.addCleanup(self.member.stop)
        self.stats, self.site = self.member.peer_stats, self.member.v2_site()

    def set_zone(self, zone: str) -> None:
        """Be somewhere until the test is over."""
        before = os.environ.get("TZ")

        def back() -> None:
            os.environ.pop("TZ")
            if before is not None:
                os.environ["TZ"] = before
            time.tzset()

        self.addCleanup(back)
        os.environ["TZ"] = zone
        time.tzset()

    def ask(self, path: str, method: str = "GET") -> CompleteResponse:
        """The answer to one request."""
        writer = RecordingWriter()
        self.site.serve(V2Request(method, f"/v2/stats{path}", "", (), b"", PEER), writer)
        (answer,) = writer.answers
        return answer

    def body(self, path: str) -> str:
        """Of a good answer, which has JSON's type and nothing else."""
        answer = self.ask(path)
        self.assertEqual((answer.status, tuple(answer.fields.pairs)), (200, ((b"Content-Type", b"application/json"),)))
        return answer.body.decode()

    def test_self_of_a_new_member(self) -> None:
        """Without a leader, its uptime counts from the start of the member. Rates of 0 are omitted."""
        self.assertEqual(
            self.body("/self"),
            '{"name":"m0","id":"fd112e7e01f28835","state":"StateFollower","startTime":"2026-11-25T19:39:02.25Z",'
            '"leaderInfo":{"leader":"","uptime":"0s","startTime":"2026-11-25T19:39:02.25Z"},'
            '"recvAppendRequestCnt":0,"sendAppendRequestCnt":0}',
        )

    def test_self_of_a_leader(self) -> None:
        """A leader shows the rates of the appends that it sends."""
        self.clock.advance(0.5)
        self.member.lead()
        for _ in range(3):
            self.clock.advance(0.25)
            self.stats.sent.note(1, 100)
        self.assertEqual(
            self.body("/self"),
            '{"name":"m0","id":"fd112e7e01f28835","state":"StateLeader","startTime":"2026-11-25T19:39:02.25Z",'
            '"leaderInfo":{"leader":"fd112e7e01f28835","uptime":"750ms","startTime":"2026-11-25T19:39:02.75Z"},'
            '"recvAppendRequestCnt":0,"sendAppendRequestCnt":3,"sendPkgRate":6,"sendBandwidthRate":600}',
        )

    def test_self_of_a_follower(self) -> None:
        """A follower shows its last leader, whose uptime continues if it is elected again."""
        self.member.follow(TWO)
        self.stats.received.note(2, 50)
        self.clock.advance(0.5)
        self.stats.received.note(2, 75)
        self.member.lose_leader()
        self.clock.advance(0.5)
        self.member.follow(TWO)
        self.assertEqual(
            self.body("/self"),
            '{"name":"m0","id":"fd112e7e01f28835","state":"StateFollower","startTime":"2026-11-25T19:39:02.25Z",'
            '"leaderInfo":{"leader":"43a7984406f4e9f","uptime":"1s","startTime":"2026-11-25T19:39:02.25Z"},'
            '"recvAppendRequestCnt":4,"recvPkgRate":8,"recvBandwidthRate":250,"sendAppendRequestCnt":0}',
        )
        self.clock.advance(3723.5)
        self.member.follow(THREE)
        self.clock.advance(7261.25)
        info = json.loads(self.body("/self"))["leaderInfo"]
        self.assertEqual(
            info, {"leader": "d998a61bacaec281", "uptime": "2h1m1.25s", "startTime": "2026-11-25T20:41:06.75Z"}
        )

    def test_leader(self) -> None:
        """A leader shows all other members, even those that got no appends, and no removed ones."""
        self.member.lead()
        for seconds in (0.0005, 0.00025):
            self.stats.followers[THREE].success(1, seconds)
        self.stats.followers[THREE].failed += 4
        self.stats.followers[0xBAD].success(1, 1)
        self.assertEqual(
            self.body("/leader"),
            '{"leader":"fd112e7e01f28835","followers":{'
            '"43a7984406f4e9f":{"latency":{"current":0,"average":0,"standardDeviation":0,'
            '"minimum":9223372036854776000,"maximum":0},"counts":{"fail":0,"success":0}},'
            '"d998a61bacaec281":{"latency":{"current":0.25,"average":0.375,"standardDeviation":0.125,'
            '"minimum":0.25,"maximum":0.5},"counts":{"fail":4,"success":2}}}}',
        )

    def test_leader_of_a_lone_member(self) -> None:
        """A single member has no followers."""
        self.start(ME)
        self.assertEqual(self.body("/leader"), '{"leader":"fd112e7e01f28835","followers":{}}')

    def test_who_does_not_lead(self) -> None:
        """Only the leader returns the statistics of followers."""
        self.member.follow(TWO)
        answer = self.ask("/leader")
        self.assertEqual((answer.status, answer.body), (403, b'{"message":"not current leader"}'))
        self.assertEqual(tuple(answer.fields.pairs), ((b"Content-Type", b"application/json"),))

    def test_store(self) -> None:
        """The store counts requests by kind, in etcd's order, and watchers. As in etcd, each member is a create."""

        class Watching:
            def happened(self, event: object) -> None: ...
            def lost(self) -> None: ...

        member = self.member
        member.applier.v2.set("/1/a", False, "x")
        member.applier.v2.get("/1/a", False, False)
        member.applier.v2.hub.watch("/1/a", False, False, 0, member.applier.v2.index, Watching())
        self.assertEqual(
            self.body("/store"),
            '{"getsSuccess":1,"getsFail":0,"setsSuccess":1,"setsFail":0,"deleteSuccess":0,"deleteFail":0,'
            '"updateSuccess":0,"updateFail":0,"createSuccess":3,"createFail":0,"compareAndSwapSuccess":0,'
            '"compareAndSwapFail":0,"compareAndDeleteSuccess":0,"compareAndDeleteFail":0,"expireCount":0,"watchers":1}',
        )

    def test_other_paths_and_methods(self) -> None:
        """Unknown paths get status 404 for every method, and known ones get 405 for others than GET."""
        for path in ("", "/", "/self/", "/x", "/leader/x"):
            self.assertEqual((self.ask(path, "POST").status, self.ask(path).body), (404, b"404 page not found\n"))
        for path in ("/self", "/leader", "/store"):
            for method in ("HEAD", "POST", "get"):
                answer = self.ask(path, method)
                self.assertEqual((answer.status, answer.body), (405, b"Method Not Allowed\n"))
                self.assertEqual(dict(answer.fields.pairs)[b"Allow"], b"GET")

    def test_times_are_of_the_zone(self) -> None:
        """Times are in the local zone, and have Go's format."""
        seen = {}
        for zone in ("UTC", "IST-5:30", "NST3:30"):
            self.set_zone(zone)
            seen[zone] = go_time(WALL_S)
        self.assertEqual(
            seen,
            {
                "UTC": "2026-11-25T19:39:02.25Z",
                "IST-5:30": "2026-11-26T01:09:02.25+05:30",
                "NST3:30": "2026-11-25T16:09:02.25-03:30",
            },
        )
        self.set_zone("UTC")
        self.assertEqual(go_time(0), "1970-01-01T00:00:00Z")
        self.assertEqual(go_time(1.0625), "1970-01-01T00:00:01.0625Z")


class GoTextTests(SynchronousTestCase):
    def test_numbers(self) -> None:
        """Numbers are formatted like in Go, with an exponent only if they are very small or large."""
        for number, text in {
            0.0: "0",
            6.0: "6",
            0.000791: "0.000791",
            0.0020300769230769235: "0.0020300769230769235",
            1e-06: "0.000001",
            9.9e-07: "9.9e-7",
            1.5e-10: "1.5e-10",
            9.223372036854775808e18: "9223372036854776000",
            1e20: "100000000000000000000",
            1e21: "1e+21",
            820.3734271475923: "820.3734271475923",
        }.items():
            self.assertEqual(go_float(number), text)

    @given(st.floats(0, allow_infinity=False, allow_nan=False))
    def test_numbers_are_kept(self, number: float) -> None:
        """Every number is valid JSON, and can be decoded again."""
        self.assertEqual(float(json.loads(go_float(number))), number)
