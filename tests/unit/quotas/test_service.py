"""Setting and listing quotas."""

import json

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from twistedkv.api.audit import AuditRecorder
from twistedkv.errors import Code, PermissionDeniedError, UserNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.quotas import service
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.state.cluster.levels import QUOTAS
from twistedkv.state.cluster.quotas import LIMITS


def change(*lifted, **fields):
    return SetQuotaRequest(quota=Quota(**fields), lifted=lifted)


class ServiceTests(SynchronousTestCase):
    def setUp(self):
        self.member = ServingMember()
        self.addCleanup(self.member.stop)

    def set(self, *lifted, **fields):
        return self.member.answer("Quotas/Set", change(*lifted, **fields), "root")

    def listed(self, user="root"):
        return [each.quota for each in self.member.answer("Quotas/List", user=user).quotas]

    def test_changes_are_merged(self):
        self.member.answer("Put", pb.PutRequest(key=b"a/1", value=b"xy"))
        self.set(prefix=b"a/", keys=0, warn=True)
        changed = self.set(prefix=b"a/", size_bytes=9).changed
        self.assertEqual(changed.quota, Quota(prefix=b"a/", keys=0, size_bytes=9, warn=True))
        self.assertEqual((changed.use.keys, changed.use.size_bytes), (1, 5))
        self.set("keys", prefix=b"a/", warn=False)
        self.assertEqual(self.listed(), [Quota(prefix=b"a/", size_bytes=9, warn=False)])
        self.assertEqual((self.set(*LIMITS, prefix=b"a/").changed.quota, self.listed()), (Quota(prefix=b"a/"), []))

    def test_invalid_changes_do_not_raise_the_feature_level(self):
        """Neither an invalid change nor the removal of a quota that does not exist raises the feature level."""
        for request in (
            change(keys=1),
            change(user="", reads=1),
            change(every_user=False, reads=1),
            change(prefix=b"a"),
            change(prefix=b"a", warn=True),
            change(prefix=b"a", writes=1),
            change(every_user=True, keys=1),
            change(prefix=b"a", keys=-1),
            change("keys", prefix=b"a", keys=1),
            change("warn", prefix=b"a"),
            change(prefix=bytes(service.MAX_SUBJECT_BYTES + 1), keys=1),
        ):
            self.assertEqual(self.member.call("Quotas/Set", request).error.code, Code.INVALID_ARGUMENT, request)
        self.assertIsInstance(self.member.call("Quotas/Set", change(user="ann", reads=1)).error, UserNotFoundError)
        self.set(*LIMITS, user="ann")
        self.assertLess(self.member.applier.feature_level, QUOTAS)

    def test_most_quotas(self):
        """At the maximum, quotas can still be changed and removed."""
        self.patch(service, "MAX_QUOTAS", 1)
        self.set(prefix=b"a", keys=1)
        self.assertEqual(
            self.member.call("Quotas/Set", change(prefix=b"b", keys=1)).error.code, Code.FAILED_PRECONDITION
        )
        self.set(prefix=b"a", keys=2)
        self.set("keys", prefix=b"a")
        self.set(prefix=b"b", keys=1)

    def test_most_quotas_at_once(self):
        """The maximum also holds for calls that arrive together."""
        self.patch(service, "MAX_QUOTAS", 2)
        calls = [self.member.begin("Quotas/Set", change(prefix=b"%d" % each, keys=1)) for each in range(4)]
        self.member.turn()
        self.assertEqual(([bool(each.sent) for each in calls], len(self.listed())), ([True, True, False, False], 2))

    def test_a_limit_of_a_later_release_is_not_stored(self):
        """A limit that only a later release knows is not stored, because nothing would enforce it."""
        known = Quota(prefix=b"a", keys=1)
        later = Quota.FromString(known.SerializeToString() + b"\x78\x01")
        self.member.answer("Quotas/Set", SetQuotaRequest(quota=later))
        self.assertEqual(self.listed(), [known])

    def test_a_full_database(self):
        """Quotas can be set during the alarm, which is when an administrator wants them."""
        self.member.answer("Alarm", pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE))
        self.assertEqual(self.set(prefix=b"a", keys=1).changed.quota.keys, 1)

    def test_note_on_the_root_role(self):
        self.member.add_user("ann")
        self.member.enable_auth()
        self.assertEqual(self.set(user="ann", reads=1).notes, [])
        self.assertIn("root role", self.set(user="root", reads=1).notes[0])

    def test_a_deleted_user(self):
        """The quota goes with its user, also if it is set at the same time."""
        for name in ("ann", "bob"):
            self.member.add_user(name)
            self.set(user=name, reads=1)
        self.member.begin("UserDelete", pb.AuthUserDeleteRequest(name="ann"))
        self.set(user="ann", reads=2)
        self.member.answer("UserAdd", pb.AuthUserAddRequest(name="ann", password="pw"))
        self.assertEqual(self.listed(), [Quota(user="bob", reads=1)])

    def test_note_on_authentication(self):
        self.assertEqual(self.set(prefix=b"a", keys=1).notes, [])
        self.assertIn("authentication", self.set(every_user=True, reads=1).notes[0])
        self.member.enable_auth()
        self.assertEqual(self.member.answer("Quotas/List", user="root").notes, [])

    def test_what_a_user_may_do(self):
        """A user sets nothing, and sees the own limits and the prefixes that the user may read as a whole."""
        self.member.add_user("ann", Permission(permType=Permission.READ, key=b"t/a/", range_end=b"t/a0"))
        self.member.add_user("bob")
        self.member.enable_auth()
        own = [Quota(prefix=b"t/a/", keys=1), Quota(every_user=True, reads=50), Quota(user="ann", reads=60)]
        for quota in (*own, Quota(prefix=b"t/", keys=1), Quota(prefix=b"t/b/", keys=1), Quota(user="bob", reads=1)):
            self.member.answer("Quotas/Set", SetQuotaRequest(quota=quota), "root")
        self.assertEqual((self.listed("ann"), len(self.listed())), (own, 6))
        error = self.member.call("Quotas/Set", change(prefix=b"t/a/", keys=9), "ann").error
        self.assertIsInstance(error, PermissionDeniedError)

    def test_audit(self):
        """The audit log has each change with its limits, and no list."""
        metrics, lines = Metrics(), []
        metrics.count_calls_of(self.member.table.by_path.values())
        audit = AuditRecorder(
            metrics, self.member.applier, lambda line: not lines.append(json.loads(line)), lambda: 0.0
        )
        for name, request in (("Quotas/Set", change("size_bytes", prefix=b"a\xff", keys=0)), ("Quotas/List", None)):
            call = self.member.call(name, request)
            audit.started(call)
            audit.handled(call, Code.OK)
        subject = {"prefix": "a\\xff", "keys": 0, "size_bytes": None}
        self.assertEqual([(each["method"], each["subject"]) for each in lines], [("Quotas/Set", subject)])
