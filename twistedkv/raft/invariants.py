"""Checks a node's state once for each batch, so that a bug stops the member before the batch is written or sent.

No message may be able to violate these conditions, or one faulty member could stop the others.
"""

from twistedkv.errors import InvariantError
from twistedkv.raft.messages import HardState
from twistedkv.raft.state import NO_MEMBER, RaftState


def check_invariants(state: RaftState, before: HardState) -> None:
    """Check the log's indexes, the hard state, and a leader's view of the members.

    Args:
        before: the hard state of the previous batch.

    Raises:
        InvariantError: the state is inconsistent.
    """
    log = state.log
    applied = log.applied if log.snapshot is None else log.snapshot.meta.index
    if not log.compacted <= applied <= log.committed <= log.last_index or log.stable > log.last_index:
        raise InvariantError(
            f"the log's indexes are out of order: compacted {log.compacted}, applied {applied}, "
            f"committed {log.committed}, stable {log.stable}, last {log.last_index}"
        )
    term, vote, commit = before
    has_voted_twice = state.vote != vote and vote != NO_MEMBER and state.term == term  # Raft §5.2
    if state.term < term or log.committed < commit or has_voted_twice:
        raise InvariantError(f"{HardState(state.term, state.vote, log.committed)} cannot follow {before}")
    if state.leader == state.config.id:
        _check_progress(state)


def _check_progress(state: RaftState) -> None:
    log = state.log
    for member, progress in state.progress.items():
        if not progress.match < progress.next <= log.last_index + 1:
            raise InvariantError(
                f"the progress of member {member:x} is out of order: match {progress.match}, next {progress.next}, "
                f"last {log.last_index}"
            )
        if member == state.leader and progress.match > log.stable:
            raise InvariantError(f"the leader counts its entry {progress.match}, but has only written {log.stable}")
