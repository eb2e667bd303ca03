"""Sends this member's reports to the other voters, and receives theirs."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from google.protobuf.message import DecodeError
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twistedkv.pb.leadership_pb2 import RoundTrip, VoterReport
from twistedkv.pb.rpc_pb2 import CORRUPT
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.raft.messages import Message, MessageType
from twistedkv.raft.state import StuckReason
from twistedkv.server.leadership.backoff import MoveBackoff
from twistedkv.server.leadership.links import INTERVAL_S, SHORT_INTERVAL_S, VoterLinks
from twistedkv.server.parts import HostEnvironment, MemberWAL
from twistedkv.server.persistence.database import MemberState

MAX_LAG: Final = 5000  # A member cannot lead while more committed entries than this wait to be applied.

_log = Logger()


@dataclass(eq=False)
class ReportExchange:
    """Keeps :attr:`links` and :attr:`backoff` up to date, while this member serves clients."""

    host: HostEnvironment
    state: MemberState
    wal: MemberWAL
    peers: PeerTransport

    def __post_init__(self) -> None:
        self._node = self.wal.node
        self._me = self._node.config.id
        self.links = VoterLinks(self._me)
        self.backoff = MoveBackoff(self.host.monotonic_s())
        self._timer: IDelayedCall | None = None
        self._can_lead = False

    def start(self, on_interval: Callable[[], None]) -> None:
        """Send the first reports. ``on_interval`` is called at least once per :data:`INTERVAL_S`, after the reports."""
        self._on_interval = on_interval
        self._run_interval()

    def stop(self) -> None:
        """Tell the other voters that this member cannot lead, and stop. May be called twice."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer, self._can_lead = None, False
            self.send(self.links.by_id)

    def received(self, message: Message) -> None:
        """Process a message of the type VOTER_REPORT."""
        link, now_s = self.links.by_id.get(message.sender), self.host.monotonic_s()
        if link is None or self._timer is None:
            return
        try:
            report = VoterReport.FromString(message.context)
        except DecodeError:
            _log.warn("{member:x} sent an invalid report", member=message.sender)
            return
        was_up = link.is_up
        link.receive(report, now_s)
        # A new link is measured and reported at once, because in a rolling restart the leader may stop next.
        if self.backoff.learn(report, now_s) or (link.is_up and not was_up):
            self.send(self.links.by_id)
        elif not report.echo_seconds:
            self.send([message.sender])
        if link.needs_samples and self._timer.getTime() > self.host.reactor.seconds() + SHORT_INTERVAL_S:
            self._timer.reset(SHORT_INTERVAL_S)

    def send(self, voters: Iterable[int]) -> None:
        """Send a report to those of ``voters`` that are connected and accept reports."""
        now_s = self.host.monotonic_s()
        report = VoterReport(
            round_trips=[
                RoundTrip(member=voter, seconds=took_s) for voter, took_s in self.links.round_trips_s().items()
            ],
            can_lead=self._can_lead,
            sync_seconds=self.wal.writer.average_sync_s,
            move=self.backoff.last,
            wait_seconds=self.backoff.until_s - now_s,
        )
        for voter in voters:
            version = self.peers.version(voter)
            if version is not None and version.has_extensions:
                self.links.by_id[voter].stamp(report, now_s)
                self.peers.send(
                    [Message(MessageType.VOTER_REPORT, voter, self._me, context=report.SerializeToString())]
                )

    def _run_interval(self) -> None:
        now_s = self.host.monotonic_s()
        self.links.refresh(self._node.configuration.voters, now_s)
        needs_samples = any(link.needs_samples for link in self.links.by_id.values())
        self._timer = self.host.reactor.callLater(SHORT_INTERVAL_S if needs_samples else INTERVAL_S, self._run_interval)
        if self.links.by_id:
            self._can_lead = self._is_healthy()
            self.send([voter for voter, link in self.links.by_id.items() if link.is_due(now_s)])
            self._on_interval()

    def _is_healthy(self) -> bool:
        applier = self.state.applier
        is_corrupt = any(alarm.memberID == self._me for alarm in applier.alarms.listed(CORRUPT))
        is_behind = self._node.commit - applier.applied_index > MAX_LAG
        has_failed = self.state.database.failure or self.wal.writer.unavailable
        return self._node.stuck is StuckReason.NO and not (is_corrupt or is_behind or has_failed)
