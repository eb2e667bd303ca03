"""The service Quotas, which etcd does not have."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from twistedkv.errors import QUOTA_NEEDS_LIMIT, Code, RPCError, UserNotFoundError
from twistedkv.pb.methods import LIST_QUOTAS, SET_QUOTA
from twistedkv.pb.quotas_pb2 import ListQuotasRequest, Quota, SetQuotaRequest, SetQuotaResponse
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.quotas.report import UsageReporter
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.replies import ResponseHeaders, replying
from twistedkv.server.tasks.clusterversion import propose_level
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import Caller, header_of
from twistedkv.state.auth.store import ROOT
from twistedkv.state.cluster.levels import QUOTAS
from twistedkv.state.cluster.quotas import LIMITS, PREFIX_LIMITS, USER_LIMITS, limits_of, quota_entry

MAX_QUOTAS = 1_000  # The limit for the quotas of prefixes and users together.
MAX_SUBJECT_BYTES: Final = 512  # The maximum length of a prefix or a user's name, which becomes part of a record's key.


@dataclass(kw_only=True, eq=False)
class QuotaService:
    """Implements the Quotas service: Set and List."""

    applier: Applier
    has_leader: Callable[[], bool]
    headers: ResponseHeaders
    proposer: Proposer
    random: Random
    reads: ReadIndexQueue
    reporter: UsageReporter
    slicer: Slicer

    def __post_init__(self) -> None:
        # The number of new quotas in flight. Without this count, calls that arrive together would all find room.
        self._adding = 0

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [ServerMethod(SET_QUOTA, replying(self._set)), ServerMethod(LIST_QUOTAS, replying(self._list))]

    async def _set(self, call: Call) -> bytes:
        change = SetQuotaRequest.FromString(call.message)
        change.DiscardUnknownFields()  # A limit of a later release would be stored, but not enforced.
        check_change(change)
        await self.reads.until_readable()
        quota, quotas = change.quota, self.applier.quotas
        if quotas.find(quota) is not None:
            await self._propose(change, call.caller)
        elif limits_of(quota):
            await self._add(change, call.caller)
        elif not change.lifted:
            raise _invalid(QUOTA_NEEDS_LIMIT)
        elif self.applier.feature_level >= QUOTAS:  # Another member may have missed the quota's removal.
            await self._propose(change, call.caller)
        notes = self.reporter.notes()
        if limits_of(quota) and self.applier.auth.has_role(quota.user, ROOT):
            notes.append("The limits do not apply while this user has the root role.")
        changed = self.reporter.with_use(quotas.find(quota) or _subject_of(quota))
        return self.headers.now() + SetQuotaResponse(changed=changed, notes=notes).SerializeToString()

    async def _add(self, change: SetQuotaRequest, caller: Caller) -> None:
        if change.quota.HasField("user") and not self.applier.auth.has_user(change.quota.user):
            raise UserNotFoundError
        if len(self.applier.quotas) + self._adding >= MAX_QUOTAS:
            raise RPCError(Code.FAILED_PRECONDITION, f"twistedkv: a cluster can have at most {MAX_QUOTAS:,} quotas")
        self._adding += 1
        try:
            await self._propose(change, caller)
        finally:
            self._adding -= 1

    async def _propose(self, change: SetQuotaRequest, caller: Caller) -> None:
        # The level is proposed each time, for members that have joined under an etcd leader, whose snapshot lacked it.
        await propose_level(self.applier, self.proposer, QUOTAS, random=self.random)
        entry = quota_entry(change)
        # With this header, the entry is refused if users or roles change before it is applied.
        entry.MergeFromString(header_of(caller))
        await self.proposer.propose_request(entry)

    async def _list(self, call: Call) -> bytes:
        ListQuotasRequest.FromString(call.message)
        if self.has_leader():  # Without a leader, only this member's own view is available.
            await self.reads.until_readable()
        response = await self.slicer.run(self.reporter.visible_to(call.caller), call.client)
        return self.headers.now() + response.SerializeToString()


def check_change(change: SetQuotaRequest) -> None:
    """Raise an RPCError unless a request has a subject, and only limits that such a subject can have."""
    quota = change.quota
    is_prefix = quota.HasField("prefix")
    if not (is_prefix or quota.user or quota.every_user):
        raise _invalid("a quota needs a prefix, a user, or every_user")
    if len(quota.prefix or quota.user.encode()) > MAX_SUBJECT_BYTES:
        raise _invalid(f"the prefix or user of a quota can have at most {MAX_SUBJECT_BYTES} bytes")
    if len(change.lifted) > len(LIMITS) or not set(change.lifted) <= set(LIMITS):
        raise _invalid(f"only these limits can be lifted: {', '.join(LIMITS)}")
    subject, allowed = ("a prefix", PREFIX_LIMITS) if is_prefix else ("a user", USER_LIMITS)
    for name, limit in limits_of(quota).items():
        if name not in allowed:
            raise _invalid(f"{name} is not a limit of {subject}; those are {', '.join(allowed)}")
        if limit < 0:
            raise _invalid(f"the limit {name} must not be negative")
        if name in change.lifted:
            raise _invalid(f"the limit {name} cannot be both set and lifted")


def _subject_of(quota: Quota) -> Quota:
    """A quota of the same subject without limits."""
    if quota.HasField("prefix"):
        return Quota(prefix=quota.prefix)
    return Quota(user=quota.user) if quota.HasField("user") else Quota(every_user=True)


def _invalid(reason: str) -> RPCError:
    return RPCError(Code.INVALID_ARGUMENT, f"twistedkv: {reason}")
