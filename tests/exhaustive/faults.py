"""Faults in ``raft/`` that the search must find. Each takes one safeguard away, as in the simulation."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from twisted.python.monkey import MonkeyPatcher

from tests.simulation import sabotage
from twistedkv.raft import state
from twistedkv.raft.leading.leader import Leader
from twistedkv.raft.leading.readindex import ReadIndex
from twistedkv.raft.log import RaftLog
from twistedkv.raft.messages import Entry, MessageType, Ready
from twistedkv.raft.node import RaftNode

_ready, _acknowledge = RaftNode.ready, ReadIndex.acknowledge


def _of_any_term(method: Callable[..., Any]) -> Callable[..., Any]:
    """A method of a leader that takes all entries for those of its own term."""

    def replacement(leader: Leader, *arguments: Any) -> Any:
        # A new leader also counts its whole log as a pending change of members, which has the same effect.
        own_term = RaftLog, "term", lambda *_: leader._state.term
        with MonkeyPatcher(own_term, (leader, "pending_conf_index", 0)):
            return method(leader, *arguments)

    return replacement


def _stable_even_if_replaced(log: RaftLog, entries: Sequence[Entry]) -> None:
    log.stable = max(log.stable, min(entries[-1].index, log.last_index))


def _sync_only_entries(node: RaftNode) -> Ready:
    ready = _ready(node)
    node._taken = ready._replace(must_sync=bool(ready.entries))
    return node._taken


def _acknowledge_all_rounds(reads: ReadIndex, sender: int, context: bytes, *voters: Any) -> Any:
    return _acknowledge(reads, sender, context and reads.context, *voters)


def _is_as_long(log: RaftLog, last_index: int, last_term: int) -> bool:
    return (last_index, last_term) >= (log.last_index, log.last_term)


_MORE = {
    name: partial(MonkeyPatcher, patch)
    for name, patch in {
        "term-of-commits": (Leader, "maybe_commit", _of_any_term(Leader.maybe_commit)),
        "term-of-early-commits": (Leader, "_may_commit_early", _of_any_term(Leader._may_commit_early)),
        "term-of-synced-entries": (RaftLog, "stable_to", _stable_even_if_replaced),
        "sync-before-vote-requests": (state, "_AFTER_SYNC", state._AFTER_SYNC - {MessageType.VOTE}),
        "sync-of-votes": (RaftNode, "ready", _sync_only_entries),
        "terms-before-lengths": (RaftLog, "is_up_to_date", _is_as_long),
        "numbers-of-read-rounds": (ReadIndex, "acknowledge", _acknowledge_all_rounds),
        "one-change-at-a-time": (Leader, "_may_change", lambda *_: True),
    }.items()
}


class Fault(NamedTuple):
    bound: str  # The bound in which it must be found.
    symptom: str
    steps: int  # The length of its shortest trace.


FAULTS = {
    "early-commits-in-reads": Fault("reads-during-a-write", "stale", 8),
    "scope-of-follower-reads": Fault("reads-at-an-old-leader", "stale", 8),
    "commit-before-follower-reads": Fault("read-at-a-new-leader", "stale", 10),
    "quorum-of-follower-reads": Fault("five-voters", "stale", 12),
    "quorum-of-early-commits": Fault("five-voters", "disappeared", 8),
    "leader-sync-before-early-commits": Fault("leader-crashes", "disappeared", 7),
    "follower-sync-before-early-commits": Fault("follower-crashes", "disappeared", 8),
    "term-of-early-commits": Fault("figure-8", "disappeared", 17),
    "term-of-commits": Fault("figure-8", "disappeared", 13),
    "term-of-synced-entries": Fault("leader-crashes", "changed", 11),
    "sync-before-vote-requests": Fault("candidate-crashes", "disappeared", 10),
    "sync-of-votes": Fault("voter-crashes", "two leaders", 7),
    "terms-before-lengths": Fault("stale-log", "disappeared", 3),
    "numbers-of-read-rounds": Fault("two-reads-at-an-old-leader", "stale", 9),
    "one-change-at-a-time": Fault("two-removals", "disappeared", 9),
}
LACKING = {safeguard: (sabotage.LACKING | _MORE)[safeguard] for safeguard in FAULTS}
