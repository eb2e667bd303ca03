"""Publishing a member's name and URLs before it serves clients."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import globalLogPublisher

from tests.support.members.station import Station
from tests.support.members.wires import WiredCase, founder
from twistedkv.errors import KVError, StoppedError
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode, ConfChangeAddNode
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.server.tasks.background import BackgroundTasks
from twistedkv.server.tasks.publish import NO_LEADER, RETRY_S
from twistedkv.state.cluster.members import MemberInfo

URLS = ("https://127.0.0.1:2379",)  # The default client URLs.


def publish(station: Station) -> Deferred[None]:
    return Deferred.fromCoroutine(BackgroundTasks(station.member).become_ready())


class PublicationTests(WiredCase):
    """A single member, or three."""

    def known(self, of: int, by: Station) -> tuple[str, tuple[str, ...]]:
        """A member's name and client URLs, as another member has them."""
        member = by.member.cluster.membership.members[of]
        return member.name, member.client_urls

    def test_a_single_member(self) -> None:
        """A single member publishes itself immediately, and proposes nothing the next time."""
        (station,) = self.cluster(1)
        published = publish(station)
        self.run_for(0.0)
        self.successResultOf(published)
        self.assertEqual(self.known(1, station), ("m1", URLS))
        applied = station.member.state.applier.applied_index
        self.successResultOf(publish(station))
        self.assertEqual(station.member.state.applier.applied_index, applied)

    def test_three_members(self) -> None:
        """The attributes of all three members are published, including those of followers."""
        stations = self.cluster()
        published = [publish(each) for each in stations]
        self.until(lambda: all(each.called for each in published))
        for each in published:
            self.successResultOf(each)
        self.run_for(0.2)
        for each in stations:
            for other in stations:
                self.assertEqual(self.known(other.member_id, each), (f"m{other.member_id}", URLS))

    def test_without_a_quorum(self) -> None:
        """Without a quorum, the attempts continue, and the reason is logged once."""
        alone, *others = [self.station(each, [founder(each) for each in (1, 2, 3)]) for each in (1, 2, 3)]
        self.start(alone)
        complaints: list[str] = []

        def observe(event: dict[str, object]) -> None:
            if event.get("log_namespace") == "twistedkv.server.tasks.publish" and "reason" in event:
                complaints.append(str(event["reason"]))

        globalLogPublisher.addObserver(observe)
        self.addCleanup(globalLogPublisher.removeObserver, observe)
        published = publish(alone)
        self.run_for(60.0)
        self.assertNoResult(published)
        self.assertEqual(complaints, [NO_LEADER])
        for each in others:
            self.start(each)
        self.until(lambda: published.called)
        self.successResultOf(published)

    def test_a_joining_member(self) -> None:
        """A member waits until its own addition is applied."""
        self.cluster()
        leader = self.leader()
        joining = self.station(4)
        self.start(joining)
        published = publish(joining)
        self.run_for(3.0)
        self.assertNoResult(published)
        change = ConfChange(type=ConfChangeAddNode, node_id=4, context=MemberInfo(4, ("http://192.0.2.4:1",)).to_json())
        changed = leader.member.requests.proposer.change_members(change)
        self.until(lambda: published.called)
        self.successResultOf(changed)
        self.successResultOf(published)
        self.assertEqual(self.known(4, leader), ("m4", URLS))

    def test_a_member_missing_from_the_state(self) -> None:
        """If the state does not have this member, the attempts continue until it does."""
        (station,) = self.cluster(1)
        self.run_for(0.0)
        members = station.member.cluster.membership.members
        me = members.pop(1)
        published = publish(station)
        self.run_for(RETRY_S / 2)
        self.assertNoResult(published)
        members[1] = me
        self.run_for(RETRY_S)
        self.successResultOf(published)

    def test_a_stop_while_waiting(self) -> None:
        """If the member stops while it waits, the attempt fails and leaves nothing behind."""
        station = self.station(1, [founder(each) for each in (1, 2, 3)])
        self.start(station)
        published = publish(station)
        self.run_for(0.5)
        self.stop(station)
        self.failureResultOf(published, StoppedError)

    def test_a_stopped_member(self) -> None:
        """A stopped member cannot publish anything."""
        (station,) = self.cluster(1)
        self.stop(station)
        self.failureResultOf(publish(station), KVError)

    def test_cancelled(self) -> None:
        """A cancellation ends the attempts at any point, and nothing more is proposed."""
        station = self.station(1, [founder(each) for each in (1, 2, 3)])
        self.start(station)
        publications = [publish(station)]
        self.run_for(7.3)  # the first attempt is over, the next one comes in a moment
        publications.append(publish(station))  # its read is under way
        for each in publications:
            each.cancel()
            self.failureResultOf(each, CancelledError)
        others = [self.station(each, [founder(each) for each in (1, 2, 3)]) for each in (2, 3)]
        for each in others:
            self.start(each)
        self.leader()
        self.run_for(10.0)
        self.assertEqual(self.known(1, others[0]), ("m1", ()))

    def test_cancelled_before_an_answer(self) -> None:
        """Results of reads and proposals that arrive after a cancellation are ignored."""
        station = self.station(1, [founder(each) for each in (1, 2, 3)])
        self.start(station)
        reading = publish(station)
        reading.cancel()
        self.failureResultOf(reading, CancelledError)
        self.run_for(10.0)  # the read has timed out
        self.stop(station)


class NameTests(WiredCase):
    """Members 1 to 3 are named m1 to m3."""

    def setUp(self) -> None:
        super().setUp()
        self.cluster(max_learners="2")

    def join(self, member_id: int, name: str) -> Station:
        """Add a learner without a name, and start it."""
        unnamed = MemberInfo(member_id, founder(member_id).peer_urls)
        change = ConfChange(type=ConfChangeAddLearnerNode, node_id=member_id, context=unnamed.to_json())
        self.leader().member.requests.proposer.change_members(change)
        station = self.station(member_id, max_learners="2")
        station.options["name"] = name
        self.start(station)
        self.run_for(1.0)
        return station

    def names(self) -> list[str]:
        self.run_for(3.0)
        return [each.name for each in self.leader().member.cluster.membership.listed()]

    def test_new_member_cannot_take_a_used_name(self) -> None:
        """A new member does not start under the name of another member."""
        published = publish(self.join(4, "m2"))
        self.assertEqual(self.names(), ["m1", "m2", "m3", ""])
        self.failureResultOf(published, BootstrapError)

    def test_at_the_same_time(self) -> None:
        """At most one of two new members keeps a name that both publish, and only that one starts."""
        stations = [self.join(each, "d") for each in (4, 5)]
        published = [publish(each) for each in stations]
        names = self.names()[3:]
        self.assertIn("", names)
        for name, result in zip(names, published, strict=True):
            if name:
                self.successResultOf(result)
            else:
                self.failureResultOf(result, BootstrapError)

    def test_renamed(self) -> None:
        """A member may take a free name. With a taken one it starts all the same, under its former name."""
        station = self.stations[3]
        for name, expected in (("m1", "m3"), ("free", "free")):
            self.stop(station)
            station.options["name"] = name
            self.start(station)
            published = publish(station)
            self.assertEqual(self.names(), ["m1", "m2", expected])
            self.successResultOf(published)
