"""Quotas and the owners of leases, as entries of the log change them."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.steps import finished
from tests.unit.state.appliers import new_applier
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.state.cluster.levels import QUOTAS, level_entry
from twistedkv.state.cluster.quotas import QuotaStore, quota_entry


class QuotaTests(SynchronousTestCase):
    def setUp(self):
        self.applier = new_applier()
        self.applier.apply(InternalRaftRequest(auth_user_add={"name": "shop"}))

    def set(self, *lifted, **fields):
        self.applier.apply(quota_entry(SetQuotaRequest(quota=Quota(**fields), lifted=lifted)))

    def assert_quotas(self, *expected):
        """They are the same in memory and after a restart."""
        stored = {key: value for (_, key), value in self.applier.store.batch.records.items() if value is not None}
        self.assertEqual((self.applier.quotas.all(), QuotaStore(stored).all()), (list(expected), list(expected)))

    def grant(self, lease_id):
        self.applier.apply(InternalRaftRequest(header={"username": "shop"}, lease_grant={"ID": lease_id, "TTL": 60}))

    def test_nothing_changes_below_the_level(self):
        """A member of an earlier release would store neither a quota nor an owner."""
        self.set(prefix=b"a/", keys=1)
        self.grant(1)
        self.assert_quotas()
        self.assertEqual(self.applier.lessor.owned, {})

    def test_limits_are_merged_and_lifted(self):
        self.applier.apply(level_entry(QUOTAS))
        counts = []
        self.applier.quotas.on_changed.append(lambda: counts.append(len(self.applier.quotas)))
        self.set(prefix=b"a/", keys=0, warn=True)
        self.set(prefix=b"a/", size_bytes=5)
        self.assert_quotas(Quota(prefix=b"a/", keys=0, size_bytes=5, warn=True))
        self.set("keys", prefix=b"a/", warn=False)
        self.assert_quotas(Quota(prefix=b"a/", size_bytes=5, warn=False))
        for _ in range(2):
            self.set("size_bytes", prefix=b"a/")
            self.assert_quotas()
        self.assertEqual(counts, [1, 1, 1, 0, 0])

    def test_a_quota_ends_with_its_user(self):
        """A later user of that name inherits nothing, also if the quota was proposed just before the deletion."""
        self.applier.apply(level_entry(QUOTAS))
        self.set(every_user=True, reads=1)
        self.set(user="shop", reads=2)
        self.assert_quotas(Quota(every_user=True, reads=1), Quota(user="shop", reads=2))
        for _ in range(2):
            self.applier.apply(InternalRaftRequest(auth_user_delete={"name": "shop"}))
            self.set(user="shop", reads=3)
            self.applier.apply(InternalRaftRequest(auth_user_add={"name": "shop"}))
            self.assert_quotas(Quota(every_user=True, reads=1))

    def test_leases_count_for_their_owner(self):
        self.applier.apply(level_entry(QUOTAS))
        self.grant(1)
        self.grant(2)
        for lease_id, expected in ((1, {"shop": 1}), (2, {})):
            finished(self.applier.apply(InternalRaftRequest(lease_revoke={"ID": lease_id})))
            self.assertEqual(self.applier.lessor.owned, expected)
