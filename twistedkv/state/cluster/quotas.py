"""The quotas of prefixes and users, as part of the replicated state.

No entry is ever refused because of a quota when it is applied. The member that a client asks checks the request before
it proposes it (:mod:`twistedkv.quotas`), so members of etcd and ours apply all entries alike.

Like the entry that raises the feature level, a change of a quota is logged as a range request, which etcd ignores.
"""

from collections.abc import Callable, Mapping
from typing import Final

from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import RangeRequest
from twistedkv.state.cluster.certificates import Write
from twistedkv.storage.backend import Bucket

PREFIX: Final = b"twistedkvQuotas/"  # The prefix of the records' keys in Bucket.CLUSTER.
PREFIX_LIMITS: Final = ("size_bytes", "keys")  # These limits are named after the fields of Quota.
USER_LIMITS: Final = ("writes", "reads", "watches", "leases")
LIMITS: Final = PREFIX_LIMITS + USER_LIMITS

_KEY: Final = b"\0twistedkv/quotas"  # The key of the range request. Its range_end is this key followed by the change.


class QuotaStore:
    """The replicated quotas of prefixes and users. Do not change the messages that it returns.

    Args:
        stored: the records of ``Bucket.CLUSTER``.

    Attributes:
        on_changed: called after each change, and after the quotas were replaced by those of a snapshot.
    """

    def __init__(self, stored: Mapping[bytes, bytes] | None = None) -> None:
        self.on_changed: list[Callable[[], None]] = []
        self._records = {
            key: Quota.FromString(value) for key, value in (stored or {}).items() if key.startswith(PREFIX)
        }

    def __len__(self) -> int:
        return len(self._records)

    def restore(self, other: QuotaStore) -> None:
        """Take over the quotas of ``other``; do not use ``other`` afterwards."""
        self._records = other._records
        self._changed()

    def keep(self, other: QuotaStore, has_user: Callable[[str], bool], write: Write) -> None:
        """Keep these quotas instead of those of a snapshot, ``other``, and write them to the new database."""
        self._records = {key: record for key, record in self._records.items() if _has_subject(record, has_user)}
        for key in sorted(other._records.keys() - self._records.keys()):
            write(Bucket.CLUSTER, key, None)
        for key, quota in self._records.items():
            write(Bucket.CLUSTER, key, quota.SerializeToString(deterministic=True))
        self._changed()

    def all(self) -> list[Quota]:
        """All quotas, in this order: those of prefixes by key, the default for users, and those of users by name."""
        return [self._records[key] for key in sorted(self._records)]

    def find(self, subject: Quota) -> Quota | None:
        """The quota that has the same subject as ``subject``."""
        return self._records.get(key_of(subject))

    def apply(self, request: RangeRequest, has_user: Callable[[str], bool], write: Write) -> None:
        """Apply an entry of :func:`quota_entry`; does nothing if it is any other range request."""
        if request.key == _KEY:
            change = SetQuotaRequest.FromString(request.range_end.removeprefix(_KEY))
            if _has_subject(change.quota, has_user):  # The user may have been deleted since the proposal.
                self.change(change, write)

    def remove_user(self, name: str, write: Write) -> None:
        """Remove the quota of a deleted user, so that a later user of that name does not inherit it."""
        if self.find(Quota(user=name)) is not None:
            self.change(SetQuotaRequest(quota=Quota(user=name), lifted=LIMITS), write)

    def change(self, change: SetQuotaRequest, write: Write) -> None:
        """Merge the limits of ``change`` into the quota of its subject. A quota without limits is removed."""
        key = key_of(change.quota)
        quota = Quota()
        quota.MergeFrom(self._records.get(key) or Quota())
        quota.MergeFrom(change.quota)
        for name in set(change.lifted).intersection(LIMITS):
            quota.ClearField(name)
        if limits_of(quota):
            self._records[key] = quota
            write(Bucket.CLUSTER, key, quota.SerializeToString(deterministic=True))
        elif self._records.pop(key, None) is not None:
            write(Bucket.CLUSTER, key, None)
        self._changed()

    def _changed(self) -> None:
        for observer in self.on_changed:
            observer()


def _has_subject(quota: Quota, has_user: Callable[[str], bool]) -> bool:
    return not quota.HasField("user") or has_user(quota.user)


def quota_entry(change: SetQuotaRequest) -> InternalRaftRequest:
    """The entry that makes ``change``, once the cluster has the feature level ``QUOTAS``."""
    return InternalRaftRequest(range=RangeRequest(key=_KEY, range_end=_KEY + change.SerializeToString()))


def limits_of(quota: Quota) -> dict[str, int]:
    """The limits that ``quota`` has, by the names of their fields."""
    return {field.name: value for field, value in quota.ListFields() if field.name in LIMITS}


def key_of(quota: Quota) -> bytes:
    """The key of a quota's record in ``Bucket.CLUSTER``."""
    if quota.HasField("prefix"):
        return PREFIX + b"prefix/" + quota.prefix
    return PREFIX + (b"user/" + quota.user.encode() if quota.HasField("user") else b"user")
