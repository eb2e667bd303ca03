"""When two states of a member are equal.

The comparison follows every attribute of every object. So a new field of Raft's state is compared without a change
here, and a value of an unknown type is an error. Only the fields in :data:`IGNORED` are left out.
"""

from collections import deque
from collections.abc import Hashable
from dataclasses import is_dataclass
from enum import Enum
from types import FunctionType, MethodType, NoneType
from typing import Any

from twistedkv.raft.leading.deferral import QuorumSelector
from twistedkv.raft.leading.leader import Leader
from twistedkv.raft.messages import Ready
from twistedkv.raft.node import RaftNode
from twistedkv.raft.progress import Progress

# Reduction: of the states that differ only in these fields, the search follows the first one. That hides nothing as
# long as these reasons hold. For one bound, test_search.py checks that equal states take the same steps.
IGNORED = {
    Leader: {"_election_elapsed"},  # It never reaches the election timeout.
    QuorumSelector: {"_rounds"},  # It never reaches the limit for a busy leader.
    Progress: {
        *("inflight", "inflight_bytes"),  # The window is never full.
        "recent_active",  # Only snapshots, a stuck leader and the check of the quorum use it.
    },
    RaftNode: {"term_is_planned"},  # Only the server reads it.
    Ready: {"soft_state", "messages", "read_states"},  # They are handled before the write begins.
}

_PLAIN = {NoneType, bool, int, float, bytes, str, FunctionType}


def fingerprint(root: object) -> Hashable:
    """A value that is equal for two objects if all their fields are."""
    visited: dict[int, int] = {}  # A node's parts refer back to it. A repeated object is replaced by its number.

    def visit(value: Any) -> Hashable:
        kind = type(value)
        if kind in _PLAIN or isinstance(value, Enum):
            return value
        if kind in (set, frozenset):
            return frozenset(map(visit, value))
        if kind is MethodType:
            return value.__func__, visit(value.__self__)
        if kind is dict:
            return tuple(map(visit, value.items()))
        if isinstance(value, list | tuple | deque) and kind not in IGNORED:
            return tuple(map(visit, value))
        if id(value) in visited:
            return kind, visited[id(value)]
        if not is_dataclass(value):  # It makes no difference whether equal messages are one object.
            visited[id(value)] = len(visited)
        ignored = IGNORED.get(kind, ())
        fields = {name: each for name, each in fields_of(value).items() if name not in ignored}
        return kind, *fields, *map(visit, fields.values())

    return visit(root)


def fields_of(value: Any) -> dict[str, Any]:
    if not type(value).__module__.startswith(("twistedkv.raft.", "tests.")):
        raise TypeError(f"the state contains a {type(value).__name__}, which fingerprint() cannot compare yet")
    if isinstance(value, tuple):
        return value._asdict()
    state = object.__getstate__(value) or {}  # With slots, this is a pair of the other attributes and the slots.
    return {**(state[0] or {}), **state[1]} if isinstance(state, tuple) else state
