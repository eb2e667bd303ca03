"""Leases: which ones exist, and which keys they have."""

from sys import getsizeof

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import LeaseExistsError, LeaseNotFoundError, LeaseTTLTooLargeError
from twistedkv.state.lease import (
    MAX_TTL_S,
    Lessor,
    StoredLease,
    encode_record,
    load_leases,
    min_ttl_s,
    record_key,
)


class LessorTests(SynchronousTestCase):
    """Which leases exist."""

    def setUp(self) -> None:
        self.lessor = Lessor(min_ttl_s=2)
        self.told: list[tuple[str, int]] = []

    def subscribe(self) -> None:
        self.lessor.subscribe(
            lambda lease: self.told.append(("granted", lease.id)), lambda lease: self.told.append(("revoked", lease.id))
        )

    def test_the_memory_is_the_same_after_a_snapshot_and_is_freed_by_revocations(self):
        for lease_id in (1, 2):
            self.lessor.grant(lease_id, 5)
        without_keys = self.lessor.memory_bytes
        for lease_id, key in ((1, bytes(1000)), (1, b"a"), (1, b"a"), (2, b"b")):
            self.lessor.attach(lease_id, key)
        for lease_id in (1, 2, 2):
            self.lessor.detach(lease_id, b"b")
        self.assertGreater(self.lessor.memory_bytes, without_keys + 1000)
        loaded, restored = Lessor(leases=[StoredLease(1, 5), StoredLease(2, 5)]), Lessor()
        loaded.reattach([(bytes(1000), 1), (b"a", 1)])
        restored.restore(loaded)
        self.assertEqual(restored.memory_bytes, self.lessor.memory_bytes)
        for lease_id in (1, 2):
            restored.revoke(lease_id)
        self.assertEqual(restored.memory_bytes, 0)

    def test_a_lease_frees_the_memory_of_detached_keys(self):
        lease = self.lessor.grant(1, 5)
        for number in range(10_000):
            self.lessor.attach(1, b"%d" % number)
        for number in range(1, 10_000):
            self.lessor.detach(1, b"%d" % number)
        self.assertEqual(lease.keys, {b"0"})
        self.assertLess(getsizeof(lease.keys), 1000)

    def test_a_lease_is_granted_as_asked(self) -> None:
        """A client may choose any id except 0, even a negative one."""
        for lease_id in (7, -5, 2**63 - 1, -(2**63)):
            self.assertEqual(self.lessor.grant(lease_id, 60).ttl_s, 60)
        self.assertEqual(len(self.lessor), 4)
        self.assertRaises(LeaseNotFoundError, self.lessor.grant, 0, 60)

    def test_short_times_are_raised_and_too_long_ones_refused(self) -> None:
        """Small, zero and negative TTLs are raised to the minimum; a TTL over 9e9 s is refused."""
        for lease_id, ttl_s in enumerate((2, 1, 0, -1, -(2**63)), start=1):
            self.assertEqual(self.lessor.grant(lease_id, ttl_s).ttl_s, 2)
        self.assertEqual(self.lessor.grant(10, MAX_TTL_S).ttl_s, MAX_TTL_S)
        self.assertRaises(LeaseTTLTooLargeError, self.lessor.grant, 11, MAX_TTL_S + 1)
        self.assertNotIn(11, self.lessor)

    def test_an_id_is_granted_once(self) -> None:
        """The id of an existing lease is refused, and that lease keeps its TTL and keys."""
        self.lessor.grant(7, 60)
        self.lessor.attach(7, b"k")
        self.assertRaises(LeaseExistsError, self.lessor.grant, 7, 5)
        self.assertEqual((self.lessor.get(7).ttl_s, self.lessor.keys(7)), (60, {b"k"}))

    def test_a_lease_is_revoked_once(self) -> None:
        """A revoked lease is removed with its keys, and its id can be used again."""
        self.lessor.grant(7, 60)
        self.lessor.attach(7, b"k")
        self.assertEqual(self.lessor.revoke(7).keys, {b"k"})
        self.assertRaises(LeaseNotFoundError, self.lessor.revoke, 7)
        self.assertRaises(LeaseNotFoundError, self.lessor.get, 7)
        self.assertRaises(LeaseNotFoundError, self.lessor.check, 7)
        self.lessor.detach(7, b"k")
        self.lessor.grant(7, 60)
        self.assertEqual(self.lessor.keys(7), frozenset())

    def test_no_lease_needs_no_check(self) -> None:
        """Lease 0 means no lease."""
        self.lessor.check(0)

    def test_attach_and_detach(self) -> None:
        """A key is attached to its lease until it is detached."""
        self.lessor.grant(7, 60)
        self.lessor.detach(7, b"before the first key")
        self.lessor.attach(7, b"a")
        self.lessor.attach(7, b"b")
        self.lessor.detach(7, b"a")
        self.lessor.detach(7, b"never there")
        self.assertEqual(self.lessor.keys(7), {b"b"})

    def test_the_subscriber_is_told_of_changes_only(self) -> None:
        """The subscriber is told of grants and revocations, but not of refused ones."""
        self.subscribe()
        self.lessor.grant(7, 60)
        self.assertRaises(LeaseExistsError, self.lessor.grant, 7, 60)
        self.lessor.revoke(7)
        self.assertRaises(LeaseNotFoundError, self.lessor.revoke, 7)
        self.assertEqual(self.told, [("granted", 7), ("revoked", 7)])
        self.assertEqual((self.lessor.granted, self.lessor.revoked), (1, 1))

    def test_checkpoint_sets_the_initial_time(self) -> None:
        """A checkpoint sets the time a new leader gives a lease; 0 resets it; unknown leases are ignored."""
        lease = self.lessor.grant(7, 600)
        self.assertIs(self.lessor.checkpoint(7, 350), lease)
        self.assertEqual((lease.initial_s, lease.ttl_s), (350, 600))
        self.lessor.checkpoint(7, 0)
        self.assertEqual(lease.initial_s, 600)
        self.assertIsNone(self.lessor.checkpoint(8, 350))

    def test_restore(self) -> None:
        """Restoring replaces leases and keys, and notifies the subscriber of differences; counters are kept."""
        for lease_id in (1, 2, 3):
            self.lessor.grant(lease_id, 60)
        self.lessor.revoke(3)
        self.lessor.attach(1, b"old")
        self.subscribe()
        other = Lessor(9, [StoredLease(1, 60, 20), StoredLease(2, 90), StoredLease(4, 60)])
        other.attach(1, b"new")
        self.lessor.restore(other)
        self.assertEqual(self.told, [("revoked", 2), ("granted", 2), ("granted", 4)])
        self.assertEqual(sorted(lease.id for lease in self.lessor), [1, 2, 4])
        self.assertEqual((self.lessor.keys(1), self.lessor.get(1).initial_s), ({b"new"}, 20))
        self.assertEqual((self.lessor.granted, self.lessor.revoked), (3, 1))
        self.assertEqual(self.lessor.grant(5, 0).ttl_s, 2)

    def test_minimum_ttl(self) -> None:
        """The minimum TTL is one and a half election timeouts in whole ticks, rounded up to seconds."""
        self.assertEqual(min_ttl_s(10, 100), 2)
        self.assertEqual(min_ttl_s(9, 100), 2)  # 13 ticks
        self.assertEqual(min_ttl_s(100, 10), 2)
        self.assertEqual(min_ttl_s(5, 20), 1)
        self.assertEqual(min_ttl_s(20, 100), 3)


class RecordTests(SynchronousTestCase):
    """Lease records in the database."""

    def test_record_round_trip(self) -> None:
        """Id, TTL and checkpoint are stored under the 8-byte id, in etcd's format."""
        leases = [StoredLease(7, 60), StoredLease(-5, 600, 350), StoredLease(2**63 - 1, MAX_TTL_S)]
        records = {record_key(lease.id): encode_record(lease) for lease in leases}
        self.assertEqual({len(key) for key in records}, {8})
        self.assertEqual(record_key(7), b"\0\0\0\0\0\0\0\x07")
        loaded = [(lease.id, lease.ttl_s, lease.remaining_ttl_s) for lease in load_leases(records)]
        self.assertEqual(loaded, [(7, 60, 0), (-5, 600, 350), (2**63 - 1, MAX_TTL_S, 0)])

    def test_keys_are_reattached(self) -> None:
        """After a restart every key is attached to the lease in its pair, if that exists."""
        lessor = Lessor(1, [StoredLease(7, 60), StoredLease(-5, 60)])
        lessor.reattach([(b"a", 7), (b"b", 7), (b"c", -5), (b"e", 99)])
        self.assertEqual((lessor.keys(7), lessor.keys(-5)), ({b"a", b"b"}, {b"c"}))
