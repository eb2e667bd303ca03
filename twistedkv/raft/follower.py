"""A follower: it stores what its leader sends, and forwards requests to it."""

from collections.abc import Sequence

from twistedkv.raft.confchange import Configuration
from twistedkv.raft.log import count_within
from twistedkv.raft.messages import Entry, Message, MessageType, ProposalDropped, ReadState, Snapshot
from twistedkv.raft.state import NO_MEMBER, RaftState, StuckReason


class Follower:
    """The behaviour of a node that does not lead. It has no state of its own."""

    def __init__(self, state: RaftState) -> None:
        self._state = state

    # --- requests of this node ---------------------------------------------------------------------

    def propose(self, entries: Sequence[Entry], *, bound: bool = False) -> None:
        """Forward proposals to the leader, in order, in messages of limited size."""
        leader, limit_bytes = self._known_leader(), self._state.config.max_size_per_message_bytes
        kind = MessageType.BOUND_PROPOSE if bound else MessageType.PROPOSE
        while entries:
            count = count_within(entries, limit_bytes)
            self._state.send(Message(kind, leader, entries=entries[:count]))
            entries = entries[count:]

    def read(self, context: bytes, *, with_term: bool = False) -> None:
        """Ask the leader for a read index."""
        leader = self._known_leader()
        term = self._state.term if with_term else 0
        self._state.send(Message(MessageType.READ_INDEX, leader, term=term, entries=(Entry(0, 0, context),)))

    def transfer(self, target: int) -> None:
        """Ask the leader to transfer leadership to ``target``."""
        self._state.send(Message(MessageType.TRANSFER_LEADER, self._known_leader(), sender=target))

    def _known_leader(self) -> int:
        if self._state.leader == NO_MEMBER:
            raise ProposalDropped("no leader")
        return self._state.leader

    # --- messages ----------------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Process a message of this term. If it is one that only leaders send, its sender is the leader."""
        if message.type is MessageType.APPEND:
            self._append(message)
            return
        state = self._state
        match message.type:
            case MessageType.HEARTBEAT:
                state.log.commit_to(message.commit)
                self.send_status(message.context)
            case MessageType.SNAPSHOT:
                index = state.log.last_index if self._restore(message.snapshot) else state.log.committed
                state.send(Message(MessageType.APPEND_RESPONSE, message.sender, index=index))
            case MessageType.PROPOSE:
                if state.leader != NO_MEMBER:
                    # Forward the entries under this node's ID, because the original sender may be the leader by now.
                    self.propose(message.entries)
            case MessageType.TRANSFER_LEADER | MessageType.READ_INDEX:
                if state.leader != NO_MEMBER:
                    message.to, message.term = state.leader, 0
                    state.send(message)
            case MessageType.READ_INDEX_RESPONSE:
                if message.sender == state.leader:
                    state.answer_read(ReadState(message.index, message.entries[0].data))
            case _:
                pass  # Late responses and bound proposals, which are for an earlier role, are ignored.

    def send_status(self, context: bytes = b"") -> None:
        """Report this node's status to the leader, in the form of a heartbeat response.

        The response confirms pending reads only if ``context`` is the context of the leader's heartbeat.
        """
        state = self._state
        response = Message(MessageType.HEARTBEAT_RESPONSE, state.leader, context=context)
        # etcd does not use these three fields here. They say whether this node is idle, full and stuck.
        response.index = int(not state.has_clients)
        response.reject = state.is_full
        response.reject_hint = int(state.stuck is not StuckReason.NO)
        state.send(response)

    def _append(self, message: Message) -> None:
        state = self._state
        if message.entries and state.is_full:
            # Drop the append as if it had been lost. Every leader resends it later, whereas a rejection would make the
            # leader resend it at once.
            return
        log = state.log
        committed = log.committed
        if message.index < committed:
            index = committed  # Committed entries are the same everywhere (Raft §5.4).
        elif log.maybe_append(message.index, message.log_term, message.entries):
            index = message.index + len(message.entries)
            # Commit only entries that are known to equal the leader's (Raft §5.3).
            log.commit_to(min(message.commit, index))
            if log.committed > committed and not (message.entries or state.config.answers_commits):
                return
        else:
            rejection = Message(MessageType.APPEND_RESPONSE, message.sender, index=message.index, reject=True)
            rejection.reject_hint, rejection.log_term = log.conflict_hint(message.index, message.log_term)
            state.send(rejection)
            return
        state.send(Message(MessageType.APPEND_RESPONSE, message.sender, index=index))

    def _restore(self, snapshot: Snapshot | None) -> bool:
        """Replace the log with a snapshot. Returns False if this node does not need it."""
        state, log = self._state, self._state.log
        if snapshot is None or snapshot.meta.index <= log.committed:
            return False
        meta = snapshot.meta
        configuration = Configuration.of(meta.conf_state)
        if state.config.id not in configuration.members:
            # The snapshot's configuration lacks this node, so installing it could cost the cluster its quorum.
            return False
        if meta.index <= log.last_index and log.term(meta.index) == meta.term:
            log.commit_to(meta.index)  # The log already contains the snapshot's last entry (Raft §7).
            return False
        log.restore(snapshot)
        state.progress = {}  # This resets the progress of all members.
        state.set_configuration(configuration)
        return True
