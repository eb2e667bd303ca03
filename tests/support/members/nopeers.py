"""A transport without connections, for a single member."""

from collections.abc import Callable, Iterator, Sequence

from twisted.internet.defer import Deferred, fail

from twistedkv.protocols.peer.interfaces import FieldPairs, PeerReply, PeerVersion
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.raft.messages import Message


class NoPeers:
    """A :class:`twistedkv.protocols.peer.interfaces.PeerTransport` that only records messages, in ``sent``."""

    def __init__(self, receiver: PeerReceiver | None = None) -> None:
        self.receiver = receiver
        self.sent: list[Message] = []
        self.urls: dict[int, Sequence[str]] = {}
        self.active: dict[int, float] = {}  # results of active_since()
        self.versions: dict[int, PeerVersion] = {}  # of members that do not have ours

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        self.urls[member_id] = urls

    def remove_peer(self, member_id: int) -> None:
        self.urls.pop(member_id, None)

    def active_since(self, member_id: int) -> float | None:
        return self.active.get(member_id)

    def wall_s(self, member_id: int) -> None:
        return None

    def version(self, member_id: int) -> PeerVersion | None:
        return self.versions.get(member_id, PeerVersion(3, 5))

    def send(self, messages: Sequence[Message]) -> None:
        self.sent += messages

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        self.sent.append(message)

    def ask(
        self,
        member_id: int,
        method: str,
        path: str,
        body: bytes = b"",
        fields: FieldPairs = (),
        timeout_s: float = 5.0,
    ) -> Deferred[PeerReply]:
        return fail(ConnectionError("nobody is reached"))
