"""The health of a member, as the endpoints report it."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from twistedkv.api.http.health import MemberHealth
from twistedkv.errors import RequestTimeoutError, StoppedError
from twistedkv.pb.rpc_pb2 import CORRUPT, NOSPACE, PutRequest


class MemberHealthTests(SynchronousTestCase):
    """The state of a real member."""

    def setUp(self) -> None:
        self.member = ServingMember(started(ME), started(2))
        self.addCleanup(self.member.stop)
        self.facts = MemberHealth(self.member.member)

    def test_checks_succeed_while_serving(self) -> None:
        """The linearizable and the serializable check succeed on a member that serves."""
        check = self.facts.linearizable_check()
        self.member.turn()
        self.successResultOf(check)
        self.successResultOf(self.facts.serializable_check())
        self.assertTrue(self.facts.has_leader)

    def test_without_a_leader(self) -> None:
        """Without a leader, only the serializable check succeeds."""
        self.member.lose_leader()
        check = self.facts.linearizable_check()
        self.member.clock.advance(self.member.member.requests.timeout_s)
        self.failureResultOf(check, RequestTimeoutError)
        self.successResultOf(self.facts.serializable_check())
        self.assertFalse(self.facts.has_leader)

    def test_checks_fail_after_the_stop(self) -> None:
        """The linearizable and the serializable check fail on a stopped member."""
        self.successResultOf(Deferred.fromCoroutine(self.member.member.stop()))
        self.failureResultOf(self.facts.linearizable_check(), StoppedError)
        self.failureResultOf(self.facts.serializable_check(), StoppedError)

    def test_a_full_disk_counts_as_an_alarm(self) -> None:
        """While the log cannot be written, the member reports NOSPACE, and only once."""
        self.member.station.disk.full = True
        self.member.call("Put", PutRequest(key=b"k"))
        self.assertEqual(list(self.facts.alarms()), ["NOSPACE"])
        self.member.applier.alarms.activate(1, CORRUPT)
        self.member.applier.alarms.activate(1, NOSPACE)
        self.assertEqual(list(self.facts.alarms()), ["NOSPACE", "CORRUPT"])

    def test_alarms_by_name(self) -> None:
        """Each alarm is listed once, in a fixed order, however many members raised it."""
        for member in (1, 2):
            for kind in (CORRUPT, NOSPACE):
                self.member.applier.alarms.activate(member, kind)
        self.assertEqual(list(self.facts.alarms()), ["NOSPACE", "CORRUPT"])
