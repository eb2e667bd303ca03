"""Membership changes: etcd's scenarios, and invariants for any sequence of changes."""

from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support import datadriven
from tests.support.examples import examples
from tests.unit.raft.nodes import describe_configuration, describe_progress
from twistedkv.pb import raft_pb2
from twistedkv.raft.confchange import ConfChangeError, Configuration, as_v2, decode, encode
from twistedkv.raft.messages import ConfState, Entry, EntryType
from twistedkv.raft.progress import Progress

SCENARIOS = Path(__file__).with_name("testdata") / "confchange"
KINDS = {
    "v": raft_pb2.ConfChangeAddNode,
    "l": raft_pb2.ConfChangeAddLearnerNode,
    "r": raft_pb2.ConfChangeRemoveNode,
    "u": raft_pb2.ConfChangeUpdateNode,
}


def changes(text: str) -> list[raft_pb2.ConfChangeSingle]:
    """Parse changes such as ``v1 l2``."""
    return [raft_pb2.ConfChangeSingle(type=KINDS[word[0]], node_id=int(word[1:])) for word in text.split()]


class World:
    """A configuration and the progress of its members, as a leader has them."""

    def __init__(self) -> None:
        self.configuration = Configuration()
        self.progress: dict[int, Progress] = {}
        self.last_index = 0

    def run(self, stanza: datadriven.Stanza) -> str:
        try:
            return self._run(stanza)
        except ConfChangeError as error:
            return str(error)
        finally:
            self.last_index += 1

    def _run(self, stanza: datadriven.Stanza) -> str:
        match stanza.command:
            case "simple":
                self.configuration = self.configuration.simple(changes(stanza.input))
            case "enter-joint":
                auto_leave = stanza.one("autoleave", "false") == "true"
                self.configuration = self.configuration.enter_joint(changes(stanza.input), auto_leave)
            case "leave-joint":
                self.configuration = self.configuration.leave_joint()
            case unknown:
                raise AssertionError(unknown)
        members = self.configuration.members
        self.progress = {node: self.progress.get(node) or self._new() for node in sorted(members)}
        lines = [describe_configuration(self.configuration)]
        for node, progress in self.progress.items():
            lines.append(f"{node:x}: {describe_progress(progress, node in self.configuration.learners)}")
        return "\n".join(lines)

    def _new(self) -> Progress:
        progress = Progress(max(self.last_index, 1), 10)
        progress.recent_active = True
        return progress


class ScenarioTests(SynchronousTestCase):
    def test_etcds_scenarios(self) -> None:
        """All of etcd's scenarios have the same results, including error messages."""
        files = sorted(SCENARIOS.glob("*.txt"))
        self.assertEqual(len(files), 6)
        for path in files:
            self.assertEqual(datadriven.check(path, World().run), [], path.name)


CHANGES = st.lists(st.tuples(st.sampled_from("vlru"), st.integers(0, 5)).map(lambda t: f"{t[0]}{t[1]}")).map(" ".join)


class ChangeTests(SynchronousTestCase):
    @examples()
    @given(st.lists(st.tuples(st.sampled_from(["simple", "joint", "leave"]), CHANGES), max_size=8))
    def test_any_sequence_keeps_the_rules(self, steps: list[tuple[str, str]]) -> None:
        """Voters are never learners, next learners are outgoing voters, and there is always a voter."""
        configuration = Configuration(voters=frozenset({1}))
        for step, text in steps:
            before = configuration
            try:
                match step:
                    case "simple":
                        configuration = configuration.simple(changes(text))
                        self.assertLessEqual(len(before.voters ^ configuration.voters), 1)
                    case "joint":
                        configuration = configuration.enter_joint(changes(text), True)
                        self.assertEqual(configuration.outgoing, before.voters)
                    case _:
                        configuration = configuration.leave_joint()
                        self.assertFalse(configuration.is_joint)
            except ConfChangeError:
                self.assertEqual(configuration, before)
            self.assertTrue(configuration.voters)
            self.assertFalse(configuration.learners & configuration.all_voters)
            self.assertLessEqual(configuration.learners_next, configuration.outgoing - configuration.voters)
            self.assertEqual(Configuration.of(configuration.state), configuration)
            self.assertTrue(configuration.is_valid)

    def test_transition_selects_the_method(self) -> None:
        """A single change is applied directly by default, several need joint consensus, and none ends it."""
        one = Configuration(voters=frozenset({1}))
        auto = raft_pb2.ConfChangeV2(changes=changes("v2"))
        self.assertEqual(one.changed(auto).state, ConfState((1, 2)))
        several = raft_pb2.ConfChangeV2(changes=changes("v2 v3"))
        self.assertEqual(one.changed(several).state, ConfState((1, 2, 3), voters_outgoing=(1,), auto_leave=True))
        explicit = raft_pb2.ConfChangeV2(changes=changes("v2"), transition=raft_pb2.ConfChangeTransitionJointExplicit)
        joint = one.changed(explicit)
        self.assertEqual(joint.state, ConfState((1, 2), voters_outgoing=(1,)))
        self.assertEqual(joint.changed(raft_pb2.ConfChangeV2()).state, ConfState((1, 2)))

    def test_demoted_voter_learns_after_the_joint_state(self) -> None:
        """A voter that becomes a learner keeps its vote until the end of the joint configuration."""
        joint = Configuration(voters=frozenset({1, 2})).enter_joint(changes("l1"), False)
        self.assertEqual(describe_configuration(joint), "voters=(2)&&(1 2) learners_next=(1)")
        self.assertEqual(describe_configuration(joint.leave_joint()), "voters=(2) learners=(1)")

    def test_entries_hold_changes(self) -> None:
        """Both message formats can be stored in an entry; other entries contain no change."""
        v1 = raft_pb2.ConfChange(id=7, type=raft_pb2.ConfChangeRemoveNode, node_id=3, context=b"c")
        for change in (v1, as_v2(v1)):
            self.assertEqual(decode(encode(change)), change)
        self.assertEqual(as_v2(v1).changes, changes("r3"))
        self.assertRaises(ValueError, decode, Entry(1, 1, b""))
        self.assertRaises(ValueError, decode, Entry(1, 1, b"\xff", EntryType.CONF_CHANGE))

    def test_unknown_kinds_of_change_are_refused(self) -> None:
        """Unknown types and transitions are errors. They must not be read as the default, which adds a voter."""
        for kind, data in (
            (EntryType.CONF_CHANGE, "10091805"),  # a change of type 9
            (EntryType.CONF_CHANGE_V2, "0809"),  # a transition 9
            (EntryType.CONF_CHANGE_V2, "12040807" + "1005"),  # one single change, of type 7
        ):
            self.assertRaises(ValueError, decode, Entry(1, 1, bytes.fromhex(data), kind))
        with_unknown_field = Entry(1, 1, bytes.fromhex("10011805" + "7801"), EntryType.CONF_CHANGE)
        self.assertEqual(as_v2(decode(with_unknown_field)).changes, changes("r5"))

    def test_impossible_configurations(self) -> None:
        """``is_valid`` detects configurations that no sequence of changes can produce."""
        for state in (
            ConfState(),
            ConfState((), (1,)),
            ConfState((0, 1)),
            ConfState((1, 2), (2,)),
            ConfState((1,), (2,), voters_outgoing=(2,)),
            ConfState((1, 2), voters_outgoing=(2,), learners_next=(3,)),
            ConfState((1, 2), voters_outgoing=(2,), learners_next=(2,)),
            ConfState((1,), auto_leave=True),
        ):
            self.assertFalse(Configuration.of(state).is_valid, state)
