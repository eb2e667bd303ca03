"""A leader gives a lease no more than its TTL, the leader's own pauses, and one election timeout if the leader is new.

That no lease ends too early is checked by :mod:`tests.simulation.actors.leasing`.
"""

from tests.simulation.checks.truth import Violation
from tests.simulation.machines.clock import ProcessTime
from twistedkv.server.member import Member

_ROUNDING_S = 1e-6


class LatestDeadlines:
    """When each lease of one member must have expired, on a clock that omits the true pauses of its process."""

    def __init__(self, member: Member, time: ProcessTime) -> None:
        self._member = member
        self._time = time
        self._term = 0  # in which the member last led
        self._latest_s: dict[int, float] = {}  # by lease

    def renewed(self, lease_id: int) -> None:
        """The member was asked to renew an existing lease."""
        end_s = self._time.running_s + self._member.state.applier.lessor.get(lease_id).ttl_s
        self._latest_s[lease_id] = max(end_s, self._latest_s.get(lease_id, end_s))

    def check(self) -> None:
        """Check the deadlines after a call of the member.

        Raises:
            Violation: a lease would expire too late.
        """
        member, running_s = self._member, self._time.running_s
        leases = member.requests.leases
        if not leases.leading:
            return
        if self._term != member.wal.node.term:
            self._term, began_s = member.wal.node.term, running_s + member.config.election_timeout_ms / 1000
            self._latest_s = {lease.id: began_s + lease.ttl_s for lease in leases.lessor}
        # Unlike remaining_s(), this does not tell the member that it runs.
        now_s = self._time.seconds() - leases._paused_s
        for lease in leases.lessor:
            allowed_s = self._latest_s.setdefault(lease.id, running_s + lease.ttl_s) - running_s
            late_s = leases._end_s(lease) - now_s - allowed_s
            if late_s > _ROUNDING_S:
                raise Violation(f"lease {lease.id:x} would end {late_s:.3f} s after its time")
