"""Runs the real code, and remembers the results.

Reduction: each event is run only once for each state of a member. This hides nothing, because a node has no clock, disk
or network of its own, so equal states and events have equal results.
"""

import pickle
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator
from typing import NamedTuple

from tests.exhaustive.bounds import Bound
from tests.exhaustive.comparison import fingerprint
from tests.exhaustive.events import Event, Heartbeat, Read, Receive, Sync, run
from tests.exhaustive.invariants import Applied, Fact, Sent, contradiction
from tests.exhaustive.member import Member

Facts = int  # A set of facts, with one bit for each. A frozenset would take a hundred times the memory.
_ALWAYS: Facts = 1  # This bit is in every set. It is the cause of the events that need no other.
MAX_STATES = 200_000  # Of single members. This limits the memory to a few gigabytes.


class Unfinished(Exception):
    """A search has ended without a result."""


class State:
    """One state of one member. Equal states are the same object."""

    def __init__(self, member: Member, pickled: bytes, outline: int) -> None:
        self.id = member.config.id
        self.outline = outline  # The number of its :attr:`Member.outline`.
        self.is_writing = member.writing is not None
        self.actions_left = len(member.actions)
        self.pickled = pickled
        self.steps: list[Step] = []
        self.tried: Facts = 0  # The causes whose events have been run.


class Step(NamedTuple):
    """An event that changes a member, or has facts as its result."""

    cause: Facts  # The fact without which the event cannot happen.
    event: Event
    after: State
    facts: Facts


class Steps:
    """The states, facts and steps of one bound, as far as they have been asked for."""

    def __init__(self, bound: Bound) -> None:
        self.bound = bound
        self.states: dict[Hashable, State] = {}  # By fingerprint.
        self.observations: Facts = 0  # All facts other than messages.
        self._by_pickle: dict[bytes, State] = {}  # This only saves computing a fingerprint again.
        self._outlines: dict[Hashable, int] = {}
        self._facts: dict[Facts, Fact] = {}
        self._bits: dict[Fact, Facts] = {}
        self._conflicts: dict[Facts, Facts] = defaultdict(int)  # For each fact, those that contradict it.
        self._causes: dict[int, Facts] = defaultdict(int)  # By member.
        self._events: dict[tuple[int, Facts], list[Event]] = defaultdict(list)  # By member and cause.
        members, facts = bound.first_state()
        for member in members:
            for event in (Sync(), Heartbeat(), *dict.fromkeys(member.actions)):
                self._enable(member.config.id, _ALWAYS, event)
        self.first_states = tuple(map(self.state_of, members))
        self.first_facts = _ALWAYS | self.set_of(facts)

    def possible(self, state: State, facts: Facts) -> list[Step]:
        """The steps that a member can take if ``facts`` have happened."""
        untried = facts & self._causes[state.id] & ~state.tried
        if untried:
            state.tried |= untried
            state.steps += self._run_events(state, untried)
        return [step for step in state.steps if step.cause & facts]

    def violation(self, new: Facts, facts: Facts) -> str | None:
        """The violated invariant, if one of the ``new`` facts contradicts one of ``facts``."""
        for bit in _each(new & self.observations):
            for other in self.listed(self._conflicts[bit] & facts):
                return contradiction(self._facts[bit], other) or contradiction(other, self._facts[bit])
        return None

    def listed(self, facts: Facts) -> list[Fact]:
        return [self._facts[bit] for bit in _each(facts & ~_ALWAYS)]

    def _run_events(self, state: State, causes: Facts) -> Iterator[Step]:
        member = None
        for cause in _each(causes):
            for event in self._events[state.id, cause]:
                member = member or pickle.loads(state.pickled)
                if not event.is_possible(member):
                    continue
                facts, after = run(event, member), None
                if facts is not None and member.read_rounds <= self.bound.read_rounds:
                    after = self.state_of(member)
                    kept = [f for f in facts if not isinstance(f, Sent) or self.bound.connects(state.id, f.message.to)]
                    if kept or after is not state:
                        yield Step(cause, event, after, self.set_of(kept))
                if after is not state:  # Most events change nothing, and so need no new copy.
                    member = None

    def state_of(self, member: Member) -> State:
        pickled = pickle.dumps(member)
        if pickled not in self._by_pickle:
            key = fingerprint(member)
            if len(self.states) >= MAX_STATES:
                raise Unfinished(f"The members have more than {MAX_STATES:,} states.")
            if key not in self.states:
                outline = self._outlines.setdefault(member.outline, len(self._outlines))
                self.states[key] = State(member, pickled, outline)
            self._by_pickle[pickled] = self.states[key]
        return self._by_pickle[pickled]

    def set_of(self, facts: Iterable[Fact]) -> Facts:
        return sum({self._bits.get(fact) or self._add(fact) for fact in facts})

    def _add(self, fact: Fact) -> Facts:
        bit = self._bits[fact] = 2 << len(self._bits)
        self._facts[bit] = fact
        if isinstance(fact, Sent):
            self._enable(fact.message.to, bit, Receive(fact.message))
            return bit
        if isinstance(fact, Applied) and fact.term == self.bound.last_term and fact.entry.index > 1:
            for reader in [me for me, actions in self.bound.actions.items() if Read() in actions]:
                self._enable(reader, bit, Read(after=fact.entry.index))
        self.observations |= bit
        for other_bit in _each(self.observations):
            other = self._facts[other_bit]
            if contradiction(fact, other) or contradiction(other, fact):
                self._conflicts[bit] |= other_bit
                self._conflicts[other_bit] |= bit
        return bit

    def _enable(self, member: int, cause: Facts, event: Event) -> None:
        self._causes[member] |= cause
        self._events[member, cause].append(event)


def _each(facts: Facts) -> Iterator[Facts]:
    while facts:
        lowest = facts & -facts
        yield lowest
        facts ^= lowest
