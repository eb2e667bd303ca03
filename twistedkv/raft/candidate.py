"""A candidate: it requests votes and counts them (Raft §5.2, thesis §9.6)."""

from twistedkv.raft.messages import Message, MessageType
from twistedkv.raft.quorum import VoteResult, joint_vote
from twistedkv.raft.state import RaftState

TRANSFER = b"CampaignTransfer"  # The context of vote requests in a leadership transfer (etcd raft.go).

RESPONSE_TO = {MessageType.VOTE: MessageType.VOTE_RESPONSE, MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESPONSE}


class Candidate:
    """The votes for one node in one term, or the pre-votes, which only test whether an election could be won."""

    def __init__(self, state: RaftState, *, pre: bool) -> None:
        self.pre = pre
        self._state = state
        self._votes: dict[int, bool] = {}
        self._request = MessageType.PRE_VOTE if pre else MessageType.VOTE
        self._term = state.term + pre  # A pre-vote is for the next term.

    def request_votes(self, *, transfer: bool = False) -> None:
        """Request votes from all voters, including this node, whose own vote counts when it is durable."""
        state, log, term = self._state, self._state.log, self._term
        context = TRANSFER if transfer else b""
        for voter in sorted(state.configuration.all_voters):
            if voter == state.config.id:
                state.send(Message(RESPONSE_TO[self._request], voter, term=term))
            else:
                last, last_term = log.last_index, log.last_term
                state.send(Message(self._request, voter, term=term, log_term=last_term, index=last, context=context))

    def outranks(self, request: Message) -> bool:
        """Whether this node has a more recent log than the sender of a vote request, or an equal one and a lower ID."""
        state, log = self._state, self._state.log
        return (log.last_term, log.last_index, -state.config.id) > (request.log_term, request.index, -request.sender)

    def count(self, message: Message) -> VoteResult:
        """Count a vote and return the result so far. Ignores other messages and repeated votes."""
        # A granted pre-vote has the term it was requested for, so an answer to an earlier request is recognised.
        if message.type is not RESPONSE_TO[self._request] or not (message.reject or message.term == self._term):
            return VoteResult.PENDING
        self._votes.setdefault(message.sender, not message.reject)
        configuration = self._state.configuration
        return joint_vote(configuration.voters, configuration.outgoing, self._votes)
