"""A member's connections to all other members, compatible with etcd's rafthttp.

Each pair of members has four streams, two in each direction. The append stream carries the data of writes: appends,
and proposals if the peer accepts them there. The message stream carries the rest, which is small and must not wait.

The reader of a stream opens the connection. Messages are posted one by one until the streams are open. Sending never
blocks: messages that cannot be sent are dropped and reported to Raft, which sends them again.

Source: etcd ``server/etcdserver/api/rafthttp/{transport,peer}.go``.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IListeningPort
from twisted.logger import Logger

from twistedkv.config.addresses import to_open
from twistedkv.config.urls import MemberURL, parse_url
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.peer.client import PeerDialer, UrlPicker
from twistedkv.protocols.peer.context import PeerContext
from twistedkv.protocols.peer.identity import PeerIdentity
from twistedkv.protocols.peer.interfaces import FieldPairs, PeerReply, PeerVersion
from twistedkv.protocols.peer.link import PeerLink
from twistedkv.protocols.peer.origin import PeerConnection
from twistedkv.protocols.peer.pipeline import Pipeline
from twistedkv.protocols.peer.receiver import PeerObserver, PeerReceiver
from twistedkv.protocols.peer.site import MemberAPI, PeerPortSite
from twistedkv.protocols.peer.streams import ALIVE_INTERVAL_S
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.protocols.tls.refusals import http1_refusal
from twistedkv.raft.messages import Message
from twistedkv.scheduling.reactor import Reactor

TICK_S: Final = ALIVE_INTERVAL_S / 2  # How often streams are checked.
MAX_REMOTES: Final = 64  # At most this many members may get responses although they are not peers yet.

_log = Logger()


class Peers:
    """The peer connections of one member.

    Args:
        server_tls: for https URLs of :meth:`listen`; must offer only ``http/1.1``.
        client_tls: for https URLs of peers; must offer only ``http/1.1``.
        wall_s: the time of day in seconds since 1970; the reactor's time by default.
        ignores_hashes: tell the other members that this one does not compare the hashes of compactions.
        election_timeout_ms: this member's, which it announces for fast failovers.
        accepts_any_member: treat each member of the cluster that connects as a peer. This is for a member that has lost
            its list of members.
    """

    def __init__(
        self,
        reactor: Reactor,
        me: int,
        cluster_id: int,
        version: str,
        own_urls: Sequence[str],
        server_tls: ServerContext | None,
        client_tls: ClientContext | None,
        receiver: PeerReceiver,
        observer: PeerObserver | None = None,
        *,
        wall_s: Callable[[], float] | None = None,
        ignores_hashes: bool = False,
        election_timeout_ms: int = 0,
        accepts_any_member: bool = False,
    ) -> None:
        self.links: dict[int, PeerLink] = {}  # The keys are member IDs.
        self._reactor = reactor
        self._accepts_any_member = accepts_any_member
        self._context = PeerContext(
            reactor,
            PeerIdentity(
                me, cluster_id, version, tuple(own_urls), ignores_hashes, election_timeout_ms, receiver.histories
            ),
            receiver,
            observer or PeerObserver(),
            PeerDialer(reactor, client_tls),
            wall_s or reactor.seconds,
        )
        self._site = PeerPortSite(self._context, self.links, self.add_remote)
        write_batch = WriteBatch(reactor)
        self._server = HTTP1Server(reactor, self._site, write_batch)
        self._server_tls = server_tls
        # The peer key of a member is revoked when the member is removed. This is etcd's response to such a member.
        removed = http1_refusal("410 Gone", b"removed member\n", f"X-Etcd-Cluster-Id: {cluster_id:x}\r\n")
        self._port = HTTPPort(reactor, None, self.accept, write_batch, self._context.dialer.secured, removed)
        self._remotes: dict[int, Pipeline] = {}
        self._ticking: IDelayedCall | None = None
        self._stopped = False

    def serve(self, member_api: MemberAPI) -> None:
        """Let ``member_api`` answer the requests to the peer port that are not about Raft."""
        self._site.serve(member_api)

    def listen(self, urls: Sequence[str], shared: bool = False) -> list[IListeningPort]:
        """Open the peer port.

        Args:
            shared: see :func:`~twistedkv.protocols.sockets.sharedport.listen_tcp`.

        Raises:
            ValueError: a URL is invalid, or is https and there is no certificate.
            CertificateError: the certificate files cannot be used.
            twisted.internet.error.CannotListenError: an address is in use.
        """
        self._begin_ticking()
        return [self._listen(url, shared) for url in to_open([parse_url(url) for url in urls])]

    def _listen(self, url: MemberURL, shared: bool) -> IListeningPort:
        if url.secure and self._server_tls is None:
            raise ValueError(f"{url} needs a certificate")
        return self._port.listen(url.host, url.port, self._server_tls if url.secure else None, shared=shared)

    def accept(self, peer: CallPeer) -> PeerConnection:
        """The protocol for a connection that ``peer`` has opened."""
        checks_origin = peer.secure and self._server_tls is not None and self._server_tls.config.checks_origin
        return PeerConnection(self._server, peer, self._site.is_new_refusal if checks_origin else None)

    def add_remote(self, member_id: int, urls: Sequence[str]) -> None:
        """Allow sending responses to a member that is not a peer yet."""
        if self._stopped or member_id in self.links or member_id in self._remotes or not urls:
            return
        if member_id == self._context.identity.member_id or len(self._remotes) >= MAX_REMOTES:
            return
        try:
            parsed = _parse_urls(urls)
        except ValueError as error:
            _log.warn("{member:x} sent an invalid peer URL: {error}", member=member_id, error=error)
            return
        if not self._accepts_any_member:
            self._remotes[member_id] = Pipeline(self._context, member_id, UrlPicker(parsed))
        elif len(self.links) < MAX_REMOTES:
            self.set_peer(member_id, urls)

    def is_dialled(self) -> bool:
        """Whether any peer reaches this member at the URLs that the cluster has recorded."""
        return any(link.is_dialled for link in self.links.values())

    # --- see PeerTransport -------------------------------------------------------------------------------------------

    def set_peer(self, member_id: int, urls: Sequence[str]) -> None:
        parsed = _parse_urls(urls)
        if self._stopped or member_id == self._context.identity.member_id:
            return
        link = self.links.get(member_id)
        if link is not None and link.urls == parsed:
            return
        # A snapshot in progress is aborted with the link, so Raft must send another one.
        if link is not None and link.snapshots:
            self._reactor.callLater(0, self._context.receiver.snapshot_sent, member_id, False)
        self.remove_peer(member_id)
        self.links[member_id] = link = PeerLink(self._context, member_id, parsed)
        self._begin_ticking()
        link.start()

    def remove_peer(self, member_id: int) -> None:
        remote = self._remotes.pop(member_id, None)
        if remote is not None:
            remote.stop()
        link = self.links.pop(member_id, None)
        if link is not None:
            link.stop()

    def active_since(self, member_id: int) -> float | None:
        link = self.links.get(member_id)
        return None if link is None else link.active_since_s

    def version(self, member_id: int) -> PeerVersion | None:
        link = self.links.get(member_id)
        return None if link is None else link.version

    def wall_s(self, member_id: int) -> float | None:
        link = self.links.get(member_id)
        return None if link is None or link.clock_offset_s is None else self._reactor.seconds() + link.clock_offset_s

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages, except those of type SNAPSHOT. All messages for one stream are written together.

        Never blocks. Dropped messages are reported by :meth:`PeerReceiver.unreachable` before this method returns.
        Messages to unknown members are dropped silently.
        """
        by_peer: dict[int, list[Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        for member_id, batch in by_peer.items():
            link = self.links.get(member_id)
            if link is not None:
                link.send(batch)
            elif member_id in self._remotes:
                remote = self._remotes[member_id]
                for message in batch:
                    if not remote.send(message):
                        self._context.report_dropped(member_id, 1)

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        link = self.links.get(message.to)
        if link is None:
            self._reactor.callLater(0, self._context.receiver.snapshot_sent, message.to, False)
        else:
            link.send_snapshot(message, chunks, crc32c)

    def ask(
        self,
        member_id: int,
        method: str,
        path: str,
        body: bytes = b"",
        fields: FieldPairs = (),
        timeout_s: float = 5.0,
    ) -> Deferred[PeerReply]:
        link = self.links.get(member_id)
        if link is None:
            return fail(LookupError(f"{member_id:x} is not a peer"))
        request = partial(self._context.identity.plain_request, method, path, body, fields)
        return link.ask(request, timeout_s).addCallback(self._of_our_cluster)

    def ask_anew(self, member_id: int, url: str, path: str) -> Deferred[PeerReply]:
        link = self.links.get(member_id)
        if link is None:
            return fail(LookupError(f"{member_id:x} is not a peer"))
        request = partial(self._context.identity.plain_request, "GET", path, b"", ())
        return link.ask_anew(parse_url(url), request).addCallback(self._of_our_cluster)

    def _of_our_cluster(self, reply: PeerReply) -> PeerReply:
        """Return ``reply``, or raise if it names another cluster. Older members do not name one in every response."""
        if self._context.identity.is_stranger(reply.fields):
            raise ConnectionError(f"a member of cluster {reply.fields['x-etcd-cluster-id']} has answered")
        return reply

    def stop(self) -> Deferred[None]:
        """Close the port and all connections. Fires when they are closed."""
        self._stopped = True
        if self._ticking is not None:
            self._ticking.cancel()
            self._ticking = None
        for member_id in (*self.links, *self._remotes):
            self.remove_peer(member_id)
        return self._port.stop(0.0)

    def _begin_ticking(self) -> None:
        if self._ticking is None and not self._stopped:
            self._ticking = self._reactor.callLater(TICK_S, self._tick, self._reactor.seconds() + TICK_S)

    def _tick(self, due_s: float) -> None:
        now_s = self._reactor.seconds()
        lag_s = max(now_s - due_s, 0)
        # With a fixed rate, the ticks do not fall into step with the periods in which a throttled process may run.
        wait_s = TICK_S - lag_s if lag_s < TICK_S / 2 else TICK_S
        self._ticking = self._reactor.callLater(wait_s, self._tick, now_s + wait_s)
        self._context.observer.ticked(lag_s)
        for link in list(self.links.values()):
            try:
                link.tick(now_s)
            except Exception:  # Otherwise the remaining links would never be checked.
                _log.failure("cannot check the connections to a member")


def _parse_urls(urls: Sequence[str]) -> tuple[MemberURL, ...]:
    if not urls:
        raise ValueError("a peer needs at least one URL")
    return tuple(map(parse_url, urls))
