"""Membership changes: the strict check, the log entries, and promotions forwarded to the leader."""

from collections.abc import Mapping, Sequence
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from tests.support.members.membercase import START_S, PlayedCase, learner, started, waiting
from twistedkv.errors import (
    InvalidMemberURLsError,
    KVError,
    LearnerNotReadyError,
    MemberNotFoundError,
    NoLeaderError,
    NotEnoughStartedError,
    NotLeaderError,
    NotLearnerError,
    PeerURLExistsError,
    RequestTimeoutError,
    TooManyLearnersError,
    UnhealthyError,
)
from twistedkv.pb.raft_pb2 import (
    ConfChange,
    ConfChangeAddLearnerNode,
    ConfChangeAddNode,
    ConfChangeRemoveNode,
    ConfChangeUpdateNode,
)
from twistedkv.server.membership.reconfiguration import RETRY_S, Reconfiguration, parse_peer_urls
from twistedkv.state.cluster.members import MemberInfo, members_json

LONG, EDGE, SHORT = START_S - 60, START_S - 5, START_S - 1  # since when a member is heard of; 5 s must have passed
ME, LEARNER, UNKNOWN = 1, 9, 77
NEW_URL = "http://new:2380"

Since = Mapping[int, float]
NOBODY: Since = {}  # No member is connected.
Refusal = type[KVError] | None


class ReconfigurationCase(PlayedCase):
    """A member that leads at first."""

    def make(self, members: Sequence[MemberInfo], since: Since = NOBODY, strict: bool = True) -> Reconfiguration:
        """Set the members, and since when they are connected."""
        self.play(*members, strict_reconfig_check=str(strict).lower())
        self.peers.active.update(since)
        return Reconfiguration(self.member, lambda: 1795622982.9)

    def outcome(self, steps: Any) -> Any:
        """The result of a coroutine, or the class of its error."""
        found: list[Any] = []
        Deferred.fromCoroutine(steps).addCallbacks(found.append, lambda failure: found.append(failure.type))
        self.turn()
        self.assertEqual(len(found), 1, "it is not over")
        return found[0]

    def ids(self, members: Sequence[MemberInfo]) -> list[int]:
        return [each.id for each in members]


class StrictTests(ReconfigurationCase):
    """Changes that could leave the cluster without a quorum. The rules were verified with etcd 3.5.33."""

    ADDITIONS: tuple[tuple[str, Sequence[MemberInfo], Since, bool, Refusal], ...] = (
        ("a lone member may have a second one", [started(1)], {}, False, None),
        ("or a learner", [started(1)], {}, True, None),
        ("two of three would be needed, one runs", [started(1), waiting(2)], {2: LONG}, False, NotEnoughStartedError),
        ("no learner while a voter is not there", [started(1), waiting(2)], {}, True, UnhealthyError),
        ("all are there", [started(1), started(2), started(3)], {2: LONG, 3: LONG}, False, None),
        ("two of four would be no quorum", [started(1), started(2), started(3)], {2: LONG}, False, UnhealthyError),
        ("three of five are one", [started(each) for each in (1, 2, 3, 4)], {2: LONG, 3: LONG}, False, None),
        ("also with a learner", [started(each) for each in (1, 2, 3, 4)], {2: LONG, 3: LONG}, True, None),
        ("one came just now", [started(1), started(2), started(3)], {2: LONG, 3: SHORT}, False, UnhealthyError),
        ("five seconds are not more than five", [started(1), started(2)], {2: EDGE}, True, UnhealthyError),
        ("a learner that is down does not count", [started(1), started(2), learner(3)], {2: LONG}, False, None),
        (
            "three of four would be needed, two run",
            [started(1), started(2), waiting(3)],
            {2: LONG, 3: LONG},
            False,
            NotEnoughStartedError,
        ),
    )

    REMOVALS: tuple[tuple[str, Sequence[MemberInfo], Since, int, Refusal], ...] = (
        ("the last member stays", [started(1)], {}, 1, NotEnoughStartedError),
        ("the last voter stays", [started(1), learner(LEARNER)], {}, 1, NotEnoughStartedError),
        ("a learner may go", [started(1), learner(LEARNER)], {}, LEARNER, None),
        ("one that never started may go", [started(1), waiting(2)], {}, 2, None),
        ("it cannot be left alone", [started(1), waiting(2)], {}, 1, NotEnoughStartedError),
        ("one of two may go", [started(1), started(2)], {2: LONG}, 2, None),
        ("not if it came just now", [started(1), started(2)], {2: SHORT}, 2, UnhealthyError),
        ("one of three may go", [started(1), started(2), started(3)], {2: LONG, 3: LONG}, 3, None),
        ("this one, too", [started(1), started(2), started(3)], {2: LONG, 3: LONG}, 1, None),
        ("one that is down may go", [started(1), started(2), started(3)], {2: LONG}, 3, None),
        ("one that is needed may not", [started(1), started(2), started(3)], {2: LONG}, 2, UnhealthyError),
        ("nor may this one", [started(1), started(2), started(3)], {2: LONG}, 1, UnhealthyError),
    )

    PROMOTIONS: tuple[tuple[str, Sequence[MemberInfo], Refusal], ...] = (
        ("two of two", [started(1), learner(LEARNER)], None),
        ("two of three", [started(1), waiting(2), learner(LEARNER)], None),
        ("two of four", [started(1), waiting(2), waiting(3), learner(LEARNER)], NotEnoughStartedError),
    )

    def test_additions(self) -> None:
        """A member can be added if all voters have started and the larger quorum is connected."""
        for strict in (True, False):
            for why, members, since, is_learner, refusal in self.ADDITIONS:
                changes = self.make(members, since, strict)
                outcome = self.outcome(changes.add([NEW_URL], is_learner))
                if strict and refusal is not None:
                    self.assertEqual((outcome, self.changes()), (refusal, []), why)
                else:
                    self.assertEqual(len(outcome.members), len(members) + 1, why)

    def test_removals(self) -> None:
        """A voter can be removed if the others have a started and connected quorum."""
        for strict in (True, False):
            for why, members, since, target, refusal in self.REMOVALS:
                changes = self.make(members, since, strict)
                if not strict and self.ids(self.applier.membership.voters()) == [target]:
                    removal = Deferred.fromCoroutine(changes.remove(target))
                    self.time_out()  # Raft ignores the removal of the last voter
                    self.failureResultOf(removal, RequestTimeoutError)
                    continue
                outcome = self.outcome(changes.remove(target))
                if strict and refusal is not None:
                    self.assertEqual((outcome, self.changes()), (refusal, []), why)
                else:
                    self.assertEqual(self.ids(outcome), [each.id for each in members if each.id != target], why)

    def test_promotions(self) -> None:
        """A learner can be promoted if the larger quorum has started; connections are not checked."""
        for strict in (True, False):
            for why, members, refusal in self.PROMOTIONS:
                outcome = self.outcome(self.make(members, {}, strict).promote_here(LEARNER))
                if strict and refusal is not None:
                    self.assertEqual((outcome, self.changes()), (refusal, []), why)
                else:
                    self.assertFalse(any(each.is_learner for each in outcome), why)


class ChangeTests(ReconfigurationCase):
    """The log entries, and their results."""

    def test_a_new_member(self) -> None:
        """The id is the one that etcd 3.5.1 gave to a member with these URLs in the same second."""
        changes = self.make([started(ME)])
        added = self.outcome(changes.add(["http://127.0.0.1:5", "http://127.0.0.1:4"], True))
        new = MemberInfo(2125340783137297509, ("http://127.0.0.1:4", "http://127.0.0.1:5"), is_learner=True)
        self.assertEqual(added, (new, [started(ME), new]))
        (change,) = self.changes()
        self.assertEqual(
            (change.type, change.node_id, change.context), (ConfChangeAddLearnerNode, new.id, new.to_json())
        )
        self.outcome(changes.add([NEW_URL], False))
        self.assertEqual(self.changes()[-1].type, ConfChangeAddNode)

    def test_removal_and_update(self) -> None:
        """A removal has only the id. An update has the URLs in the given order, and keeps the name."""
        changes = self.make([started(ME), learner(LEARNER)])
        moved = self.outcome(changes.update(ME, ["http://b:1", "http://a:1"]))
        self.assertEqual((moved[0].peer_urls, moved[0].name), (("http://b:1", "http://a:1"), "m1"))
        self.assertEqual(self.ids(self.outcome(changes.remove(LEARNER))), [ME])
        update, removal = self.changes()
        self.assertEqual((update.type, update.node_id), (ConfChangeUpdateNode, ME))
        self.assertEqual(update.context, b'{"id":1,"peerURLs":["http://b:1","http://a:1"]}')
        self.assertEqual((removal.type, removal.node_id, removal.context), (ConfChangeRemoveNode, LEARNER, b""))

    def test_an_updated_learner_remains_a_learner(self) -> None:
        """An updated learner remains a learner; etcd's members take the flag from the entry."""
        changes = self.make([started(ME), learner(LEARNER)])
        self.assertTrue(self.outcome(changes.update(LEARNER, [NEW_URL]))[1].is_learner)
        self.assertEqual(self.changes()[0].context, b'{"id":9,"peerURLs":["http://new:2380"],"isLearner":true}')

    def test_changes_refused_by_the_log(self) -> None:
        """A change that is invalid when it is applied fails with etcd's error."""
        changes = self.make([started(ME), learner(LEARNER)])
        mine = started(ME).peer_urls
        self.assertEqual(self.outcome(changes.add(mine, False)), PeerURLExistsError)
        self.assertEqual(self.outcome(changes.add([NEW_URL], True)), TooManyLearnersError)
        self.assertEqual(self.outcome(changes.update(LEARNER, mine)), PeerURLExistsError)
        self.assertEqual(self.outcome(changes.update(UNKNOWN, [NEW_URL])), MemberNotFoundError)
        self.assertEqual(self.outcome(changes.remove(UNKNOWN)), MemberNotFoundError)
        self.outcome(changes.remove(LEARNER))
        for gone in (changes.remove(LEARNER), changes.update(LEARNER, [NEW_URL]), changes.promote_here(LEARNER)):
            self.assertEqual(self.outcome(gone), MemberNotFoundError)

    def test_urls(self) -> None:
        """URLs have etcd's format, and unusable ones are refused before they are proposed."""
        self.assertEqual(parse_peer_urls([" HTTP://Host:1 ", "https://[::1]:2"]), ["http://Host:1", "https://[::1]:2"])
        changes = self.make([started(ME)])
        for bad in ([], [""], ["x"], ["http://a"], ["http://a:1/"], ["ftp://a:1"], ["http://a:b"], ["http://a b:1"],
                    [NEW_URL, "http://a:1/p"], ["unix://a:1"], ["http://:1"], ["http://a:99999"]):  # fmt: skip
            self.assertEqual(self.outcome(changes.add(bad, False)), InvalidMemberURLsError, bad)
            self.assertEqual(self.outcome(changes.update(ME, bad)), InvalidMemberURLsError, bad)
        self.assertEqual(self.changes(), [])

    def test_a_client_that_disconnects(self) -> None:
        """A change is not cancelled with its client, and may complete later."""
        changes = self.make([started(ME), started(2)], strict=False)
        self.peers.silent = True
        added = Deferred.fromCoroutine(changes.add([NEW_URL], False))
        self.assertNoResult(added)
        added.cancel()
        self.failureResultOf(added, CancelledError)
        self.respond()
        self.assertEqual(len(self.applier.membership.members), 3)
        refused = Deferred.fromCoroutine(changes.update(UNKNOWN, ["http://other:2380"]))
        refused.cancel()
        self.failureResultOf(refused, CancelledError)
        self.respond()  # nobody gets the refusal, and it is not logged as unhandled


class PromotionTests(ReconfigurationCase):
    """Promotions on the leader."""

    def test_a_learner_must_have_the_log(self) -> None:
        """A learner needs nine tenths of the leader's log."""
        for match, refusal in ((89, LearnerNotReadyError), (90, None), (100, None)):
            changes = self.make([started(ME), learner(LEARNER)], strict=False)
            for _ in range(100 - self.node.log.last_index):
                self.station.put(b"k")
            self.turn()
            self.node.progress[LEARNER].match = match
            outcome = self.outcome(changes.promote(LEARNER, lambda: True))
            self.assertEqual(outcome if refusal else None, refusal, match)
            self.assertEqual(changes.promoted, refusal is None)

    def test_failures_are_counted_by_reason(self) -> None:
        """The reasons are those of etcd's metric."""
        changes = self.make([started(ME), learner(LEARNER)])
        self.node.progress[LEARNER].match = 0
        self.applier.membership.removed.add(66)
        for member, error in (
            (LEARNER, LearnerNotReadyError),
            (ME, NotLearnerError),
            (UNKNOWN, MemberNotFoundError),
            (66, MemberNotFoundError),
            (66, MemberNotFoundError),
        ):
            self.assertEqual(self.outcome(changes.promote(member, lambda: True)), error)
        reasons = {
            "etcdserver: can only promote a learner member which is in sync with leader": 1,
            "membership: can only promote a learner member": 1,
            "membership: ID not found": 1,
            "membership: ID removed": 2,
        }
        self.assertEqual((changes.promoted, changes.not_promoted), (0, reasons))


class ForwardTests(ReconfigurationCase):
    """Promotions on other members, which are forwarded to the leader's peer port."""

    LEADER = 2

    def setUp(self) -> None:
        self.reconfiguration = self.make([started(ME), started(self.LEADER), learner(LEARNER)])
        self.lead_by(self.LEADER)
        self.wanted = True

    def promote(self, token: str = "") -> Deferred[Sequence[MemberInfo]]:
        return Deferred.fromCoroutine(self.reconfiguration.promote(LEARNER, lambda: self.wanted, token))

    def test_the_leader_promotes(self) -> None:
        """The response has the leader's members, and the leader counts the promotion."""
        promoted = self.promote()
        (asked,) = self.peers.take()
        self.assertEqual(
            (asked.member_id, asked.method, asked.path), (self.LEADER, "POST", f"/members/promote/{LEARNER}")
        )
        theirs = [started(ME), started(self.LEADER), started(LEARNER)]
        asked.answer(200, members_json(theirs))
        self.assertEqual(self.successResultOf(promoted), theirs)
        self.assertEqual((self.reconfiguration.promoted, self.changes()), (0, []))

    def test_the_token_is_forwarded(self) -> None:
        """A leader that runs etcd checks the client's permissions again."""
        promoted = self.promote("abc")
        (asked,) = self.peers.take()
        self.assertEqual(asked.fields, (("Authorization", "abc"),))
        asked.answer(200, members_json([started(ME)]))
        self.successResultOf(promoted)

    def test_the_leader_refuses(self) -> None:
        """Some refusals are final, with the texts of any etcd release."""
        for status, text, error in (
            (404, b"membership: ID not found\n", MemberNotFoundError),
            (404, b"member 9 not found in cluster\n", MemberNotFoundError),
            (412, b"membership: can only promote a learner member\n", NotLearnerError),
            (412, LearnerNotReadyError.text.encode() + b"\n", LearnerNotReadyError),
        ):
            promoted = self.promote()
            self.peers.take()[0].answer(status, text)
            self.failureResultOf(promoted, error)

    def test_other_errors_are_retried(self) -> None:
        """Other errors are retried after a pause, with the current leader."""
        promoted = self.promote()
        for status, text in (
            (500, b'{"message":"Internal Server Error"}'),
            (412, b"?"),
            (408, b""),
            (200, b"?"),
            (200, b"[]"),
        ):
            self.peers.take()[0].answer(status, text)
            self.assertEqual(self.peers.take(), [])
            self.clock.advance(RETRY_S)
        self.peers.take()[0].reply.errback(ConnectionError("cut"))
        self.peers.missing.add(3)
        self.lead_by(3)
        self.clock.advance(RETRY_S)  # it is no peer of ours
        self.lead_by(self.LEADER)
        self.clock.advance(RETRY_S)
        self.peers.take()[0].answer(404)
        self.failureResultOf(promoted, MemberNotFoundError)

    def test_a_member_that_becomes_leader_promotes_by_itself(self) -> None:
        """A member that becomes the leader while it forwards a promotion promotes the learner itself."""
        promoted = self.promote()
        self.peers.take()[0].answer(500)
        self.lead()
        self.clock.advance(RETRY_S)
        self.assertFalse(any(each.is_learner for each in self.successResultOf(promoted)))
        self.assertEqual(self.reconfiguration.promoted, 1)

    def test_leadership_lost_during_the_check(self) -> None:
        """If this member loses leadership during the check, the new leader is asked."""
        promoted = self.promote()
        self.peers.take()[0].answer(500)
        self.lead()
        self.change(ConfChange(type=ConfChangeRemoveNode, node_id=ME))  # it leads until it stops, without a progress
        self.clock.advance(RETRY_S)
        self.lead_by(self.LEADER)
        self.clock.advance(RETRY_S)
        self.peers.take()[0].answer(404)
        self.failureResultOf(promoted, MemberNotFoundError)

    def test_no_leader(self) -> None:
        """The request waits for a leader until the request timeout."""
        self.lead_by(0)
        for late in (False, True):
            promoted = self.promote()
            self.clock.advance(self.member.requests.timeout_s - 1)
            self.assertNoResult(promoted)
            if late:
                self.clock.advance(1)
                self.failureResultOf(promoted, NoLeaderError)
            else:
                self.lead_by(self.LEADER)
                self.peers.take()[0].answer(404)
                self.failureResultOf(promoted, MemberNotFoundError)
                self.lead_by(0)

    def test_no_answer(self) -> None:
        """All attempts together take at most the request timeout."""
        promoted = self.promote()
        left_s = self.member.requests.timeout_s
        for _ in range(2):
            (asked,) = self.peers.take()
            self.assertAlmostEqual(asked.timeout_s, left_s)
            self.clock.advance(3.4)
            asked.reply.errback(TimeoutError("no answer"))
            self.clock.advance(RETRY_S)
            left_s -= 3.4 + RETRY_S
        self.failureResultOf(promoted, RequestTimeoutError)

    def test_the_client_disconnects(self) -> None:
        """The attempts end, at any point."""
        self.wanted = False
        asking = self.promote()
        self.peers.take()
        asking.cancel()
        self.failureResultOf(asking, CancelledError)
        self.wanted = True
        pausing = self.promote()
        self.peers.take()[0].answer(500)
        pausing.cancel()
        self.failureResultOf(pausing, CancelledError)
        self.lead_by(0)
        leaderless = self.promote()
        leaderless.cancel()
        self.failureResultOf(leaderless, CancelledError)

    def test_only_the_leader_promotes(self) -> None:
        """A request that was forwarded is not forwarded again."""
        self.assertEqual(self.outcome(self.reconfiguration.promote_here(LEARNER)), NotLeaderError)
        self.assertEqual(self.reconfiguration.not_promoted, {})
