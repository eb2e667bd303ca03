"""Blocks whose background work cannot succeed raise the error at their start."""

from twisted.internet.defer import CancelledError

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.client import Client, Instance
from twistedkv.errors import (
    AuthFailedError,
    KVError,
    LeaseTTLTooLargeError,
    NoLeaderError,
    NoSpaceError,
    PermissionDeniedError,
    QuotaExceededError,
)
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.methods import LEASE_GRANT, TXN
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.protocols.rpc import ServerMethod

WEB = Instance("web", "10.0.0.1:80")
PREFIXES = (b"boss/", b"workers/", b"services/", b"service-status/")


async def passing():
    return True


async def failing():
    return False


class FirstAttemptTests(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        allowed = [Permission(permType=Permission.READWRITE, key=key, range_end=key[:-1] + b"0") for key in PREFIXES]
        self.member.add_user("shop", *allowed)
        self.member.add_user("guest", Permission(permType=Permission.READ, key=b"other"))
        self.cluster.require_login()

    def client(self, user="shop", password="pw"):
        return Client.over(self.channel(user=user, password=password))

    def writers(self, kv, ttl_s=10):
        """Each kind of block that waits for its key in the cluster."""
        return [
            kv.leading("boss", ttl_s=ttl_s),
            kv.register("workers/7", ttl_s=ttl_s),
            kv.register(WEB, ttl_s=ttl_s),
        ]

    def all_blocks(self, kv):
        return [*self.writers(kv), kv.register(WEB, check=failing), kv.mirror("boss/"), kv.catalog("web")]

    def refuse(self, method, error, times=float("inf")):
        """Let the first calls of a method fail."""
        serve, calls = self.cluster.methods[method.path].handler, []

        def handle(call):
            calls.append(call)
            if len(calls) <= times:
                raise error
            serve(call)

        self.cluster.replace(ServerMethod(method, handle))

    def assert_refused(self, blocks, error):
        """Each block raises the error, and leaves no lease, no key and no work that would create one later."""
        revision = self.member.applier.store.revision
        for block in blocks:
            entering = self.begin(block.__aenter__())
            self.cluster.advance(0.5)
            self.failureResultOf(entering, error)
            self.assertEqual(len(self.member.applier.lessor), 0, block)
        applied = self.member.applier.applied_index
        self.cluster.advance(5)
        self.assertEqual((self.member.applier.store.revision, self.member.applier.applied_index), (revision, applied))

    def test_no_permission(self):
        kv = self.client("guest")
        self.assert_refused(self.all_blocks(kv), PermissionDeniedError)

    def test_wrong_password(self):
        kv = self.client(password="wrong")
        self.assert_refused(self.all_blocks(kv), AuthFailedError)

    def test_full_quota(self):
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(prefix=b"", keys=0)), "root")
        self.assert_refused(self.writers(self.client()), QuotaExceededError)

    def test_full_quota_after_an_outage(self):
        """Attempts that fail because the cluster has no leader do not count as the first one."""
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(prefix=b"", keys=0)), "root")
        self.refuse(LEASE_GRANT, NoLeaderError, times=1)
        self.assert_refused([self.client().leading("boss")], QuotaExceededError)

    def test_full_database(self):
        self.refuse(LEASE_GRANT, NoSpaceError)
        self.assert_refused([self.client().leading("boss")], NoSpaceError)

    def test_registration_waits_for_room_in_the_database(self):
        """Otherwise a full database would stop each service that restarts."""
        self.refuse(LEASE_GRANT, NoSpaceError, times=2)
        registration = self.client().register("workers/7")
        entering = self.begin(registration.__aenter__())
        self.cluster.advance(20)
        self.assertTrue(self.successResultOf(entering).is_registered)
        self.run_now(registration.__aexit__())

    def test_registration_with_checks_waits_for_its_quota(self):
        """After a crash, the lease of the former process can fill the quota until it expires."""
        self.refuse(LEASE_GRANT, QuotaExceededError("the quota is full"), times=2)
        registration = self.run_now(self.client().register(WEB, check=passing).__aenter__())
        self.cluster.advance(20)
        self.assertTrue(registration.is_registered)
        self.run_now(registration.__aexit__())

    def test_invalid_arguments(self):
        kv = self.client()
        self.assert_refused(self.writers(kv, ttl_s=10**10), LeaseTTLTooLargeError)
        self.assert_refused([kv.leading("boss", bytes(3 << 20)), kv.register("workers/7", bytes(3 << 20))], KVError)

    def test_candidate_waits_for_the_cluster(self):
        """The block begins only when the key exists, however long the cluster has no leader."""
        self.refuse(TXN, NoLeaderError, times=4)
        leading = self.client().leading("boss")
        entering = self.begin(leading.__aenter__())
        self.assertNoResult(entering)
        self.cluster.advance(20)
        self.assertTrue(self.successResultOf(entering).is_leader)
        self.run_now(leading.__aexit__())

    def test_registration_with_checks_does_not_wait_for_the_cluster(self):
        self.refuse(LEASE_GRANT, NoLeaderError)
        registration = self.client().register("workers/7", check=passing)
        entering = self.begin(registration.__aenter__())
        self.cluster.advance(6)
        self.assertFalse(self.successResultOf(entering).is_registered)
        leaving = self.begin(registration.__aexit__())
        self.cluster.advance(6)
        self.successResultOf(leaving)

    def test_cancelled_start(self):
        self.refuse(TXN, NoLeaderError, times=1)
        entering = self.begin(self.client().leading("boss").__aenter__())
        entering.cancel()
        self.cluster.advance(2)
        self.failureResultOf(entering, CancelledError)
        self.assertEqual(len(self.member.applier.lessor), 0)

    def test_follower_that_leaves_at_once(self):
        """A block begins while another program leads. If it ends immediately, it stops watching the leader."""
        kv = self.client()
        first = self.run_now(kv.leading("boss").__aenter__())  # It watches its own key.

        async def follow():
            async with kv.leading("boss") as second:
                return second.is_leader

        self.assertFalse(self.run_now(follow()))
        self.cluster.advance(1)
        self.assertEqual((len(self.run_now(kv.get_prefix("boss/"))), self.member.hub.watchers), (1, 1))
        self.run_now(first.__aexit__())
