"""The services with which a member takes part in its cluster: the peer port, Raft, and the transfer of leadership."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.config.options import Config
from twistedkv.protocols.peer.peers import Peers
from twistedkv.protocols.peer.site import MemberAPI
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.server.member import Member
from twistedkv.server.membership.transfer import hand_over

# After a leadership transfer, wait for this many heartbeats, until the other members have heard from the new leader.
_LINGER_HEARTBEATS: Final = 2
_STALL_CHECK_S: Final = 10.0

_log = Logger()


class PeerPortService(Service):
    """Listens for the other members, and holds the connections to them.

    Args:
        api: answers the requests that are not about Raft.
        remotes: the URLs of members that are not in the WAL yet, by member ID.
    """

    def __init__(self, config: Config, peers: Peers, api: MemberAPI, remotes: Mapping[int, Sequence[str]]) -> None:
        self._config = config
        self._peers = peers
        self._api = api
        self._remotes = remotes

    def startService(self) -> None:
        """Open the port. Raft must start in the same reactor iteration, before a message can arrive."""
        super().startService()
        self._peers.serve(self._api)
        for member_id, urls in self._remotes.items():
            self._peers.set_peer(member_id, urls)
        self._peers.listen([str(url) for url in self._config.listen_peer_urls], self._config.shares_peer_port)
        for url in self._config.listen_peer_urls:
            _log.info("serving peers on {url}", url=str(url))

    def stopService(self) -> Deferred[None]:
        """Close the port and all connections."""
        super().stopService()
        return self._peers.stop()


class RaftService(Service):
    """Drives Raft, and applies the committed entries.

    Args:
        on_stopping: called before the last writes to the database.
    """

    def __init__(self, member: Member, on_stopping: Callable[[], None]) -> None:
        self._member = member
        self._on_stopping = on_stopping
        self._stalls = PeriodicCall(member.reactor, _STALL_CHECK_S, self._report_stall)

    def startService(self) -> None:
        """Start the Raft clock, and connect to the other members."""
        super().startService()
        self._stalls.startService()
        self._member.start()

    def stopService(self) -> Deferred[None]:
        """Refuse new requests. The Deferred fires when all applied changes are in the database."""
        super().stopService()
        self._stalls.stopService()
        self._on_stopping()
        return Deferred.fromCoroutine(self._member.stop())

    def _report_stall(self) -> None:
        """Log once a minute that a write to the database hangs, because such a write raises no error."""
        database = self._member.state.database
        if database.stalled_s and database.stalled_s % 60 < _STALL_CHECK_S and not database.failure:
            _log.error("the database has not answered a write for {seconds:.0f} s", seconds=database.stalled_s)


class LeadershipService(Service):
    """Makes another member the leader if this one is slow, and before it stops, so that no election is needed.

    Args:
        cpu_s: returns the CPU time of this process.
    """

    def __init__(self, member: Member, cpu_s: Callable[[], float], queued_handshakes: Callable[[], int]) -> None:
        self._member = member
        self._cpu_s = cpu_s
        self._queued_handshakes = queued_handshakes

    def startService(self) -> None:
        """Start comparing this member with the other voters, which may then choose it as their successor."""
        super().startService()
        if not self._member.stopped:
            self._member.leadership.start(self._cpu_s, self._queued_handshakes)

    def stopService(self) -> Deferred[None] | None:
        """Transfer leadership if this member has it, and wait for the new leader for up to one election timeout."""
        super().stopService()
        if self._member.stopped:
            return None
        self._member.leadership.exchange.stop()
        config = self._member.config
        heartbeat_s, election_s = config.heartbeat_interval_ms / 1000, config.election_timeout_ms / 1000
        return Deferred.fromCoroutine(hand_over(self._member, election_s, _LINGER_HEARTBEATS * heartbeat_s))
