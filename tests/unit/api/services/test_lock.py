"""The Lock service with a member in memory."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.errors import Code, KVError, TooManyRequestsError
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest
from twistedkv.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from twistedkv.server.watch import hub


class LockTests(SynchronousTestCase):
    """One holder at a time, in order."""

    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        for lease_id in (0x14, 0x15, 0x16):
            self.member.call("LeaseGrant", LeaseGrantRequest(ID=lease_id, TTL=60))

    def lock(self, lease: int = 0, name: bytes = b"m") -> RecordedCall:
        return self.member.call("Lock", LockRequest(name=name, lease=lease))

    def unlock(self, key: bytes) -> UnlockResponse:
        call = self.member.call("Unlock", UnlockRequest(key=key))
        self.assertIsNone(call.error)
        return UnlockResponse.FromString(call.sent[0])

    def held(self, call: RecordedCall) -> tuple[bytes, int]:
        """Key and revision of an acquired lock."""
        self.assertIsNone(call.error)
        (message,) = call.sent
        response = LockResponse.FromString(message)
        return response.key, response.header.revision

    def refusal(self, call: RecordedCall) -> str:
        assert isinstance(call.error, KVError)
        self.assertEqual(call.error.code, Code.UNKNOWN)
        return call.error.text

    @property
    def keys(self) -> list[bytes]:
        return sorted(self.member.store.index)

    def test_waiting_calls_count_as_watches(self) -> None:
        holder, waiter = self.lock(0x14), self.lock(0x15)
        self.patch(hub, "MAX_WATCH_BYTES", self.member.hub.watch_bytes)
        self.assertIsInstance(self.lock(0x16).error, TooManyRequestsError)
        self.assertEqual(self.keys, [b"m/14", b"m/15"])
        self.unlock(self.held(holder)[0])
        self.assertEqual((self.held(waiter)[0], self.member.hub.watch_bytes), (b"m/15", 0))

    def test_a_free_lock_is_got_at_once(self) -> None:
        """The key has the name and the lease in hex; locking again with the same lease has no effect."""
        self.assertEqual(self.held(self.lock(0x14)), (b"m/14", 2))
        self.assertEqual(self.held(self.lock(0x14)), (b"m/14", 2))
        self.assertEqual(self.member.lessor.keys(0x14), {b"m/14"})

    def test_a_negative_lease_is_written_with_its_sign(self) -> None:
        """A negative lease is formatted as in Go."""
        self.member.call("LeaseGrant", LeaseGrantRequest(ID=-5, TTL=60))
        self.assertEqual(self.held(self.lock(-5))[0], b"m/-5")

    def test_without_a_lease_one_is_made(self) -> None:
        """Without a lease, a new one expires after a minute unless the client renews it."""
        key, _ = self.held(self.lock())
        lease = self.member.lessor.get(int(key.removeprefix(b"m/"), 16))
        self.assertEqual(lease.ttl_s, 60)

    def test_waiters_come_one_after_the_other(self) -> None:
        """Each unlock gives the lock to the next client, with a larger revision."""
        first, second, third = self.lock(0x16), self.lock(0x14), self.lock(0x15)
        self.assertEqual([call.done for call in (first, second, third)], [True, False, False])
        self.unlock(b"m/16")
        self.assertEqual([call.done for call in (second, third)], [True, False])
        self.unlock(b"m/14")
        revisions = [self.held(call)[1] for call in (first, second, third)]
        self.assertEqual(revisions, sorted(set(revisions)))
        self.assertEqual(self.keys, [b"m/15"])

    def test_names_do_not_meet(self) -> None:
        """Locks are independent, even if one name is a prefix of the other."""
        self.held(self.lock(0x14, b"a"))
        self.held(self.lock(0x15, b"ab"))
        self.held(self.lock(0x16, b""))
        self.assertEqual(self.keys, [b"/16", b"a/14", b"ab/15"])

    def test_a_waiter_in_the_middle_that_goes_away(self) -> None:
        """A client that stops waiting leaves the queue, and the others keep their order."""
        self.lock(0x14)
        second, third = self.lock(0x15), self.lock(0x16)
        second.leave()
        self.member.turn()
        self.assertEqual(self.keys, [b"m/14", b"m/16"])
        self.assertFalse(third.done)
        self.unlock(b"m/14")
        self.held(third)
        self.assertEqual(second.sent, [])

    def test_the_end_of_a_lease_unlocks(self) -> None:
        """When the holder's lease expires, the lock is released."""
        self.lock(0x14)
        waiter = self.lock(0x15)
        self.member.call("LeaseRevoke", LeaseRevokeRequest(ID=0x14))
        self.held(waiter)

    def test_a_waiter_whose_lease_ended_does_not_get_it(self) -> None:
        """A waiting client whose lease has expired gets an error."""
        self.lock(0x14)
        waiter = self.lock(0x15)
        self.member.call("LeaseRevoke", LeaseRevokeRequest(ID=0x15))
        self.assertFalse(waiter.done)
        self.unlock(b"m/14")
        self.assertEqual(self.refusal(waiter), "mutex: session is expired")

    def test_a_missing_lease_is_refused(self) -> None:
        """A missing lease gives etcd's text, but code UNKNOWN, like all internal errors."""
        self.assertEqual(self.refusal(self.lock(99)), "etcdserver: requested lease not found")

    def test_a_full_database_refuses(self) -> None:
        """The quota also applies to locks."""
        self.member.member.requests.quota.limit_bytes = 1
        self.assertEqual(self.refusal(self.lock()), "etcdserver: mvcc: database space exceeded")

    def test_unlocking(self) -> None:
        """Unlocking a missing key succeeds; an empty key is refused."""
        self.assertEqual(self.unlock(b"m/14").header.revision, 1)
        call = self.member.call("Unlock", UnlockRequest())
        self.assertEqual(self.refusal(call), "etcdserver: key is not provided")

    def test_many_changes_at_once(self) -> None:
        """If holder and waiting clients leave at once, the next remaining one gets the lock."""
        self.lock(0x14)
        second, third = self.lock(0x15), self.lock(0x16)
        self.member.begin("DeleteRange", DeleteRangeRequest(key=b"m/15"))
        self.member.begin("DeleteRange", DeleteRangeRequest(key=b"m/14"))
        self.member.call("Put", PutRequest(key=b"m/14"))  # somebody new, behind them
        self.held(third)
        self.assertEqual(self.refusal(second), "mutex: session is expired")

    def test_nothing_is_left_behind(self) -> None:
        """After all clients have left, nothing is observed any more."""
        self.lock(0x14)
        waiter = self.lock(0x15)
        self.unlock(b"m/14")
        self.held(waiter)
        self.unlock(b"m/15")
        self.assertIsNone(self.member.store.subscriber)
