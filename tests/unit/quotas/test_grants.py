"""Grants of leases count for their user's limit from their proposal until their outcome."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from twistedkv.errors import LeaseTTLTooLargeError, QuotaExceededError
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest
from twistedkv.state.lease import MAX_TTL_S


class GrantTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.member = ServingMember()
        self.addCleanup(self.member.stop)
        self.member.add_user("shop")
        self.member.enable_auth()
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=Quota(user="shop", leases=2)), "root")

    def test_cancelled_grants_count(self) -> None:
        """A grant is applied although its client has given up, so cancelling does not evade the limit."""
        for _ in range(10):
            self.member.begin("LeaseGrant", LeaseGrantRequest(TTL=60), "shop").done = True
        self.member.turn()
        self.assertEqual(self.member.lessor.owned, {"shop": 2})

    def test_failed_grants_do_not_count(self) -> None:
        """After grants that have failed, the user still gets all its leases, and no more."""
        for _ in range(3):
            call = self.member.call("LeaseGrant", LeaseGrantRequest(TTL=MAX_TTL_S + 1), "shop")
            self.assertIsInstance(call.error, LeaseTTLTooLargeError)
        for _ in range(2):
            self.member.answer("LeaseGrant", LeaseGrantRequest(TTL=60), "shop")
        call = self.member.call("LeaseGrant", LeaseGrantRequest(TTL=60), "shop")
        self.assertIsInstance(call.error, QuotaExceededError)
