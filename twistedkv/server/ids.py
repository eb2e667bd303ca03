"""Generates ids that are unique in the cluster, without communication. Source: etcd ``pkg/idutil/id.go``."""

import secrets

META_MEMBER = b"member_id"  # These are keys in Bucket.META; see owner_records().
META_CLUSTER = b"cluster_id"
META_HISTORY = b"history_id"

_MEMBER_SHIFT, _TIME_SHIFT = 48, 8
_TIME_MASK = (1 << 40) - 1
_SUFFIX_MASK = (1 << _MEMBER_SHIFT) - 1


def new_history() -> bytes:
    """A random ID for a new WAL and its database.

    The IDs of members and clusters follow from their options, so a restore or a new start creates the same ones again.
    Only this ID tells the new database from the old one. Data that was created by 0.1.1 or earlier has no such ID.
    """
    return secrets.token_hex(8).encode()


def owner_records(member_id: int, cluster_id: int, history: bytes = b"") -> dict[bytes, bytes]:
    """The records of ``Bucket.META`` that name the member, the cluster and the WAL to which a database belongs."""
    records = {META_MEMBER: b"%x" % member_id, META_CLUSTER: b"%x" % cluster_id}
    return records | {META_HISTORY: history} if history else records


class RequestIds:
    """Request ids: 2 low bytes of the member id, then 40 bits of its start time in milliseconds and an 8-bit counter.

    The counter overflows into the time. After a restart the time is later, so no id is repeated if the member created
    fewer than 256 ids per millisecond on average.
    """

    def __init__(self, member_id: int, start_ms: int) -> None:
        self._prefix = (member_id & 0xFFFF) << _MEMBER_SHIFT
        self._suffix = (start_ms & _TIME_MASK) << _TIME_SHIFT

    def next(self) -> int:
        """Return a new id; unsigned, 64 bits."""
        self._suffix = (self._suffix + 1) & _SUFFIX_MASK
        return self._prefix | self._suffix

    def next_lease(self) -> int:
        """Return a new positive 63-bit id for a lease. Source: etcd ``server/etcdserver/v3_server.go``, LeaseGrant."""
        while True:
            if lease_id := self.next() & (1 << 63) - 1:
                return lease_id
