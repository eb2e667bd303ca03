"""What can happen to a member.

Messages, syncs and heartbeats are unlimited. An *action* happens at most as often as a bound lists it, at any time.
A message is lost if it has not arrived yet, so that needs no event, unless its sender notices the loss.

Reduction: a member does its work after each event, unless it waits for a slow disk. A real member can also collect
several messages while its disk is idle. This hides faults that need such a batch.
"""

from dataclasses import dataclass, replace

from tests.exhaustive.invariants import Fact, ReadBegan, Stopped
from tests.exhaustive.member import Member
from twistedkv.pb import raft_pb2
from twistedkv.raft.messages import Message, ProposalDropped


class Event:
    """Something that happens to one member, which then does all the work that it can."""

    def is_possible(self, member: Member) -> bool:
        return True

    def happen(self, member: Member) -> None:
        raise NotImplementedError


@dataclass(frozen=True)
class Receive(Event):
    message: Message

    def happen(self, member: Member) -> None:
        member.node.step(replace(self.message))  # A follower changes the messages that it passes on.


@dataclass(frozen=True)
class Sync(Event):
    def is_possible(self, member: Member) -> bool:
        return member.writing is not None

    def happen(self, member: Member) -> None:
        member.sync()


@dataclass(frozen=True)
class Heartbeat(Event):
    def is_possible(self, member: Member) -> bool:
        return member.leads

    def happen(self, member: Member) -> None:
        member.node.tick()


class Action(Event):
    """An event that a bound must list."""

    def is_possible(self, member: Member) -> bool:
        return self in member.actions

    def happen(self, member: Member) -> None:
        member.actions.remove(self)
        self.act(member)

    def act(self, member: Member) -> None:
        raise NotImplementedError


class LeaderAction(Action):
    """A request at a leader.

    Reduction: followers get no such requests. They would only forward them, with the same effect as a later request at
    the leader. This hides faults in the forwarding.
    """

    def is_possible(self, member: Member) -> bool:
        return member.leads and super().is_possible(member)


@dataclass(frozen=True)
class Campaign(Action):
    """The election timeout expires."""

    def is_possible(self, member: Member) -> bool:
        return not member.leads and super().is_possible(member)

    def act(self, member: Member) -> None:
        member.node.campaign()


@dataclass(frozen=True)
class Crash(Action):
    """The member restarts with what it has synced. Its database has either all applied entries, or none."""

    keeps_database: bool = False

    def act(self, member: Member) -> None:
        if self.keeps_database:
            member.start(member.node.configuration.state, member.node.applied)
        else:
            member.start(member.first_conf_state, applied=0)


@dataclass(frozen=True)
class Read(Action):
    """A client begins a linearizable read. The search sets ``after`` to each index that has been acknowledged."""

    after: int = 1

    def is_possible(self, member: Member) -> bool:
        return Read() in member.actions

    def happen(self, member: Member) -> None:
        member.actions.remove(Read())
        read = bytes([member.config.id, member.actions.count(Read())])
        member.node.read_index(read, with_term=True)
        member.facts.append(ReadBegan(read, self.after))


@dataclass(frozen=True)
class LoseClients(Action):
    """The member reports that it has no clients, and so needs no early commit index."""

    def act(self, member: Member) -> None:
        member.node.report_clients(False)


@dataclass(frozen=True)
class Unreachable(LeaderAction):
    """The leader notices that a message was lost."""

    target: int

    def act(self, member: Member) -> None:
        member.node.report_unreachable(self.target)


@dataclass(frozen=True)
class Write(LeaderAction):
    def act(self, member: Member) -> None:
        member.node.propose([b"value"])


@dataclass(frozen=True)
class Transfer(LeaderAction):
    target: int

    def act(self, member: Member) -> None:
        member.node.transfer_leader(self.target)


@dataclass(frozen=True)
class AddVoter(LeaderAction):
    target: int

    def act(self, member: Member) -> None:
        member.node.propose_conf_change(raft_pb2.ConfChange(type=raft_pb2.ConfChangeAddNode, node_id=self.target))


@dataclass(frozen=True)
class Remove(LeaderAction):
    target: int

    def act(self, member: Member) -> None:
        member.node.propose_conf_change(raft_pb2.ConfChange(type=raft_pb2.ConfChangeRemoveNode, node_id=self.target))


def run(event: Event, member: Member) -> list[Fact] | None:
    """Let an event happen, and return its facts. Returns None if it is impossible, or if Raft refuses the request."""
    if not event.is_possible(member):
        return None
    try:
        event.happen(member)
        member.drive()
    except ProposalDropped:
        return None
    except Exception as error:
        member.facts.append(Stopped(repr(error)))
    return member.take_facts()
