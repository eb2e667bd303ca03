"""Leases: which ones exist and which keys are attached.

Leases are granted, revoked and attached by log entries, on every member. When they expire is not replicated; see
:mod:`twistedkv.state.deadlines`. Source: etcd ``server/lease/lessor.go``.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from sys import getsizeof, intern

from twistedkv.errors import LeaseExistsError, LeaseNotFoundError, LeaseTTLTooLargeError
from twistedkv.pb.lease_pb2 import Lease as LeaseRecord

MAX_TTL_S = 9_000_000_000  # etcd lessor.go, MaxLeaseTTL: more would overflow Go's durations

# The memory of a lease. This includes its deadline, because any member may become the leader.
_LEASE_BYTES = 470
_SET_BYTES = 160  # The memory of a lease's set of keys, if it has any.
_ATTACHED_BYTES = 110  # The memory of an attached key without its text, which may be a copy of that in the index.
_SPARSE_BYTES = 256  # A set does not shrink, so it is replaced if it takes more than this for each key.

# Leases share this object, because an empty set would take more memory than the rest of a lease.
_NO_KEYS: frozenset[bytes] = frozenset()


class StoredLease:
    """One lease and the keys attached to it."""

    __slots__ = ("highest", "id", "keys", "keys_bytes", "lowest", "owner", "remaining_ttl_s", "ttl_s")

    def __init__(self, lease_id: int, ttl_s: int, remaining_ttl_s: int = 0, owner: str = "") -> None:
        self.id = lease_id  # A signed 64-bit number other than 0.
        self.ttl_s = ttl_s
        self.remaining_ttl_s = remaining_ttl_s  # The remaining TTL as of the last checkpoint; 0 if there was none.
        # The user against whose quota the lease counts; empty before the feature level QUOTAS.
        self.owner = intern(owner)
        self.keys: set[bytes] | frozenset[bytes] = _NO_KEYS
        self.keys_bytes = 0  # The memory of ``keys``.
        self.lowest = self.highest = b""  # The lowest and the highest key since the lease last had none.

    def attach(self, key: bytes) -> int:
        """Attach ``key``; returns the memory that this takes."""
        added_bytes = _ATTACHED_BYTES + len(key)
        if isinstance(self.keys, frozenset):
            self.keys = {key}
            self.lowest = self.highest = key
            added_bytes += _SET_BYTES
        elif key in self.keys:
            return 0
        else:
            self.keys.add(key)
            if key < self.lowest:
                self.lowest = key
            elif key > self.highest:
                self.highest = key
        self.keys_bytes += added_bytes
        return added_bytes

    def detach(self, key: bytes) -> int:
        """Detach ``key`` if it is attached; returns the memory that this frees."""
        if isinstance(self.keys, frozenset) or key not in self.keys:
            return 0
        self.keys.remove(key)
        freed_bytes = _ATTACHED_BYTES + len(key)
        if not self.keys:
            self.keys, self.lowest, self.highest = _NO_KEYS, b"", b""
            freed_bytes += _SET_BYTES
        elif getsizeof(self.keys) > _SPARSE_BYTES * len(self.keys):
            self.keys = set(self.keys)
        self.keys_bytes -= freed_bytes
        return freed_bytes

    @property
    def initial_s(self) -> int:
        """The time that a new leader gives this lease."""
        return self.remaining_ttl_s or self.ttl_s


class Lessor:
    """Which leases exist and which keys are attached to each. A key has at most one lease.

    Shorter TTLs than ``min_ttl_s`` are raised to it.

    Attributes:
        owned: the number of leases of each user who has any.
        memory_bytes: the memory of the leases, their deadlines and their sets of keys.
    """

    def __init__(self, min_ttl_s: int = 1, leases: Iterable[StoredLease] = ()) -> None:
        self.granted = 0  # The number of leases granted since the member started.
        self.revoked = 0
        self._on_granted: Callable[[StoredLease], None] = lambda lease: None
        self._on_revoked: Callable[[StoredLease], None] = self._on_granted
        self.min_ttl_s = min_ttl_s
        self._leases = {lease.id: lease for lease in leases}
        self.owned: dict[str, int] = {}
        self.memory_bytes = 0
        for lease in self._leases.values():
            self._count(lease, 1)

    def subscribe(self, on_granted: Callable[[StoredLease], None], on_revoked: Callable[[StoredLease], None]) -> None:
        """Call these functions for each lease that is granted or revoked from now on. There is only one subscriber."""
        self._on_granted, self._on_revoked = on_granted, on_revoked

    def __len__(self) -> int:
        return len(self._leases)

    def __iter__(self) -> Iterator[StoredLease]:
        return iter(self._leases.values())

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._leases

    def get(self, lease_id: int) -> StoredLease:
        """The lease with this id."""
        lease = self._leases.get(lease_id)
        if lease is None:
            raise LeaseNotFoundError
        return lease

    def keys(self, lease_id: int) -> frozenset[bytes]:
        """The keys attached to an existing lease."""
        return frozenset(self._leases[lease_id].keys)

    def check(self, lease_id: int) -> None:
        """Raise LeaseNotFoundError if the lease does not exist. 0 means no lease and always passes."""
        if lease_id and lease_id not in self._leases:
            raise LeaseNotFoundError

    def grant(self, lease_id: int, ttl_s: int, owner: str = "") -> StoredLease:
        """Create a lease. The id 0 is refused, because it means no lease."""
        if not lease_id:
            raise LeaseNotFoundError
        if ttl_s > MAX_TTL_S:
            raise LeaseTTLTooLargeError
        if lease_id in self._leases:
            raise LeaseExistsError
        lease = self._leases[lease_id] = StoredLease(lease_id, max(ttl_s, self.min_ttl_s), owner=owner)
        self.granted += 1
        self._count(lease, 1)
        self._on_granted(lease)
        return lease

    def revoke(self, lease_id: int) -> StoredLease:
        """Remove a lease. The caller deletes its keys."""
        lease = self.get(lease_id)
        del self._leases[lease_id]
        self.revoked += 1
        self._count(lease, -1)
        self._on_revoked(lease)
        return lease

    def reattach(self, leased: Iterable[tuple[bytes, int]]) -> None:
        """Attach keys to their leases, given pairs of key and lease ID. Used when a member loads its state."""
        for key, lease_id in leased if self._leases else ():
            if lease_id in self._leases:
                self.attach(lease_id, key)

    def restore(self, other: Lessor) -> None:
        """Take over the leases of ``other`` with their keys; do not use ``other`` afterwards.

        The subscriber is notified of each removed and each new lease, as if log entries had changed them. The counters
        are kept. Only followers install snapshots, so there are no deadlines to preserve.
        """
        before, self._leases = self._leases, other._leases
        self.owned, self.memory_bytes = other.owned, other.memory_bytes
        # A lease with the same id but another TTL was revoked and granted again in between.
        for lease in before.values():
            if not _same(lease, self._leases.get(lease.id)):
                self._on_revoked(lease)
        for lease in self._leases.values():
            if not _same(lease, before.get(lease.id)):
                self._on_granted(lease)

    def checkpoint(self, lease_id: int, remaining_ttl_s: int) -> StoredLease | None:
        """Record a lease's remaining TTL (0: the full TTL); returns None if the lease no longer exists."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.remaining_ttl_s = remaining_ttl_s
        return lease

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach ``key`` to an existing lease."""
        self.memory_bytes += self._leases[lease_id].attach(key)

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach ``key`` from its lease; does nothing if the lease no longer exists."""
        if (lease := self._leases.get(lease_id)) is not None:
            self.memory_bytes -= lease.detach(key)

    def _count(self, lease: StoredLease, change: int) -> None:
        self.memory_bytes += change * (_LEASE_BYTES + lease.keys_bytes)
        if owner := lease.owner:
            self.owned[owner] = self.owned.get(owner, 0) + change
            if not self.owned[owner]:
                del self.owned[owner]


def _same(lease: StoredLease, other: StoredLease | None) -> bool:
    return other is not None and lease.ttl_s == other.ttl_s


def min_ttl_s(election_ticks: int, heartbeat_ms: int) -> int:
    """The minimum TTL, so that no lease expires during an election. etcd ``server.go``, NewServer."""
    ticks_ms = 3 * election_ticks // 2 * heartbeat_ms
    return -(-ticks_ms // 1000)


def record_key(lease_id: int) -> bytes:
    """The key of a lease's record: 8 bytes, big-endian, two's complement."""
    return lease_id.to_bytes(8, "big", signed=True)


def encode_record(lease: StoredLease) -> bytes:
    """A lease's record: ``leasepb.Lease``, without its keys."""
    record = LeaseRecord(ID=lease.id, TTL=lease.ttl_s, RemainingTTL=lease.remaining_ttl_s, owner=lease.owner)
    return record.SerializeToString()


def load_leases(records: Mapping[bytes, bytes]) -> Iterator[StoredLease]:
    """Decode all records. The leases have no keys yet."""
    for encoded in records.values():
        record = LeaseRecord.FromString(encoded)
        yield StoredLease(record.ID, record.TTL, record.RemainingTTL, record.owner)
