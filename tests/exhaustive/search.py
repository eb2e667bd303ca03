"""Decides whether any order of events within a bound can violate an invariant.

A state of the cluster is a state of each member, and the set of facts so far. Messages stay in that set, so one state
covers all their losses, delays and repetitions. Even so, a write and an election lead to millions of states.

Reduction: the search does not list these states, but collects them in *groups*. The states of a group agree in each
member's :attr:`~tests.exhaustive.member.Member.outline`, and in all facts other than messages. A group has the union of
their messages, and for each member the set of its states. It stands for **every combination** of these. For example, if
one run ends with the states (a, x), and another with (b, y), their group also contains (a, y) and (b, x).

This hides nothing. Each real state is in a group, and each of its steps is taken there, because a further message never
disables a step. But a group can also contain combinations that no run reaches. So a violation here is only a suspicion,
and :mod:`tests.exhaustive.trace` looks for a real run. If there is none, the outline needs another field.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import prod
from typing import NamedTuple

from tests.exhaustive.steps import Facts, State, Steps


class GroupKey(NamedTuple):
    outlines: tuple[int, ...]
    observations: Facts


@dataclass
class Group:
    states: list[set[State]]  # For each member.
    facts: Facts

    def add(self, states: Sequence[set[State]], facts: Facts) -> bool:
        """Returns whether the group has grown."""
        has_grown = bool(facts & ~self.facts) or not all(map(set.issuperset, self.states, states))
        self.facts |= facts
        for own, more in zip(self.states, states, strict=True):
            own |= more
        return has_grown


class Search:
    """The groups of one bound."""

    def __init__(self, steps: Steps) -> None:
        self.steps = steps
        self.groups: dict[GroupKey, Group] = {}
        self._queue: dict[GroupKey, None] = {}  # The groups that have grown since their last turn, oldest first.

    @property
    def combinations(self) -> int:
        """The number of combinations of the members' states in all groups."""
        return sum(prod(map(len, group.states)) for group in self.groups.values())

    def run(self) -> str | None:
        """Take steps until no group grows. Returns the first suspected violation, or None."""
        self._add([{state} for state in self.steps.first_states], self.steps.first_facts)
        while self._queue:
            key = next(iter(self._queue))
            del self._queue[key]
            if violation := self.steps.violation(key.observations, key.observations):
                return violation
            group = self.groups[key]
            self._fill(group)
            for states, facts in list(self._exits(group)):
                self._add(states, facts)
        return None

    def key_of(self, states: Sequence[State], facts: Facts) -> GroupKey:
        """The group that a state of the cluster belongs to."""
        return GroupKey(tuple(state.outline for state in states), facts & self.steps.observations)

    def _add(self, states: Sequence[set[State]], facts: Facts) -> None:
        key = self.key_of([next(iter(each)) for each in states], facts)
        if self.groups.setdefault(key, Group([set() for _ in states], 0)).add(states, facts):
            self._queue[key] = None

    def _fill(self, group: Group) -> None:
        """Take all steps that stay in the group. Each new message can make more steps possible."""
        steps, before = self.steps, None
        while group.facts != before:
            before = group.facts
            for states in group.states:
                unvisited = list(states)
                for state in unvisited:
                    for _, _, after, facts in steps.possible(state, group.facts):
                        if after.outline == state.outline and not facts & steps.observations & ~group.facts:
                            group.facts |= facts
                            if after not in states:
                                states.add(after)
                                unvisited.append(after)

    def _exits(self, group: Group) -> Iterator[tuple[list[set[State]], Facts]]:
        """The results of the steps that lead to other groups."""
        for place, states in enumerate(group.states):
            targets: dict[tuple[int, Facts], set[State]] = defaultdict(set)
            results: dict[tuple[int, Facts], Facts] = defaultdict(int)
            for state in states:
                for _, _, after, facts in self.steps.possible(state, group.facts):
                    observed = facts & self.steps.observations & ~group.facts
                    if observed or after.outline != state.outline:
                        targets[after.outline, observed].add(after)
                        results[after.outline, observed] |= facts
            for target, afters in targets.items():
                yield [*group.states[:place], afters, *group.states[place + 1 :]], group.facts | results[target]
