"""Finds the shortest real run that violates an invariant, by a breadth-first search of single states of the cluster.

Reduction: a state is skipped if the members have been in the same states earlier, with the same facts or more. This
hides nothing, because a further fact neither disables a step nor prevents a violation.
"""

from collections import defaultdict, deque
from typing import NamedTuple

from tests.exhaustive.steps import Facts, State, Step, Steps, Unfinished

MAX_RUNS = 1_000_000  # This limits the memory.


class Trace(NamedTuple):
    steps: tuple[Step, ...]
    violation: str


def shortest_trace(steps: Steps) -> Trace | None:
    """Returns None if no run violates an invariant."""
    if violation := steps.violation(steps.first_facts, steps.first_facts):
        return Trace((), violation)
    queue = deque([(steps.first_states, steps.first_facts, ())])
    reached: dict[tuple[State, ...], list[Facts]] = defaultdict(list)
    for _ in range(MAX_RUNS):
        if not queue:
            return None
        states, facts, path = queue.popleft()
        for place, state in enumerate(states):
            for step in steps.possible(state, facts):
                next_states, next_facts = (*states[:place], step.after, *states[place + 1 :]), facts | step.facts
                earlier = reached[next_states]
                if next_facts in map(next_facts.__and__, reversed(earlier)):  # It is a subset of one of them.
                    continue
                if violation := steps.violation(next_facts & ~facts, next_facts):
                    return Trace((*path, step), violation)
                earlier.append(next_facts)
                queue.append((next_states, next_facts, (*path, step)))
    raise Unfinished(f"None of the {MAX_RUNS:,} shortest runs, with up to {len(path)} steps, has a violation.")
