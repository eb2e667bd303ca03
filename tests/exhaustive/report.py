"""Checks a bound, and puts the result into words."""

from dataclasses import dataclass

from tests.exhaustive import events
from tests.exhaustive.bounds import Bound
from tests.exhaustive.invariants import Applied, Elected, ReadAnswered, name_of
from tests.exhaustive.search import Search
from tests.exhaustive.steps import Step, Steps, Unfinished
from tests.exhaustive.trace import shortest_trace
from twistedkv.raft.messages import Message, MessageType


@dataclass(frozen=True)
class Result:
    search: Search
    violation: str = ""
    trace: tuple[str, ...] = ()

    def __str__(self) -> str:
        search = self.search
        if not self.violation:
            return (
                f"no violation in {search.combinations:,} states of the cluster "
                f"({len(search.groups):,} groups, {len(search.steps.states):,} states of members)"
            )
        numbered = [f"{number:3}. {line}" for number, line in enumerate(self.trace, 1)]
        return "\n".join(
            [f"a violation in {len(numbered)} steps", search.steps.bound.start.text, *numbered, self.violation]
        )


def check(bound: Bound) -> Result:
    """Search a bound to its end, or to a violation.

    Raises:
        Unfinished: the search has reached a limit, or has a suspicion that no real run confirms.
    """
    search = Search(Steps(bound))
    suspicion = search.run()
    if suspicion is None:
        return Result(search)
    try:
        trace = shortest_trace(search.steps)
    except Unfinished as error:
        raise Unfinished(f"This may be possible: {suspicion} {error}") from None
    if trace is None:
        raise Unfinished(f"A group has this violation, but no real run has one; see search.py. {suspicion}")
    return Result(search, trace.violation, tuple(_step(step, search.steps) for step in trace.steps))


def _step(step: Step, steps: Steps) -> str:
    results = []
    for fact in steps.listed(step.facts):
        match fact:
            case Elected(_, term):
                results.append(f"It wins term {term}.")
            case Applied(entry):
                results.append(f"It applies {name_of(entry)}.")
            case ReadAnswered(_, index):
                results.append(f"Its read gets index {index}.")
    if step.after.is_writing:
        results.append("A sync is pending.")
    return " ".join([f"Member {step.after.id} {_event(step.event)}.", *dict.fromkeys(results)])


def _event(event: events.Event) -> str:
    match event:
        case events.Receive(message):
            term = f", term {message.term}" if message.term else ""
            return f"receives {_message(message)} (from {message.sender}{term})"
        case events.Sync():
            return "completes a sync"
        case events.Heartbeat():
            return "sends heartbeats"
        case events.Campaign():
            return "campaigns"
        case events.Crash(keeps_database):
            return f"crashes, and restarts with its synced log and {'its' if keeps_database else 'an empty'} database"
        case events.Read(after):
            return f"begins a read after entry {after} was acknowledged"
        case events.LoseClients():
            return "has no more clients"
        case events.Unreachable(target):
            return f"notices that a message to {target} was lost"
        case events.Write():
            return "appends a write"
        case events.Transfer(target):
            return f"begins to transfer leadership to {target}"
        case events.AddVoter(target):
            return f"proposes to make {target} a voter"
        case events.Remove(target):
            return f"proposes to remove {target}"
    return repr(event)


def _message(message: Message) -> str:
    vote = "pre-vote" if message.type in (MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESPONSE) else "vote"
    read_round = f" for round {int.from_bytes(message.context)} of reads" if message.context else ""
    match message.type:
        case MessageType.APPEND:
            entries = " and ".join(map(name_of, message.entries)) or f"an empty append after entry {message.index}"
            return f"{entries}, with commit index {message.commit}"
        case MessageType.APPEND_RESPONSE if message.reject:
            return f"the rejection of an append after entry {message.index}"
        case MessageType.APPEND_RESPONSE:
            return f"an acknowledgement up to entry {message.index}"
        case MessageType.VOTE | MessageType.PRE_VOTE:
            return f"a {vote} request for a log up to entry {message.index} of term {message.log_term}"
        case MessageType.VOTE_RESPONSE | MessageType.PRE_VOTE_RESPONSE:
            return f"the rejection of a {vote} request" if message.reject else f"a {vote}"
        case MessageType.HEARTBEAT:
            return f"a heartbeat{read_round}, with commit index {message.commit}"
        case MessageType.HEARTBEAT_RESPONSE:
            return f"a heartbeat response{read_round}"
        case MessageType.READ_INDEX:
            return "a request for a read index"
        case MessageType.READ_INDEX_RESPONSE:
            return f"the read index {message.index}"
        case MessageType.TIMEOUT_NOW:
            return "the order to campaign"
    return repr(message)
