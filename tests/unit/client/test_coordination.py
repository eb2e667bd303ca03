"""Locks and elections among clients, also together with the server's own lock service."""

from typing import NamedTuple

from twisted.internet.defer import CancelledError

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client.concurrency.election import Election, NobodyElectedError, NotElectedError
from twistedkv.client.concurrency.lease import Lease
from twistedkv.client.concurrency.lock import Lock, LockLostError
from twistedkv.errors import LeaseNotFoundError
from twistedkv.pb.methods import COMPACT, LEASE_GRANT, LEASE_LEASES, LEASE_REVOKE, PUT, RANGE, TXN
from twistedkv.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    LeaseGrantRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from twistedkv.pb.v3lock_pb2 import LockRequest


class LeaseGiven(NamedTuple):
    """A lease that the client has not granted itself."""

    id: int


class CoordinationCase(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.shared = self.channel()
        for lease_id in (1, 2, 3):
            self.run_now(self.shared.unary(LEASE_GRANT, LeaseGrantRequest(ID=lease_id, TTL=3600)))

    def revoke(self, lease_id: int) -> None:
        self.run_now(self.shared.unary(LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id)))

    def keys(self) -> list[bytes]:
        everything = self.run_now(self.shared.unary(RANGE, RangeRequest(key=b"\0", range_end=b"\0")))
        return [pair.key for pair in everything.kvs]


class LockTests(CoordinationCase):
    def locks(self, *lease_ids: int) -> list[Lock]:
        return [Lock(self.shared, b"job", LeaseGiven(lease_id)) for lease_id in lease_ids]

    def test_one_after_the_other(self) -> None:
        """Waiting clients get the lock in the order of their requests, with increasing revisions."""
        first, second, third = self.locks(1, 2, 3)
        self.run_now(first.acquire())
        waiting = [self.begin(second.acquire()), self.begin(third.acquire())]
        self.assertNoResult(waiting[0])
        self.run_now(first.release())
        self.successResultOf(waiting[0])
        self.assertNoResult(waiting[1])
        self.run_now(second.release())
        self.successResultOf(waiting[1])
        self.assertLess(second.revision, third.revision)
        self.run_now(third.release())
        self.assertEqual(self.keys(), [])

    def test_learner(self) -> None:
        """If the first server is a learner, the lock is acquired on another one."""
        self.cluster.learners.add(1)
        lock = Lock(self.channel(1, 2), b"job", LeaseGiven(1))
        self.run_now(lock.acquire())
        self.assertEqual(self.keys(), [lock.key])

    def test_the_revision_fences(self) -> None:
        """After the lock was lost, a write that compares its revision is refused."""
        (lock,) = self.locks(1)
        self.run_now(lock.acquire())
        held = Compare(key=lock.key, target=Compare.CREATE, create_revision=lock.revision)
        self.assertTrue(self.run_now(self.shared.unary(TXN, TxnRequest(compare=[held]))).succeeded)
        self.revoke(1)
        self.assertFalse(self.run_now(self.shared.unary(TXN, TxnRequest(compare=[held]))).succeeded)

    def test_cancelled_acquire_leaves_the_queue(self) -> None:
        """A client that stops waiting does not block the next ones."""
        first, second, third = self.locks(1, 2, 3)
        self.run_now(first.acquire())
        impatient, patient = self.begin(second.acquire()), self.begin(third.acquire())
        impatient.cancel()
        self.cluster.pump()
        self.failureResultOf(impatient, CancelledError)
        self.assertEqual(self.keys(), [first.key, third.key])
        self.run_now(first.release())
        self.successResultOf(patient)

    def test_lease_that_ends_while_waiting(self) -> None:
        """If a client's lease ends while it waits, it does not get the lock."""
        first, second = self.locks(1, 2)
        self.run_now(first.acquire())
        waiting = self.begin(second.acquire())
        self.revoke(2)
        self.run_now(first.release())
        self.failureResultOf(waiting, LockLostError)

    def test_without_a_lease(self) -> None:
        """A lease that does not exist is refused with the server's error."""
        (lock,) = self.locks(99)
        self.failureResultOf(self.begin(lock.acquire()), LeaseNotFoundError)

    def test_excludes_the_lock_service(self) -> None:
        """Clients of etcd's Lock service wait in the same queue."""
        (lock,) = self.locks(1)
        self.run_now(lock.acquire())
        call = self.member.call("Lock", LockRequest(name=b"job", lease=2))
        self.assertFalse(call.done)
        self.run_now(lock.release())
        self.assertTrue(call.done)


class ElectionTests(CoordinationCase):
    def candidate(self, lease_id: int) -> Election:
        return Election(self.shared, b"boss", LeaseGiven(lease_id))

    def observe(self) -> list[bytes]:
        seen: list[bytes] = []

        async def read() -> None:
            async for leader in Election(self.shared, b"boss").observe():
                seen.append(leader.value)

        self.background(read())
        return seen

    def test_one_leads_at_a_time(self) -> None:
        """The next candidate leads when the leader resigns or its lease ends."""
        first, second, third = map(self.candidate, (1, 2, 3))
        self.run_now(first.campaign(b"a"))
        waiting = [self.begin(second.campaign(b"b")), self.begin(third.campaign(b"c"))]
        self.assertNoResult(waiting[0])
        self.run_now(first.resign())
        self.successResultOf(waiting[0])
        self.revoke(2)
        self.successResultOf(waiting[1])
        self.assertEqual(self.run_now(first.leader()).value, b"c")
        self.assertLess(second.revision, third.revision)

    def test_observers_see_each_leader_and_each_value(self) -> None:
        """An observer gets the first leader, each value that it proclaims, and the next leader."""
        seen = self.observe()
        first, second = self.candidate(1), self.candidate(2)
        self.run_now(first.campaign(b"a"))
        self.begin(second.campaign(b"b"))
        self.run_now(first.proclaim(b"a2"))
        self.run_now(first.resign())
        self.assertEqual(seen, [b"a", b"a2", b"b"])

    def test_nobody_leads(self) -> None:
        """Without a leader, leader() and proclaim() fail."""
        election = self.candidate(1)
        self.failureResultOf(self.begin(election.leader()), NobodyElectedError)
        self.failureResultOf(self.begin(election.proclaim(b"x")), NotElectedError)
        self.run_now(election.resign())

    def test_candidates_without_a_lease(self) -> None:
        """Each has a lease of its own, from its campaign until it resigns or gives up."""
        first, second, third = (Election(self.shared, b"boss") for _ in range(3))
        self.run_now(first.campaign("a"))
        self.run_now(first.campaign("a2"))
        waiting, cancelled = self.begin(second.campaign("b")), self.begin(third.campaign("c"))
        self.assertNoResult(waiting)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.run_now(first.resign())
        self.successResultOf(waiting)
        self.run_now(second.resign())
        leases = self.run_now(self.shared.unary(LEASE_LEASES, LeaseLeasesRequest())).leases
        self.assertEqual((self.keys(), sorted(lease.ID for lease in leases)), ([], [1, 2, 3]))

    def test_campaign_after_the_own_lease_has_ended(self) -> None:
        election = Election(self.shared, b"boss")
        self.run_now(election.campaign("a"))
        self.revoke(self.run_now(election.leader()).lease)
        self.run_now(election.campaign("b"))
        self.assertEqual(self.run_now(election.leader()).value, b"b")
        self.run_now(election.resign())

    def test_candidates_on_one_lease(self) -> None:
        lease = self.run_now(Lease(self.shared, 30).__aenter__())
        first, second = (Election(self.shared, b"boss", lease) for _ in range(2))
        self.run_now(first.campaign("a"))
        waiting = self.begin(second.campaign("b"))
        self.assertNoResult(waiting)
        self.run_now(first.resign())
        self.successResultOf(waiting)
        self.run_now(second.resign())
        self.run_now(second.campaign("b"))
        self.run_now(first.resign())
        self.assertEqual(self.keys(), [b"boss/%x" % lease.id])
        self.run_now(lease.revoke())

    def test_two_campaigns_of_one_candidate(self) -> None:
        election = Election(self.shared, b"boss")
        for campaign in election.campaign("a"), election.campaign("b"):
            self.run_now(campaign)
        self.run_now(election.resign())
        self.assertEqual(self.keys(), [])

    def test_proclaim_while_waiting(self) -> None:
        """A waiting candidate cannot proclaim, even if it has led before."""
        first, second = self.candidate(1), self.candidate(2)
        self.run_now(first.campaign("a"))
        self.run_now(first.resign())
        self.run_now(second.campaign("b"))
        self.background(first.campaign("a"))
        self.failureResultOf(self.begin(first.proclaim("x")), NotElectedError)
        self.run_now(second.resign())
        self.assertEqual(self.run_now(first.leader()).value, b"a")

    def test_lost_leadership(self) -> None:
        """A leader whose lease has ended cannot proclaim any more."""
        election = self.candidate(1)
        self.run_now(election.campaign(b"a"))
        self.revoke(1)
        self.failureResultOf(self.begin(election.proclaim(b"x")), NotElectedError)

    def test_candidate_whose_lease_ends(self) -> None:
        """If a candidate's lease ends while it waits, it does not become leader, and leaves no key behind."""
        first, second = self.candidate(1), self.candidate(2)
        self.run_now(first.campaign("a"))
        waiting = self.begin(second.campaign("b"))
        self.revoke(2)
        self.run_now(first.resign())
        self.failureResultOf(waiting, NotElectedError)
        self.assertEqual(self.keys(), [])

    def test_observers_look_again_after_compaction(self) -> None:
        """After a long outage, an observer gets the current leader, even if the changes were compacted."""
        seen, known = self.observe(), self.candidate(1)
        writer = self.channel(2)
        election = Election(writer, b"boss", LeaseGiven(1))
        for value in ("a", "b"):
            self.cluster.down.add(1)
            self.cluster.disconnect(1)
            self.run_now(election.campaign(value))
            revision = self.run_now(writer.unary(PUT, PutRequest(key=b"other"))).header.revision
            self.run_now(writer.unary(COMPACT, CompactionRequest(revision=revision)))
            self.cluster.down.clear()
            self.cluster.advance(5.0)
        self.assertEqual(seen, [b"a", b"b"])
        self.assertEqual(self.run_now(known.leader()).value, b"b")

    def test_campaign_again_changes_the_value(self) -> None:
        """A leader that campaigns again remains leader, with its new value."""
        election = self.candidate(1)
        self.run_now(election.campaign(b"a"))
        self.run_now(election.campaign(b"b"))
        self.assertEqual(self.run_now(election.leader()).value, b"b")
