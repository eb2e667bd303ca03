"""Puts the quotas of a member together."""

from twistedkv.quotas.members import QuotaPeers
from twistedkv.quotas.metrics import QuotaMetrics
from twistedkv.quotas.prefixes import PrefixLimits
from twistedkv.quotas.report import UsageReporter
from twistedkv.quotas.service import QuotaService
from twistedkv.quotas.users import UserLimits
from twistedkv.server.member import Member
from twistedkv.server.replies import ResponseHeaders


class MemberQuotas:
    """The quotas at one member. They are enforced from :meth:`start` to :meth:`stop`."""

    def __init__(self, member: Member) -> None:
        applier, peers = member.state.applier, QuotaPeers(member.cluster)
        self.prefixes = PrefixLimits(applier=applier, reads=member.requests.reads, monotonic_s=member.host.monotonic_s)

        self.users = UserLimits(applier=applier, monotonic_s=member.host.monotonic_s)

        self.reporter = UsageReporter(applier=applier, peers=peers, prefixes=self.prefixes, users=self.users)
        self.metrics = QuotaMetrics(
            applier=applier, prefixes=self.prefixes, users=self.users, slicer=member.host.slicer
        )
        self.service = QuotaService(
            applier=applier,
            has_leader=lambda: member.has_usable_leader,
            headers=ResponseHeaders(member.cluster.header, applier.store, member.wal.node),
            proposer=member.requests.proposer,
            random=member.host.random,
            reads=member.requests.reads,
            reporter=self.reporter,
            slicer=member.host.slicer,
        )

    def start(self) -> None:
        """Start following the quotas. Must be called before the interceptor is started."""
        self.prefixes.start()
        self.users.start()

    def stop(self) -> None:
        """Stop following the quotas."""
        self.users.stop()
        self.prefixes.stop()
