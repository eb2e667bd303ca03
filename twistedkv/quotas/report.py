"""Reports the quotas together with their use at this member."""

from dataclasses import dataclass
from typing import Final

from twistedkv.pb.keys import prefix_range
from twistedkv.pb.quotas_pb2 import ListQuotasResponse, Quota, QuotaUse
from twistedkv.quotas.members import QuotaPeers
from twistedkv.quotas.prefixes import PrefixLimits
from twistedkv.quotas.users import UserLimits
from twistedkv.scheduling.slices import Steps
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import Caller

_QUOTAS_PER_SLICE: Final = 20


@dataclass(frozen=True, kw_only=True)
class UsageReporter:
    """The quotas and their use, as this member knows them."""

    applier: Applier
    peers: QuotaPeers
    prefixes: PrefixLimits
    users: UserLimits

    def visible_to(self, caller: Caller) -> Steps[ListQuotasResponse]:
        """List the quotas and users that ``caller`` may see when the first step runs. The response has no header.

        Raises:
            KVError: the caller is no longer valid.
        """
        quotas, users = self.applier.quotas.all(), self.users.names()
        if not self.applier.auth.is_admin(caller):
            quotas = [quota for quota in quotas if self._is_visible(quota, caller)]
            users = [name for name in users if name == caller.user]
        response = ListQuotasResponse(notes=self.notes())
        for number, quota in enumerate(quotas, 1):
            response.quotas.append(self.with_use(quota))
            if number % _QUOTAS_PER_SLICE == 0:
                yield
        for number, user in enumerate(users, 1):
            response.users.append(self.users.row(user))
            if number % _QUOTAS_PER_SLICE == 0:
                yield
        return response

    def with_use(self, quota: Quota) -> QuotaUse:
        """A quota, and what its subject uses."""
        if quota.HasField("prefix"):
            return QuotaUse(quota=quota, use=self.prefixes.use_of(quota.prefix))
        return QuotaUse(quota=quota, use=self.users.use_of(quota.user) if quota.HasField("user") else None)

    def notes(self) -> list[str]:
        """Sentences on where the limits do not hold."""
        quotas = self.applier.quotas
        notes = self.peers.notes() if len(quotas) else []
        if not self.applier.auth.enabled and not all(quota.HasField("prefix") for quota in quotas.all()):
            notes.append("The limits of users do not apply while authentication is disabled.")
        return notes

    def _is_visible(self, quota: Quota, caller: Caller) -> bool:
        """Whether ``caller`` may see a quota.

        The use of a prefix covers all its keys, so it must be able to read all.
        """
        if quota.HasField("prefix"):
            return self.applier.auth.permissions(caller).read.covers(*prefix_range(quota.prefix))
        return quota.every_user or quota.user == caller.user
