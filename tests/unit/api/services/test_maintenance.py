"""The Maintenance service without a server."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import learner, started, waiting
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services import maintenance
from twistedkv.api.services.maintenance import SIZE_TIMEOUT_S
from twistedkv.errors import (
    DATABASE_FAILS,
    LOG_FAILS,
    MEMBER_WAITS,
    BadLeaderTransfereeError,
    Code,
    KVError,
    NotLeaderError,
    RequestTimeoutError,
    TooManyRequestsError,
)
from twistedkv.pb.diagnosis_pb2 import InspectRequest
from twistedkv.pb.rpc_pb2 import (
    CORRUPT,
    AlarmRequest,
    CompactionRequest,
    DowngradeRequest,
    DowngradeResponse,
    HashResponse,
    MoveLeaderRequest,
    PutRequest,
    StatusResponse,
)
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.storage.backend import BackendError, Batch, RevisionTime, Size

LEARNER, OTHER = 0xB, 0xC


class MaintenanceCase(SynchronousTestCase):
    """The leader of a cluster with another voter and a learner."""

    def setUp(self) -> None:
        self.member = ServingMember(started(ME), started(OTHER), learner(LEARNER))
        self.addCleanup(self.member.stop)
        self.call = self.member.call


class HashTests(MaintenanceCase):
    """Hash."""

    def test_times_are_not_hashed(self) -> None:
        """Members with equal keys have equal hashes, whenever each of them has reached its revisions."""
        self.member.answer("Put", PutRequest(key=b"key", value=b"value"))
        hashes = []
        for times in ([], [RevisionTime(2, 100)]):
            self.member.backend.write(Batch(times=times))
            hashes.append(self.member.answer("Hash").hash)
        self.assertNotEqual(hashes[0], 0)
        self.assertEqual(hashes[0], hashes[1])

    def test_in_steps(self) -> None:
        """Each page is a call on the storage thread. Later writes do not count, and compaction waits."""
        for _ in range(5):
            self.member.answer("Put", PutRequest(key=b"key", value=b"value"))
        expected = self.member.answer("Hash").hash
        self.patch(maintenance, "HASHED_ROWS", 1)
        worker = self.member.station.slow_database()
        hashing = self.call("Hash")
        for _ in range(4):
            worker.step()
        self.assertFalse(hashing.done)
        self.member.answer("Put", PutRequest(key=b"key", value=b"later"))
        self.member.answer("Compact", CompactionRequest(revision=7))
        worker.release()
        self.assertEqual(HashResponse.FromString(hashing.sent[0]).hash, expected)


class JobTests(MaintenanceCase):
    def test_jobs_do_not_pile_up_while_the_database_hangs(self) -> None:
        """Jobs count towards the limit until the database answers, even if their calls have ended."""
        self.patch(maintenance, "MAX_JOBS", 3)
        names = ("Hash", "HashKV", "Defragment")
        self.member.station.slow_database()
        for name in names:
            self.call(name).interrupt(RequestTimeoutError())
        for name in names:
            self.assertIsInstance(self.call(name).error, TooManyRequestsError)
        self.member.station.worker.release()
        self.member.turn()
        self.assertIsNone(self.call("Hash").error)


class DefragmentTests(MaintenanceCase):
    """Defragment."""

    def setUp(self) -> None:
        super().setUp()
        self.left = 3  # calls until the database says that it is done
        self.patch(self.member.backend, "defragment", self.defragment)
        self.metrics = self.member.member.metrics

    def defragment(self) -> bool:
        self.left -= 1
        return not self.left

    def test_others_come_in_between(self) -> None:
        """The database is defragmented in steps, with writes in between."""
        database = self.member.station.slow_database()
        call = self.call("Defragment")
        done: list[int] = []
        for number in range(2):
            self.assertEqual(self.metrics.defragmenting, 1)
            self.member.answer("Put", PutRequest(key=b"key", value=b"%d" % number))
            written = self.member.member.state.database.flush()
            written.addCallback(lambda _: done.append(self.left))
            while len(done) == number:
                database.step()
        database.release()
        self.assertEqual((call.sent, self.metrics.defragmenting), ([b""], 0))
        self.assertIn(b"etcd_disk_backend_defrag_duration_seconds_count 1\n", self.metrics.exposition())
        self.assertEqual(done, [2, 1])  # one call of the database before each write

    def test_the_quota_is_up_to_date(self) -> None:
        """When the client gets the response, the quota counts the new size, so writes are accepted again."""
        quota = self.member.member.requests.quota
        quota.size = Size(1 << 40, 1 << 40)
        self.member.answer("Defragment")
        self.assertEqual(quota.size, self.member.backend.size())

    def test_a_client_that_leaves(self) -> None:
        """If the client leaves, defragmentation stops."""
        database = self.member.station.slow_database()
        call = self.call("Defragment")
        while self.left == 3:
            database.step()
        call.done = True
        database.release()
        self.assertEqual((self.left, self.metrics.defragmenting), (1, 0))

    def test_the_compaction_ends_first(self) -> None:
        """A defragmentation waits until the rows of the last compaction are deleted."""
        sweeper = self.member.member.state.sweeper
        sweeper.hold()
        self.member.answer("Compact", CompactionRequest(revision=1))
        call = self.call("Defragment")
        self.assertEqual(self.left, 3)
        sweeper.release()
        self.member.turn()
        self.assertEqual((call.sent, self.left), ([b""], 0))

    def test_a_pass_from_before_the_compaction_is_repeated(self) -> None:
        """The rest of an interrupted pass would not free the space of a later compaction."""
        self.test_a_client_that_leaves()
        self.member.answer("Compact", CompactionRequest(revision=1))
        steps = iter([True, False, True])
        self.patch(self.member.backend, "defragment", lambda: next(steps))
        self.member.answer("Defragment")
        self.assertEqual(list(steps), [])

    def test_a_database_that_refuses(self) -> None:
        """An error of the database is returned."""

        def refuse() -> bool:
            raise BackendError("no room for it")

        self.patch(self.member.backend, "defragment", refuse)
        call = self.call("Defragment")
        self.assertEqual(str(call.error), "no room for it")
        self.assertEqual(self.metrics.defragmenting, 0)


class LeadershipTests(MaintenanceCase):
    """MoveLeader."""

    def setUp(self) -> None:
        super().setUp()
        listeners = self.member.member.leader_changes
        before = list(listeners)
        self.addCleanup(lambda: self.assertEqual(listeners, before, "something still waits for a leader"))

    def test_another_one_leads(self) -> None:
        """The response comes once the new member leads, and has no header."""
        call = self.call("MoveLeader", MoveLeaderRequest(targetID=OTHER))
        self.assertEqual(self.member.node.transferee, OTHER)
        self.member.lose_leader()
        self.assertFalse(call.done)
        self.member.follow(OTHER)
        self.assertEqual(call.sent, [b""])

    def test_it_takes_too_long(self) -> None:
        """After the timeout the client gets etcd's error, with code UNKNOWN."""
        call = self.call("MoveLeader", MoveLeaderRequest(targetID=OTHER))
        self.member.clock.advance(7)
        assert isinstance(call.error, KVError)
        text = "etcdserver: request timed out, leader transfer took too long"
        self.assertEqual((call.error.code, str(call.error)), (Code.UNKNOWN, text))

    def test_a_client_that_leaves(self) -> None:
        """If the client leaves, nothing keeps waiting."""
        call = self.call("MoveLeader", MoveLeaderRequest(targetID=OTHER))
        call.leave()

    def test_who_can_lead(self) -> None:
        """Only the leader can move leadership, and only to an existing voter."""
        self.assertEqual(self.call("MoveLeader", MoveLeaderRequest(targetID=ME)).sent, [b""])
        for target in (0, LEARNER, 0xFF):
            call = self.call("MoveLeader", MoveLeaderRequest(targetID=target))
            self.assertIsInstance(call.error, BadLeaderTransfereeError)
        self.member.follow(OTHER)
        self.assertIsInstance(self.call("MoveLeader", MoveLeaderRequest(targetID=ME)).error, NotLeaderError)


class DowngradeTests(MaintenanceCase):
    """Downgrade."""

    def ask(self, action: Any, version: str = "") -> RecordedCall:
        """Send one request."""
        return self.call("Downgrade", DowngradeRequest(action=action, version=version))

    def test_it_is_recorded(self) -> None:
        """Validating changes nothing; enabling and cancelling are recorded through the log."""
        self.member.applier.cluster_version = "3.7.0"
        asked = self.ask(DowngradeRequest.VALIDATE, "3.6")
        self.assertEqual(DowngradeResponse.FromString(asked.sent[0]).version, "3.7")
        self.assertFalse(self.member.applier.downgrade.enabled)
        self.assertIsNone(self.ask(DowngradeRequest.ENABLE, "3.6").error)
        self.assertEqual(self.member.applier.downgrade, ("3.6.0", True))
        for _ in range(2):  # it is no error if there is no downgrade
            self.assertIsNone(self.ask(DowngradeRequest.CANCEL).error)
            self.assertEqual(self.member.applier.downgrade, ("", False))

    def test_without_a_leader(self) -> None:
        """Without a leader a downgrade cannot even be validated."""
        self.member.lose_leader()
        call = self.ask(DowngradeRequest.VALIDATE, "3.4")
        self.member.clock.advance(7)
        self.assertIsInstance(call.error, RequestTimeoutError)


class StatusTests(MaintenanceCase):
    """Status."""

    def errors(self, user: str = "") -> list[str]:
        return list(self.member.answer("Status", user=user).errors)

    def refuse(self, method: str, reason: str) -> None:
        """Make a method of the database fail."""

        def refuse(*arguments: object) -> None:
            raise BackendError(reason)

        self.patch(self.member.backend, method, refuse)

    def test_a_learner_says_so(self) -> None:
        """The status shows whether the member is a learner."""
        self.assertFalse(self.member.answer("Status").isLearner)
        self.member.applier.membership.members[ME] = learner(ME)
        self.assertTrue(self.member.answer("Status").isLearner)

    def test_silent_database(self) -> None:
        """If the database does not answer, the status has the last known size."""
        self.assertEqual(self.errors(), [])
        self.member.member.requests.quota.size = Size(1000, 900)
        self.member.station.slow_database()
        call = self.call("Status")
        self.member.clock.advance(SIZE_TIMEOUT_S)
        status = StatusResponse.FromString(call.sent[0])
        self.assertEqual(list(status.errors), [f"{DATABASE_FAILS}: no answer within 2 s"])
        self.assertEqual((status.dbSize, status.dbSizeInUse), (1000, 900))

    def test_database_that_refuses_connections(self) -> None:
        """The status has the last known size, and the reason."""
        self.member.member.requests.quota.size = Size(1000, 900)
        self.refuse("size", "connection refused")
        status = self.member.answer("Status")
        self.assertEqual((list(status.errors), status.dbSize), ([f"{DATABASE_FAILS}: connection refused"], 1000))

    def test_database_that_fails_writes(self) -> None:
        """The reason may name the database server, so only administrators get it."""
        self.member.add_user("ann")
        self.member.enable_auth()
        self.refuse("write", "db.example.com: the disk is full")
        self.member.clock.advance(1)
        self.assertEqual(self.errors("root"), [f"{DATABASE_FAILS}: db.example.com: the disk is full"])
        self.assertEqual(self.errors("ann"), [DATABASE_FAILS])

    def test_only_administrators_see_the_oldest_transaction(self) -> None:
        """Inspect names it without control characters, and also responds if the database fails."""
        self.member.add_user("ann")
        self.member.enable_auth()
        self.member.backend.oldest_transaction = lambda: "process 7\x1b"
        self.member.backend.volume_bytes = lambda: 1 << 40
        request = InspectRequest(skips_links=True)
        for user, expected in (("root", "process 7"), ("ann", "")):
            response = self.member.answer("Inspect", request, user)
            self.assertEqual((response.oldest_transaction, response.volume_bytes), (expected, 1 << 40))
        self.refuse("oldest_transaction", "connection refused")
        self.assertEqual(self.member.answer("Inspect", request, "root").oldest_transaction, "")

    def test_log_that_cannot_be_written(self) -> None:
        """The status gives the reason why the log cannot be written, even if the database is on another disk."""
        self.member.station.disk.full = True
        self.call("Put", PutRequest(key=b"k"))
        (error,) = self.errors()
        self.assertRegex(error, f"^{LOG_FAILS}: .*No space left on device")

    def test_a_new_member_that_waits(self) -> None:
        """The status names a new member that gets no data, because the cluster has v2 keys."""
        self.member.station.put_v2(b"/k")
        self.member.turn()
        self.member.applier.membership.members[9] = waiting(9)
        self.member.peers.versions[9] = PeerVersion(3, 6)
        self.assertEqual(self.errors(), [f"{MEMBER_WAITS}: 9 runs etcd 3.6"])


class AlarmTests(MaintenanceCase):
    """Alarm, and alarms in Status."""

    def test_raised_listed_and_taken_back(self) -> None:
        """Alarms are separate for each member; the status shows all of them."""
        for member in (ME, 7):
            self.call("Alarm", AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member, alarm=CORRUPT))
        listed = self.member.answer("Alarm", AlarmRequest()).alarms
        self.assertEqual([each.memberID for each in listed], [7, ME])
        errors = self.member.answer("Status").errors
        self.assertEqual(list(errors), ["memberID:7 alarm:CORRUPT ", "memberID:10 alarm:CORRUPT "])
        self.call("Alarm", AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=7, alarm=CORRUPT))
        listed = self.member.answer("Alarm", AlarmRequest()).alarms
        self.assertEqual([each.memberID for each in listed], [ME])

    def test_what_is_no_alarm(self) -> None:
        """Unknown kinds and actions are refused, where etcd 3.5 crashes."""
        for request in (AlarmRequest(action=1, alarm=9, memberID=ME), AlarmRequest(action=5, alarm=1)):  # type: ignore[arg-type]
            error = self.call("Alarm", request).error
            assert isinstance(error, KVError)
            self.assertIn("unknown alarm", str(error))
        self.assertFalse(self.member.applier.alarms)
