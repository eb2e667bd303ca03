"""What members do that others can notice, and which of these facts contradict each other.

A fact stays true once it has happened. So each invariant is a pair of facts that must not both occur in one run.
"""

from dataclasses import dataclass, field

from twistedkv.raft.messages import Entry, Message


@dataclass(frozen=True)
class Sent:
    """A message is in the network. From now on, it can arrive at any time, any number of times, or never."""

    text: str  # All fields of the message, which is not hashable itself.
    message: Message = field(compare=False)

    @classmethod
    def of(cls, message: Message) -> Sent:
        message.entries = tuple(message.entries)
        return cls(repr(message), message)


@dataclass(frozen=True)
class Elected:
    """A member has become the leader of a term, with this log."""

    member: int
    term: int
    log: tuple[Entry, ...]


@dataclass(frozen=True)
class Applied:
    """A member has applied an entry in this term or an earlier one. It may have acknowledged the entry to a client."""

    entry: Entry
    term: int


@dataclass(frozen=True)
class ReadBegan:
    """A read has begun after the entry at ``index`` was acknowledged."""

    read: bytes
    index: int


@dataclass(frozen=True)
class ReadAnswered:
    """A read has got its read index, so it may be served from a state that has applied just that entry."""

    read: bytes
    index: int


@dataclass(frozen=True)
class Stopped:
    """Raft has raised an exception, which stops a real member."""

    error: str


Fact = Sent | Elected | Applied | ReadBegan | ReadAnswered | Stopped


def contradiction(one: Fact, other: Fact) -> str | None:
    """The invariant that two facts violate, or None. Call it with both orders, and for a fact with itself."""
    match one, other:
        case Elected(member, term), Elected(rival, rival_term) if term == rival_term and member < rival:
            return f"Term {term} has two leaders, {member} and {rival}."
        case Applied(entry), Applied(rival) if entry.index == rival.index and entry < rival:
            return f"An applied entry has changed: both {name_of(entry)} and {name_of(rival)} were applied."
        case Applied(entry, term), Elected(member, later, log) if later > term and entry not in log:
            return f"An applied entry has disappeared: {member} leads term {later} without {name_of(entry)}."
        case ReadBegan(read, index), ReadAnswered(answered, stale) if read == answered and stale < index:
            return f"A read is stale: it got index {stale}, but entry {index} was acknowledged before it began."
        case Stopped(error), Stopped():
            return f"A member has stopped: {error}"
    return None


def name_of(entry: Entry) -> str:
    return f"entry {entry.index} of term {entry.term}"
