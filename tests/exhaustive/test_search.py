"""The search leaves out no state, and does not pass without a result."""

import pickle
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.exhaustive import steps, trace
from tests.exhaustive.bounds import LARGE, SMALL, Bound
from tests.exhaustive.comparison import IGNORED, fields_of, fingerprint
from tests.exhaustive.events import Campaign, Crash, Heartbeat, Read, Receive, Sync, Write, run
from tests.exhaustive.faults import FAULTS, LACKING
from tests.exhaustive.invariants import Applied, Sent
from tests.exhaustive.member import Member
from tests.exhaustive.report import check
from tests.exhaustive.steps import State, Unfinished
from tests.support.selection import slow
from twistedkv.raft.follower import Follower

_WRITE = Bound({1: [Write()]})
_WRITE_AND_READ = Bound({1: [Write()], 2: [Read()]}, voters=2)


def busy_leader():
    """A leader in a write and in a round of reads, and its objects of each class with fields."""
    member = Bound({1: [Write(), Read()]}, slow=(1,)).first_state()[0][0]
    run(Write(), member)
    run(Read(), member)
    node, leader = member.node, member.node._as_leader
    parts = node.log, node.outbox, node.progress[2], node._as_follower, leader._reads, leader._read_quorum
    return member, [node, leader, leader._handoff, *parts]


class ComparisonTests(SynchronousTestCase):
    def test_copy_is_equal(self):
        member, _ = busy_leader()
        self.assertEqual(fingerprint(pickle.loads(pickle.dumps(member))), fingerprint(member))

    def test_new_field_is_compared(self):
        member, parts = busy_leader()
        for part in parts:
            part.new_field = {1: [0]}
            before = fingerprint(member)
            part.new_field[1][0] = 1
            self.assertNotEqual(fingerprint(member), before, part)

    def test_slots_are_compared(self):
        member, _ = busy_leader()
        before = fingerprint(member)
        member.node._as_leader._reads._rounds[0].index += 1
        self.assertNotEqual(fingerprint(member), before)

    def test_unknown_type_is_an_error(self):
        member, _ = busy_leader()
        member.node.new_field = bytearray()
        self.assertRaises(TypeError, fingerprint, member)

    def test_ignored_fields_exist(self):
        member, parts = busy_leader()
        fields = {type(part): fields_of(part).keys() for part in (*parts, member.writing)}
        self.assertEqual({name for kind, names in IGNORED.items() for name in names - fields[kind]}, set())


class SearchTests(SynchronousTestCase):
    def test_each_fault_has_a_bound(self):
        self.assertLessEqual({fault.bound for fault in FAULTS.values()}, {*SMALL, *LARGE})

    def test_too_many_states_are_an_error(self):
        self.patch(steps, "MAX_STATES", 10)
        self.assertRaises(Unfinished, check, _WRITE)

    def test_suspicion_without_a_trace_is_an_error(self):
        self.patch(trace, "MAX_RUNS", 10)
        with LACKING["early-commits-in-reads"]():
            self.assertRaises(Unfinished, check, _WRITE_AND_READ)

    def test_false_suspicion_is_an_error(self):
        """With too small an outline, a group combines a leader before its early commit with a read after it."""
        self.patch(Member, "outline", 0)
        self.assertRaises(Unfinished, check, _WRITE_AND_READ)

    def test_exception_is_a_violation(self):
        append = Follower._append
        self.patch(Follower, "_append", lambda self, message: 1 / 0 if message.commit > 1 else append(self, message))
        result = check(_WRITE)
        self.assertIn("ZeroDivisionError", result.violation)
        self.assertEqual(len(result.trace), 2)

    def test_violation_before_the_first_state(self):
        self.patch(Follower, "_append", lambda *_: 1 / 0)
        result = check(_WRITE)
        self.assertIn("ZeroDivisionError", result.violation)
        self.assertEqual(result.trace, ())

    @slow
    def test_equal_states_take_the_same_steps(self):
        """No ignored field has an effect."""
        known = check(Bound({1: [Write(), Read()], 2: [Campaign()]}, slow=(1,), voters=2)).search.steps
        others = [(pickled, state) for pickled, state in known._by_pickle.items() if pickled != state.pickled]
        self.assertGreater(len(others), 100)
        for pickled, state in others:
            equal = State(pickle.loads(pickled), pickled, state.outline)
            taken = [step for step in known.possible(equal, state.tried) if step.facts or step.after is not state]
            self.assertCountEqual(taken, state.steps)

    @slow
    def test_random_runs_stay_in_the_groups(self):
        """These runs use neither the remembered steps nor the groups."""
        bound = Bound({1: [Write(), Read(), Crash()], 2: [Campaign()]}, slow=(1,), voters=2)
        search, random = check(bound).search, Random(0)
        known = search.steps
        for _ in range(50):
            members, facts = bound.first_state()
            for _ in range(100):
                member = random.choice(members)
                sent = [
                    fact.message for fact in facts if isinstance(fact, Sent) and fact.message.to == member.config.id
                ]
                acknowledged = max(fact.entry.index for fact in facts if isinstance(fact, Applied))
                action = random.choice([Write(), Read(acknowledged), Campaign(), Crash()])
                copy = pickle.loads(pickle.dumps(member))
                new = run(random.choice([Sync(), Heartbeat(), action, *map(Receive, sent)]), copy)
                if new is None or copy.read_rounds > bound.read_rounds:
                    continue
                members[member.config.id - 1] = copy
                facts += [fact for fact in new if fact not in facts]
                states = [known.state_of(each) for each in members]
                group = search.groups[search.key_of(states, known.set_of(facts))]
                self.assertFalse(group.add([{state} for state in states], known.set_of(facts)))
