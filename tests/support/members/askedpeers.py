"""A fake peer transport for code that only sends requests to other members. The test provides the responses."""

from collections.abc import Callable
from dataclasses import dataclass, field

from twisted.internet.defer import Deferred, fail

from tests.support.members.nopeers import NoPeers
from twistedkv.protocols.http import CompleteResponse
from twistedkv.protocols.peer.interfaces import FieldPairs, PeerReply, PeerVersion


@dataclass
class Asked:
    """One request that was sent to a member."""

    member_id: int
    method: str
    path: str
    body: bytes
    fields: FieldPairs
    timeout_s: float
    reply: Deferred[PeerReply] = field(default_factory=Deferred)

    def answer(self, status: int, body: bytes = b"") -> None:
        """Respond as the member."""
        self.reply.callback(PeerReply(status, {}, body))

    @property
    def cancelled(self) -> bool:
        """Whether the sender has cancelled the request."""
        return self.reply.called


Site = Callable[[str, str, bytes], Deferred[CompleteResponse]]


class AskedPeers(NoPeers):
    """A :class:`twistedkv.protocols.peer.interfaces.PeerTransport` that records requests, or passes them to a site."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[Asked] = []  # requests to members without a site; the test responds
        self.sites: dict[int, Site] = {}
        self.missing: set[int] = set()  # members that the transport does not know

    def ask(
        self,
        member_id: int,
        method: str,
        path: str,
        body: bytes = b"",
        fields: FieldPairs = (),
        timeout_s: float = 5.0,
    ) -> Deferred[PeerReply]:
        """Send a request to the member's site; without one, wait for :meth:`Asked.answer`."""
        if member_id in self.missing:
            return fail(LookupError(f"{member_id:x} is no peer of ours"))
        site = self.sites.get(member_id)
        if site is not None:
            return site(method, path, body).addCallback(
                lambda answer: PeerReply(answer.status, {}, answer.body or b"".join(answer.parts))
            )
        asked = Asked(member_id, method, path, body, fields, timeout_s)
        self.asked.append(asked)
        return asked.reply

    def take(self) -> list[Asked]:
        """Return the requests recorded since the last call."""
        asked, self.asked = self.asked, []
        return asked

    def version(self, member_id: int) -> PeerVersion | None:
        """Only members in ``versions`` have one."""
        return self.versions.get(member_id)
