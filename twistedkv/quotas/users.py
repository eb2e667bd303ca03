"""Counts what each user uses, and enforces the users' limits.

A request counts as one write or one read, whatever its size. Methods that are not listed here are never refused: those
that keep or release something, logins, and Status and MemberList. The v2 API has users of its own, so it is neither
counted nor limited.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twistedkv.pb import methods
from twistedkv.pb.quotas_pb2 import Quota, Use, UserUse
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, LeaseGrantRequest, TxnRequest
from twistedkv.protocols.rpc import Call, CallCost, Check, Handler, ServerMethod
from twistedkv.quotas.accounts import UserAccount, UserLimit, WatchCount, limits_from
from twistedkv.state.apply import Applier
from twistedkv.state.auth.store import ROOT
from twistedkv.storage.mvcc.chunks import LEASE, WIDTH

_WRITES: Final = frozenset(
    method.path
    for method in (
        methods.PUT,
        methods.DELETE_RANGE,
        methods.LEASE_GRANT,
        methods.LOCK,
        methods.CAMPAIGN,
        methods.PROCLAIM,
    )
)
_READS: Final = frozenset(
    method.path
    for method in (
        methods.RANGE,
        methods.RANGE_STREAM,
        methods.LEASE_TIME_TO_LIVE,
        methods.LEASE_LEASES,
        methods.TIMES,
        methods.AUTHORS,
        methods.CHANGES,
        methods.LEADER,
        methods.OBSERVE,
    )
)
# A transaction with more operations than this is not examined further, and counts as a write.
_MAX_EXAMINED: Final = 1_000
_FREE: Final = CallCost.NOTHING
_WRITE: Final = CallCost.WRITE


@dataclass(kw_only=True, eq=False)
class UserLimits:
    """Counts and limits the requests of users, from :meth:`start` to :meth:`stop`."""

    applier: Applier
    monotonic_s: Callable[[], float]

    def __post_init__(self) -> None:
        # Only users who exist have an account, which limits the number of accounts.
        self._accounts: dict[str, UserAccount] = {}
        # The accounts whose limits have been set since the quotas or the users last changed.
        self._current: dict[str, UserAccount] = {}
        # Certificates can have names that are not users. Those may only grant leases, and share the default limits.
        self._unknown_users = UserAccount("", self.monotonic_s)
        self._deleted = Use()  # The refusals and warnings of users who no longer exist.

    def start(self) -> None:
        """Start following the quotas and the users."""
        self.applier.quotas.on_changed.append(self._current.clear)
        self.applier.auth.on_changed.append(self._users_changed)

    def stop(self) -> None:
        """Stop following the quotas and the users. May be called twice."""
        if self._users_changed in self.applier.auth.on_changed:
            self.applier.auth.on_changed.remove(self._users_changed)
            self.applier.quotas.on_changed.remove(self._current.clear)

    def checks(self) -> list[Check]:
        """The checks that are needed now; they run after the caller was identified.

        The interceptor asks again after each change of quotas, users or roles.
        """
        return [self._check_rate, self._check_leases] if self.applier.auth.enabled else []

    def count_watches(self) -> WatchCount:
        """A new count, for a stream of watches or a long poll."""
        return WatchCount(self._account_of_watcher)

    def use_of(self, user: str) -> Use:
        """What one user uses."""
        leases = self.applier.lessor.owned.get(user, 0)
        account = self._accounts.get(user)
        return Use(leases=leases) if account is None else account.use(leases)

    def totals(self) -> Use:
        """The requests that were refused and warned, also those of users who no longer exist."""
        counted: tuple[UserAccount | Use, ...] = (*self._accounts.values(), self._unknown_users, self._deleted)
        return Use(refused=sum(use.refused for use in counted), warned=sum(use.warned for use in counted))

    def names(self) -> list[str]:
        """All users who have used this member, or have leases or a quota, sorted."""
        others = [*self.applier.lessor.owned, *(quota.user for quota in self.applier.quotas.all())]
        return sorted(self._accounts.keys() | filter(self.applier.auth.find, others))

    def row(self, user: str) -> UserUse:
        """What a user uses, and the limits that apply to it. ``warn`` is set if none of them refuses anything."""
        limits = self._limits_of(user)
        quota = Quota(user=user)
        for name, limit in limits.items():
            setattr(quota, name, limit.allowed)
        if limits and all(limit.only_warns for limit in limits.values()):
            quota.warn = True
        return UserUse(limits=quota, use=self.use_of(user))

    # --- accounts ----------------------------------------------------------------------------------

    def _users_changed(self) -> None:
        self._current.clear()
        auth = self.applier.auth
        for user in [name for name in auth.affected_users if name in self._accounts and not auth.has_user(name)]:
            account = self._accounts.pop(user)
            self._deleted.refused += account.refused
            self._deleted.warned += account.warned

    def _account_of(self, user: str) -> UserAccount:
        account = self._current.get(user)
        if account is None:
            if self.applier.auth.find(user) is None:
                account = self._unknown_users
            else:
                account = self._accounts.get(user) or UserAccount(user, self.monotonic_s)
                self._current[user] = self._accounts[user] = account
            account.set_limits(self._limits_of(account.user))
        return account

    def _account_of_watcher(self, user: str) -> UserAccount | None:
        return self._account_of(user) if user and self.applier.auth.enabled else None

    def _limits_of(self, user: str) -> dict[str, UserLimit]:
        if self.applier.auth.has_role(user, ROOT):
            return {}
        found = map(self.applier.quotas.find, (Quota(every_user=True), Quota(user=user)))
        return limits_from([quota for quota in found if quota is not None])

    # --- checks ------------------------------------------------------------------------------------

    def _check_rate(self, method: ServerMethod, handler: Handler) -> Handler:
        if method.path == methods.TXN.path:
            return self._check_txn(handler)
        is_write, is_delete = method.path in _WRITES, method.path == methods.DELETE_RANGE.path
        if not is_write and method.path not in _READS:
            return handler
        current, now_s = self._current, self.monotonic_s

        def checked(call: Call) -> None:
            cost = call.cost
            if cost is not _FREE:
                account = current.get(call.caller.user) or self._account_of(call.caller.user)
                limiter = account.writes if is_write or cost is _WRITE else account.reads
                if not limiter.take(now_s()) and not (is_delete and self._unlocks(call.message)):
                    account.exceed(limiter)
            handler(call)

        return checked

    def _check_txn(self, handler: Handler) -> Handler:
        """Limit the rate of transactions.

        One with a write in any branch counts as a write, as it goes through the log.
        """

        def checked(call: Call) -> None:
            if call.cost is _FREE:
                handler(call)
                return
            account = self._account_of(call.caller.user)
            if account.writes.limit is None and account.reads.limit is None:
                handler(call)  # The handler finds out whether the transaction writes, so that it is not decoded twice.
                (account.reads if call.readonly_txn else account.writes).take(self.monotonic_s())
                return
            txn = TxnRequest.FromString(call.message)
            limiter = account.reads if _only_reads(txn) else account.writes
            if not limiter.take(self.monotonic_s()) and not self._resigns(txn):
                account.exceed(limiter)
            handler(call)

        return checked

    def _unlocks(self, message: bytes) -> bool:
        """Whether a deletion may be the release of a lock, which is never refused.

        etcd's clients release a lock by deleting its key, and do not try again. A refusal would leave the lock held.
        """
        return self._is_of_leased_key(DeleteRangeRequest.FromString(message))

    def _resigns(self, txn: TxnRequest) -> bool:
        """Whether a transaction may resign a leadership. etcd's clients do that like :meth:`_unlocks`, but in a Txn."""
        is_plain = len(txn.compare) <= 1 and len(txn.success) == 1 and not txn.failure
        return is_plain and self._is_of_leased_key(txn.success[0].request_delete_range)

    def _is_of_leased_key(self, delete: DeleteRangeRequest) -> bool:
        _, at, chunk = self.applier.store.index.find(delete.key)
        return not delete.range_end and chunk is not None and chunk.numbers[at * WIDTH + LEASE] != 0

    def _check_leases(self, method: ServerMethod, handler: Handler) -> Handler:
        if method.path != methods.LEASE_GRANT.path:
            return handler

        def checked(call: Call) -> None:
            account, lessor = self._account_of(call.caller.user), self.applier.lessor
            # A client that repeats a grant must learn that its lease exists, also if that was the last one allowed.
            if "leases" not in account.limits or LeaseGrantRequest.FromString(call.message).ID in lessor:
                handler(call)
                return
            account.check_lease(lessor.owned.get(call.caller.user, 0))
            grant = _Grant(call, account)
            try:
                handler(grant)
            except Exception:
                grant.release()
                raise

        return checked


class _Grant(Call):
    """Stands for a call of LeaseGrant, and counts as a lease until its entry is applied or has failed.

    The call itself ends when its client cancels it, but the lease is still granted.
    """

    __slots__ = ("_account", "_call")

    def __init__(self, call: Call, account: UserAccount) -> None:
        super().__init__(call.method, call.head, call.peer, call.message)
        self.caller = call.caller
        self._call = call
        self._account = account
        account.grants += 1

    @property
    def is_cancelled(self) -> bool:
        return self._call.is_cancelled

    def reply(self, message: bytes) -> None:
        self.release()
        self._call.reply(message)

    def fail(self, error: BaseException) -> None:
        self.release()
        self._call.fail(error)

    def release(self) -> None:
        """Stop counting the call as a lease."""
        if not self.done:
            self.done = True
            self._account.grants -= 1


def _only_reads(txn: TxnRequest) -> bool:
    """Whether a transaction has only ranges, at any depth. Its size has not been checked yet."""
    unexamined, spare = [txn], _MAX_EXAMINED
    while unexamined:
        txn = unexamined.pop()
        spare -= len(txn.success) + len(txn.failure)
        if spare < 0:
            return False
        for operation in txn.success[:] + txn.failure[:]:
            if operation.HasField("request_txn"):
                unexamined.append(operation.request_txn)
            elif not operation.HasField("request_range"):
                return False
    return True
