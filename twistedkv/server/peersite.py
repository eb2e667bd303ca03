"""HTTP requests between members on the peer port, except those of Raft: how to send them, and who answers them.

The handlers are registered by :func:`twistedkv.server.tasks.background.peer_site`.
"""

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple
from urllib.parse import unquote

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from twistedkv.protocols.http import PAGE_NOT_FOUND, CompleteResponse, error_text, not_allowed
from twistedkv.protocols.peer.interfaces import FieldPairs, PeerReply
from twistedkv.scheduling.deferreds import all_of
from twistedkv.server.parts import ClusterParts

MAX_BODY_BYTES: Final = 64 * 1024  # A request has about 20 bytes.

_TOO_LONG: Final = error_text(413, "request body too large")


_log = Logger()


class PeerRequest(NamedTuple):
    """A request from another member."""

    path: str  # The decoded path, without a query.
    body: bytes


PeerHandler = Callable[[PeerRequest], Awaitable[CompleteResponse]]


class PeerSite:
    """Answers requests on the peer port that the transport does not handle itself."""

    def __init__(self) -> None:
        self._handlers: dict[str, tuple[str, PeerHandler]] = {}

    def add(self, method: str, path: str, handler: PeerHandler) -> None:
        """Register a handler. If the path ends with a slash, the handler gets all paths below it."""
        self._handlers[path] = (method, handler)

    def answer(self, method: str, path: str, body: bytes) -> Deferred[CompleteResponse]:
        """Answer a request. Pass this to :meth:`twistedkv.protocols.peer.peers.Peers.serve`."""
        return Deferred.fromCoroutine(self._answer(method, PeerRequest(unquote(path), body)))

    async def _answer(self, method: str, request: PeerRequest) -> CompleteResponse:
        if len(request.body) > MAX_BODY_BYTES:
            return _TOO_LONG
        path = request.path
        for known, (expected, handler) in self._handlers.items():
            if path == known or (known.endswith("/") and path.startswith(known)):
                return await handler(request) if method == expected else not_allowed(expected)
        return PAGE_NOT_FOUND


async def ask_others[T](
    cluster: ClusterParts,
    path: str,
    read: Callable[[PeerReply], T],
    body: bytes = b"",
    fields: FieldPairs = (),
    timeout_s: float = 5.0,
) -> dict[int, T]:
    """Send a GET request to all other members but replicas. Returns ``read(reply)`` by id, without those that fail."""
    answers: dict[int, T] = {}

    async def ask(member_id: int) -> None:
        try:
            answers[member_id] = read(await cluster.peers.ask(member_id, "GET", path, body, fields, timeout_s))
        except CancelledError:
            raise
        except Exception as error:  # This catches any network error.
            # For a disconnected member, the loss of its streams was already logged.
            if cluster.peers.active_since(member_id) is not None:
                _log.warn("no answer from member {peer:x} at {path}: {error!r}", peer=member_id, path=path, error=error)

    await all_of([Deferred.fromCoroutine(ask(member_id)) for member_id in cluster.other_ids()])
    return answers
