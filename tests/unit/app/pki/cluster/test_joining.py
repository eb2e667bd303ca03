"""Which invited members ask for a vote, and which of two invitations gets a name."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.reconcilers import NEW_URL, ReconcilerCase, redemption
from tests.support.members.wires import removed
from twistedkv.app.pki.cluster.joining import asks_for_vote, remember_replica
from twistedkv.config.invitations import InvitationToken
from twistedkv.config.load import load_config
from twistedkv.config.options import Config
from twistedkv.errors import Code
from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest
from twistedkv.protocols.tls.issued import new_key
from twistedkv.state.cluster.members import MemberInfo

OTHER_URL = "https://192.0.2.8:2380"


class VoteTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.data = Path(self.mktemp())
        (self.data / "pki").mkdir(parents=True)

    def config(self, *, for_replica: bool = False, **flags: str) -> Config:
        token = InvitationToken(Invitation(name="r", is_member=True, is_replica=for_replica))
        return load_config({"join": token.text, "data-dir": str(self.data), "address": "192.0.2.9", **flags}, {})

    def test_invited_as_replica(self) -> None:
        """The token alone keeps it from voting, also at its first start."""
        self.assertTrue(asks_for_vote(self.config()))
        self.assertFalse(asks_for_vote(self.config(for_replica=True)))
        self.assertTrue(asks_for_vote(self.config(for_replica=True, replica="false")))

    def test_once_started_as_replica(self) -> None:
        """A member with an ordinary token remembers the option."""
        remember_replica(self.config(replica="true"), None)
        self.assertFalse(asks_for_vote(self.config()))
        self.assertTrue(asks_for_vote(self.config(replica="false")))

    def test_replica_of_an_earlier_release(self) -> None:
        """Only its published name says that it was one."""
        remember_replica(self.config(), MemberInfo(9, (NEW_URL,), "r", is_learner=True))
        self.assertTrue(asks_for_vote(self.config()))
        remember_replica(self.config(), MemberInfo(9, (NEW_URL,), "r@replica", is_learner=True))
        self.assertFalse(asks_for_vote(self.config()))


def request_from(url: str) -> RedeemRequest:
    return redemption([new_key() for _ in range(3)], url)


class NameTests(ReconcilerCase):
    def setUp(self) -> None:
        super().setUp()
        self.found()
        self.first, self.second = (self.invite("d", is_member=True) for _ in range(2))
        for station in self.running():
            station.member.cluster.membership.max_learners = 2

    def learners(self) -> list[MemberInfo]:
        return [each for each in self.leader().member.cluster.membership.listed() if each.is_learner]

    def test_at_the_same_time(self) -> None:
        """Of two invitations that different members redeem at once, only one adds a learner."""
        self.run_for(6.0)
        one = self.begin("Redeem", request_from(NEW_URL), self.first, at=2)
        other = self.begin("Redeem", request_from(OTHER_URL), self.second, at=3)
        self.done(one, other)
        self.assertEqual(([one.error, other.error].count(None), len(self.learners())), (1, 1))

    def test_before_the_first_has_started(self) -> None:
        """The name is taken until that member is removed. The refused invitation then works."""
        self.run_for(6.0)
        self.answer("Redeem", request_from(NEW_URL), self.first)
        (added,) = self.learners()
        self.assertIn(f"member remove {added.id:x}", self.refused("Redeem", request_from(OTHER_URL), self.second, at=2))
        self.leader().member.requests.proposer.change_members(removed(added.id))
        self.until(lambda: not self.learners())
        self.answer("Redeem", request_from(OTHER_URL), self.second, at=2)

    def test_unfinished_join(self) -> None:
        """A machine that waits for the cluster holds the name, until a new invitation takes it away."""
        waiting = request_from(NEW_URL)
        self.refused("Redeem", waiting, self.first, code=Code.UNAVAILABLE)  # the members have only just connected
        self.run_for(6.0)
        self.refused("Redeem", request_from(OTHER_URL), self.second, at=2)
        self.answer("Redeem", request_from(OTHER_URL), self.invite("d", is_member=True))
        self.refused("Redeem", waiting, self.first)
        self.assertEqual([each.peer_urls for each in self.learners()], [(OTHER_URL,)])
