"""The state that all connections between this member and the others share."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from twistedkv.protocols.peer.client import PeerDialer
from twistedkv.protocols.peer.identity import PeerIdentity
from twistedkv.protocols.peer.receiver import PeerObserver, PeerReceiver
from twistedkv.raft.wire import EntryEncoder
from twistedkv.scheduling.reactor import Reactor

MAX_SENDER_LABELS: Final = 1024


@dataclass(frozen=True, slots=True)
class PeerContext:
    """The parts of this member that its connections to other members need."""

    reactor: Reactor
    identity: PeerIdentity
    receiver: PeerReceiver
    observer: PeerObserver
    dialer: PeerDialer
    wall_s: Callable[[], float]  # Returns the wall-clock time in seconds since 1970.
    entry_encoder: EntryEncoder = field(default_factory=EntryEncoder)  # Encodes log entries for all peers.
    _labelled: set[int] = field(default_factory=set, init=False)

    def label_of(self, sender: int) -> int:
        """The ID under which metrics count a posted message.

        After too many different IDs, it is 0 for new ones, because a sender can claim any ID.
        """
        if len(self._labelled) < MAX_SENDER_LABELS:
            self._labelled.add(sender)
        return sender if sender in self._labelled else 0

    def report_dropped(self, member_id: int, count: int) -> None:
        """Report that ``count`` messages to the member ``member_id`` were dropped."""
        for _ in range(count):
            self.observer.send_failed(member_id)
        self.receiver.unreachable(member_id)
