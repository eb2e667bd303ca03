"""Opens the ports of a member that has restarted without a quorum, so that it is not mistaken for dead.

Its data may be stale, so it refuses all calls, as a standby does. Its metrics have the Raft index, by which an operator
chooses the survivor to rebuild the cluster from. A new member opens only its metrics port, so that clients go on
trying to connect until its cluster has formed.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from prometheus_client.registry import Collector
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.logger import Logger

from twistedkv.api.rest.site import NoHandlers
from twistedkv.api.standby import LeaderlessEndpoints, leaderless_methods
from twistedkv.app.member.ports import ClientPorts
from twistedkv.errors import NoLeaderError
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.server.member import Member

# The ports open after this many election timeouts. After an ordinary restart, the member has found a leader by then.
WAIT_ELECTION_TIMEOUTS: Final = 5

_log = Logger()


class LeaderlessService(Service):
    """Opens the ports early if the member finds no leader. Once it has caught up, its own endpoints take over.

    Args:
        member_metrics: a collector that is not included in the member's metrics yet.
        on_failure: called if a port cannot be opened, which would also end the start later.
    """

    def __init__(
        self, member: Member, ports: ClientPorts, member_metrics: Collector, on_failure: Callable[[BaseException], None]
    ) -> None:
        self._member = member
        self._ports = ports
        self._member_metrics = member_metrics
        self._on_failure = on_failure
        self._has_opened = False

    def watching(self) -> PeriodicCall:
        """A context manager for the time in which the member catches up."""
        member = self._member
        return PeriodicCall(
            member.reactor, WAIT_ELECTION_TIMEOUTS * member.config.election_timeout_ms / 1000, self._check
        )

    def stopService(self) -> Deferred[Any] | None:
        """Close the ports, if this service has opened them."""
        super().stopService()
        return self._ports.stop() if self._has_opened else None

    def _check(self) -> None:
        member, ports = self._member, self._ports
        me = member.cluster.membership.members.get(member.cluster.member_id)
        if self._has_opened or member.leader:
            return
        metrics, methods = member.metrics, leaderless_methods()
        monitoring = LeaderlessEndpoints(lambda: metrics.exposition(self._member_metrics.collect()))
        endpoints = replace(monitoring, on_client_port=True)
        try:
            if me is None or not me.client_urls:
                ports.serve_monitoring(monitoring, metrics)
                return
            self._has_opened = True
            ports.serve(methods, metrics, endpoints=endpoints, monitoring=monitoring, rest=NoHandlers(NoLeaderError()))
        except CannotListenError as error:
            self._on_failure(error)
            return
        _log.warn(
            "refusing clients until there is a quorum; this member's Raft index is {index}. If most members are lost "
            "for good, see `tkv help clustering quorum`",
            index=member.wal.node.commit,
        )
