"""The interface through which a member uses its connections to the other members.

:class:`twistedkv.protocols.peer.peers.Peers` implements it with sockets; tests have an implementation without.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred

from twistedkv.raft.messages import Message

FieldPairs = Sequence[tuple[str, str]]


class PeerVersion(NamedTuple):
    """The version that a member reports when it connects."""

    major: int
    minor: int
    is_ours: bool = False  # Whether the member runs twistedkv, in a later release than the first.
    ignores_hashes: bool = False  # Whether it says that it does not compare the hashes of compactions.
    has_extensions: bool = False  # Whether it announces all of twistedkv.protocols.peer.identity.EXTENSIONS.
    # Its election timeout, if it says that its leases are safe when an election precedes that timeout; otherwise 0.
    election_timeout_ms: int = 0
    adds_times: bool = False  # Whether its proposals have a time; see twistedkv.state.entrytime.


class PeerReply(NamedTuple):
    """The response to a request to another member's peer port."""

    status: int
    fields: Mapping[str, str]  # The names are in lower case.
    body: bytes

    @property
    def text(self) -> str:
        """The beginning of the body, for messages about errors."""
        return self.body[:200].decode("latin-1").strip()


class PeerTransport(Protocol):
    """Sends messages to other members. It never blocks: messages that cannot be sent are dropped, and Raft is told."""

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        """Connect to a member, or change the URLs of one.

        Raises:
            ValueError: ``urls`` is empty or has an invalid URL.
        """

    def remove_peer(self, member_id: int) -> None:
        """Disconnect from a member; does nothing if it is not a peer."""

    def active_since(self, member_id: int) -> float | None:
        """The reactor time since which the peer has been connected without a break; ``None`` if it is not."""

    def version(self, member_id: int) -> PeerVersion | None:
        """The version that the peer reports; ``None`` while no stream is open."""

    def wall_s(self, member_id: int) -> float | None:
        """The peer's time of day, continued from its last reading; ``None`` if there is none."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages, except those of type SNAPSHOT."""

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        """Send a snapshot.

        Args:
            chunks: yields the database in parts; read only as fast as the peer receives them.
        """

    def ask(
        self,
        member_id: int,
        method: str,
        path: str,
        body: bytes = b"",
        fields: FieldPairs = (),
        timeout_s: float = 5.0,
    ) -> Deferred[PeerReply]:
        """Send an HTTP request to a member's peer port.

        Fails after the timeout, if there is no such peer, or if a member of another cluster answers.
        """

    def ask_anew(self, member_id: int, url: str, path: str) -> Deferred[PeerReply]:
        """Send a GET request to one URL of a member, on a new connection. Fails like :meth:`ask`."""
