"""Detects messages that no correct member can have sent, so that they are dropped before they change anything.

Raft trusts its members, so most false messages cannot be detected. But a message that contradicts itself comes from a
bug or an attacker. etcd's own library accepts some of these, and ends up with gaps in its log or a panic
(etcd-io/etcd#21518). Checks that depend on the receiver's state are in :meth:`~twistedkv.raft.node.RaftNode.step`.
"""

from collections.abc import Sequence

from twistedkv.raft.confchange import Configuration
from twistedkv.raft.messages import FORWARDED, Entry, Message, MessageType, Snapshot


def is_valid(message: Message) -> bool:
    """Whether the fields of ``message`` are consistent."""
    kind, term = message.type, message.term
    if message.sender == 0:
        return False
    if kind in FORWARDED:
        return bool(message.entries)
    if term == 0 or message.log_term > term:
        return False  # Every sender has a term, and has no entry of a later term.
    if kind is MessageType.APPEND:
        return not message.entries or _follow(message.entries, message.index, message.log_term, term)
    if kind is MessageType.APPEND_RESPONSE:
        return True
    if kind is MessageType.BOUND_PROPOSE:
        return bool(message.entries)
    if kind is MessageType.SNAPSHOT:
        return _fits(message.snapshot, term)
    return kind is not MessageType.READ_INDEX_RESPONSE or len(message.entries) == 1


def _follow(entries: Sequence[Entry], index: int, log_term: int, term: int) -> bool:
    """Whether ``entries`` directly follow the entry at ``index``, with terms that never decrease."""
    last_term = log_term or 1  # No entry has term 0.
    for entry_term, entry_index, _, _ in entries:
        index += 1
        if entry_index != index or entry_term < last_term:
            return False
        last_term = entry_term
    return last_term <= term


def _fits(snapshot: Snapshot | None, term: int) -> bool:
    return (
        snapshot is not None and 0 < snapshot.meta.term <= term and Configuration.of(snapshot.meta.conf_state).is_valid
    )
