"""Instances with reports and maintenance, alone and many with one lease."""

from collections import Counter
from functools import partial
from itertools import count
from typing import Any

from tests.support.clientside.memorycluster import MemoryClusterCase
from tests.support.logs import logged_warnings
from twistedkv.client import Check, Client, Instance
from twistedkv.client.discovery.registration import RegistrationSet, RegistrationSpec
from twistedkv.client.discovery.statuses import HealthReport, maintenance_key, parse_entry, report_key
from twistedkv.errors import NoLeaderError, NoSpaceError, PermissionDeniedError, TooManyOpsError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.methods import LEASE_KEEP_ALIVE, LEASE_REVOKE, TXN, WATCH
from twistedkv.protocols.rpc import Call, ServerMethod

WEB = Instance("web", "10.0.0.5:80")
DB = Instance("db", "10.0.0.5:5432")
TTL_S, DRAIN_S = 9, 2


class CheckedTarget:
    """The target of a check."""

    def __init__(self, fault: str = "") -> None:
        self.fault = fault
        self.check = Check(self.examine, name="pulse")
        self._numbers = count()

    async def examine(self) -> None:
        if self.fault:
            raise OSError(self.fault.format(next(self._numbers)))


class Case(MemoryClusterCase):
    user = ""  # who reads for the test

    def setUp(self) -> None:
        super().setUp()
        self.kv, self.other = Client.over(self.channel(1)), Client.over(self.channel(2))
        self.checked = CheckedTarget()

    def enter(self, task: Any) -> Any:
        self.run_now(task.__aenter__())
        self.addCleanup(self.end, task)
        self.cluster.advance(0.2)
        return task

    def end(self, task: Any) -> None:
        ending = self.begin(task.__aexit__())
        self.cluster.advance(0 if ending.called else 6)
        self.successResultOf(ending)

    def register(self, *offers: RegistrationSpec) -> Any:
        return self.enter(RegistrationSet(self.kv.channel, "register", offers, TTL_S, DRAIN_S))

    def get(self, key: bytes) -> Any:
        return next(iter(self.member.answer("Range", pb.RangeRequest(key=key), self.user).kvs), None)

    def report(self, instance: Instance = WEB) -> Any:
        found = self.get(report_key(instance))
        return found and parse_entry(found.key, found.value)

    def revision(self) -> int:
        return int(self.member.store.revision)

    def count_calls(self, *methods: Any) -> Counter[Any]:
        calls = Counter[Any]()

        def counted(original: ServerMethod, method: Any, call: Call) -> None:
            calls[method] += 1
            original.handler(call)

        for method in methods:
            self.cluster.replace(ServerMethod(method, partial(counted, self.cluster.methods[method.path], method)))
        return calls


class ReportTests(Case):
    def test_sick_from_the_start(self) -> None:
        """An instance is visible before it passes, and then gets its key with the same lease and revision."""
        self.checked.fault = "no pulse"
        self.enter(self.kv.register(WEB, check=self.checked.check))
        self.assertIsNone(self.get(WEB.key))
        self.assertEqual([each.is_passing for each in self.report().checks], [False])
        self.checked.fault = ""
        self.cluster.advance(0.7)
        key, report = self.get(WEB.key), self.get(report_key(WEB))
        self.assertEqual((key.lease, key.mod_revision), (report.lease, report.mod_revision))
        self.assertEqual([each.is_passing for each in self.report().checks], [True])

    def test_one_failing_check_takes_the_instance_out(self) -> None:
        """One failing check takes the instance out, and each check has a name of its own."""
        second = CheckedTarget()
        self.enter(self.kv.register(WEB, check=[self.checked.check, second.check]))
        second.fault = "no pulse"
        self.cluster.advance(2)
        self.assertIsNone(self.get(WEB.key))
        found = [(each.name, each.is_passing, each.output) for each in self.report().checks]
        self.assertEqual(found, [("pulse", True, ""), ("pulse-2", False, "no pulse")])

    def test_quiet(self) -> None:
        """While nothing changes, no transaction is sent, for healthy and for sick instances."""
        calls = self.count_calls(TXN)
        self.register(
            RegistrationSpec.of(WEB, [self.checked.check]), RegistrationSpec.of(DB, [CheckedTarget("no pulse").check])
        )
        self.cluster.advance(10)
        before = calls[TXN]
        self.cluster.advance(60)
        self.assertEqual(calls[TXN], before)

    def test_changing_output(self) -> None:
        """An output that differs each time is written every few seconds, but a recovery at once."""
        self.enter(self.kv.register(WEB, check=self.checked.check))
        self.checked.fault = "failure {}"
        self.cluster.advance(3)
        before = self.revision()
        self.cluster.advance(21)
        self.assertLessEqual(self.revision() - before, 5)
        self.checked.fault = ""
        self.cluster.advance(0.7)
        self.assertIsNotNone(self.get(WEB.key))

    def test_maintenance(self) -> None:
        """A maintenance keeps the key away from the start, and is followed in both directions."""
        self.run_now(self.other.put(maintenance_key(WEB), "by hand"))
        before = self.revision()
        registration = self.enter(self.kv.register(WEB))
        self.assertEqual((self.get(WEB.key), self.report(), self.revision()), (None, HealthReport(WEB), before + 1))
        self.assertFalse(registration.is_registered)
        self.run_now(self.other.delete(maintenance_key(WEB)))
        self.cluster.advance(0.2)
        self.assertTrue(self.get(WEB.key) and registration.is_registered)
        self.run_now(self.other.put(maintenance_key(WEB), ""))
        self.cluster.advance(0.2)
        self.assertIsNone(self.get(WEB.key))

    def test_leaving(self) -> None:
        """The key goes in the revision in which the report says so, and the report stays until the end."""
        registrations = self.register(RegistrationSpec.of(WEB))
        before = self.revision()
        self.run_now(registrations.leave())
        self.cluster.advance(3 * TTL_S)
        self.assertEqual((self.get(WEB.key), self.report().is_leaving, self.revision()), (None, True, before + 1))
        self.end(registrations)
        self.assertIsNone(self.report())

    def test_end_of_a_block(self) -> None:
        """Readers can tell the end of a Python block from an outage, and the block can be entered again."""
        registration = self.enter(self.kv.register(WEB))
        self.end(registration)
        request = pb.RangeRequest(key=report_key(WEB), revision=self.revision() - 1)
        (last,) = self.member.answer("Range", request).kvs
        self.assertEqual(parse_entry(last.key, last.value), HealthReport(WEB, is_leaving=True))
        self.enter(registration)
        self.assertTrue(self.get(WEB.key) and not self.report().is_leaving)

    def test_update(self) -> None:
        """A new value of an instance is in its report, too."""
        tagged = Instance("web", WEB.address, ["v2"])
        self.run_now(self.enter(self.kv.register(WEB)).update(tagged.encoded()))
        self.assertEqual((self.run_now(self.other.services()), self.report().instance), ([tagged], tagged))


class InterferenceTests(Case):
    def test_deleted(self) -> None:
        """Keys come back when they are deleted, or their lease is revoked."""
        self.register(RegistrationSpec.of(WEB))
        for key in (WEB.key, report_key(WEB)):
            self.run_now(self.other.delete(key))
            self.cluster.advance(0.2)
            self.assertIsNotNone(self.get(key))
        self.run_now(self.other.call(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=self.get(WEB.key).lease)))
        self.cluster.advance(0.2)
        self.assertEqual(self.get(WEB.key).lease, self.get(report_key(WEB)).lease)

    def test_overlap(self) -> None:
        """A successor takes the keys once it passes. The predecessor neither takes them back nor deletes them."""
        predecessor, successor = (
            self.register(RegistrationSpec.of(WEB, [self.checked.check])),
            CheckedTarget("starting"),
        )
        first = self.get(WEB.key)
        self.enter(self.other.register(WEB, check=successor.check))
        self.assertEqual(self.get(WEB.key), first)
        successor.fault = ""
        self.cluster.advance(1)
        second, revision = self.get(WEB.key), self.revision()
        self.assertNotEqual(second.lease, first.lease)
        self.assertEqual(second.create_revision, first.create_revision)
        self.cluster.advance(10)
        self.checked.fault = "no pulse"
        self.cluster.advance(10)
        self.run_now(predecessor.leave())
        self.end(predecessor)
        self.assertEqual((self.revision(), self.report().is_leaving), (revision, False))

    def test_successor_ends(self) -> None:
        """The first program has its keys again when the second one is gone."""
        self.register(RegistrationSpec.of(WEB))
        lease = self.get(WEB.key).lease
        self.end(self.enter(self.other.register(WEB)))
        self.cluster.advance(0.2)
        self.assertEqual((self.get(WEB.key).lease, self.get(report_key(WEB)).lease), (lease, lease))

    def test_full_database(self) -> None:
        """An instance that fails leaves, even if its report cannot be written."""
        original, is_full = self.cluster.methods[TXN.path], False

        def txn(call: Call) -> None:
            if is_full and "request_put" in str(pb.TxnRequest.FromString(call.message)):
                raise NoSpaceError
            original.handler(call)

        self.cluster.replace(ServerMethod(TXN, txn))
        self.register(RegistrationSpec.of(WEB, [self.checked.check]))
        is_full, self.checked.fault = True, "no pulse"
        self.cluster.advance(2)
        self.assertIsNone(self.get(WEB.key))


class OutageTests(Case):
    def test_lease_survives(self) -> None:
        """The healthy instance moves to a new lease without a gap, and the one that fell sick leaves."""
        self.register(RegistrationSpec.of(WEB, [self.checked.check]), RegistrationSpec.of(DB))
        before = self.get(DB.key)
        stream = self.run_now(self.other.channel.stream(LEASE_KEEP_ALIVE))
        self.cluster.stop(1)
        self.checked.fault = "no pulse"
        for _ in range(2 * TTL_S):
            stream.send(pb.LeaseKeepAliveRequest(ID=before.lease))
            self.cluster.advance(1)
        stream.cancel()
        self.cluster.down.clear()
        self.cluster.advance(1.5)
        self.assertIsNone(self.get(WEB.key))
        self.cluster.advance(2 * TTL_S)
        self.assertEqual(self.get(DB.key).create_revision, before.create_revision)

    def test_lease_expires(self) -> None:
        """The keys are back soon after the network, except those that were disabled meanwhile."""
        self.register(RegistrationSpec.of(WEB), RegistrationSpec.of(DB))
        self.cluster.stop(1)
        self.cluster.advance(2 * TTL_S)
        revision = self.run_now(self.other.put(maintenance_key(DB), ""))
        self.cluster.down.clear()
        self.cluster.advance(1.5)
        self.assertEqual((self.get(WEB.key).mod_revision, self.get(DB.key)), (revision + 1, None))

    def test_stop(self) -> None:
        """Leaving waits for a silent cluster only for the timeout, and is made up for when it answers."""
        registrations = self.register(RegistrationSpec.of(WEB))
        self.cluster.silent.add(1)
        leaving = self.begin(registrations.leave())
        self.cluster.advance(5.1)
        self.successResultOf(leaving)
        self.cluster.silent.clear()
        self.cluster.advance(1)
        self.assertEqual((self.get(WEB.key), self.report().is_leaving), (None, True))

    def test_end_during_an_election(self) -> None:
        """A write that fails for a moment does not leave the key behind for its TTL."""
        original, failures = self.cluster.methods[TXN.path], list[Exception]()

        def txn(call: Call) -> None:
            if failures:
                raise failures.pop()
            original.handler(call)

        self.cluster.replace(ServerMethod(TXN, txn))
        registration = self.enter(self.kv.register(WEB, ttl_s=60))
        failures += [NoLeaderError(), NoLeaderError()]
        self.end(registration)
        self.assertEqual((self.get(WEB.key), self.report()), (None, None))


class ChangeTests(Case):
    def test_changes(self) -> None:
        """Only what has changed is written, without a gap, and what was removed leaves for the time of the drain."""
        same, new = Instance("same", "a:1"), Instance("new", "a:1")
        registrations = self.register(RegistrationSpec.of(same), RegistrationSpec.of(WEB), RegistrationSpec.of(DB))
        before = [self.get(same.key), self.get(report_key(same))], self.get(WEB.key)
        heavy = Instance("web", WEB.address, weight=5)
        registrations.change([RegistrationSpec.of(same), RegistrationSpec.of(heavy), RegistrationSpec.of(new)])
        self.cluster.advance(DRAIN_S / 2)
        self.assertEqual(self.run_now(self.other.services()), [new, same, heavy])
        self.assertTrue(self.report(DB).is_leaving)
        self.cluster.advance(DRAIN_S)
        self.assertIsNone(self.report(DB))
        untouched, changed = before
        self.assertEqual([self.get(same.key), self.get(report_key(same))], untouched)
        self.assertEqual(self.get(WEB.key).create_revision, changed.create_revision)
        self.run_now(self.other.put(maintenance_key(new), ""))
        self.cluster.advance(0.2)
        self.assertIsNone(self.get(new.key))

    def test_back_during_the_drain(self) -> None:
        """An instance that is offered again while it is leaving stays."""
        registrations = self.register(RegistrationSpec.of(WEB))
        for offers in ([], [RegistrationSpec.of(WEB)]):
            registrations.change(offers)
            self.cluster.advance(0.2)
        self.cluster.advance(2 * DRAIN_S)
        self.assertTrue(self.get(WEB.key) and not self.report().is_leaving)

    def test_edited_check(self) -> None:
        """A new check takes an instance out only when it has failed as often as an old one would have to."""
        registrations = self.register(RegistrationSpec.of(WEB, [self.checked.check]))
        before, stumbling = self.get(WEB.key), CheckedTarget("once")
        registrations.change([RegistrationSpec.of(WEB, [stumbling.check])])
        self.cluster.advance(0.2)
        stumbling.fault = ""
        self.cluster.advance(10)
        self.assertEqual(self.get(WEB.key), before)
        registrations.change([RegistrationSpec.of(WEB, [stumbling.check, CheckedTarget("always").check])])
        self.cluster.advance(5)
        self.assertIsNone(self.get(WEB.key))

    def test_many(self) -> None:
        """Many services need one lease, two watches, and few revisions."""
        calls, before = self.count_calls(WATCH), self.revision()
        self.register(*(RegistrationSpec.of(Instance(f"s{number}", "a:1")) for number in range(250)))
        self.assertEqual(len(self.run_now(self.other.services())), 250)
        leases = self.member.answer("LeaseLeases").leases
        self.assertEqual((len(leases), calls[WATCH], self.revision() - before), (1, 2, 3))

    def test_low_limit(self) -> None:
        """A server that allows fewer operations gets smaller transactions."""
        original = self.cluster.methods[TXN.path]

        def txn(call: Call) -> None:
            if len(pb.TxnRequest.FromString(call.message).success) > 4:
                raise TooManyOpsError
            original.handler(call)

        self.cluster.replace(ServerMethod(TXN, txn))
        self.register(*(RegistrationSpec.of(Instance("web", f"a:{port}")) for port in range(1, 21)))
        self.assertEqual(len(self.run_now(self.other.services())), 20)


class PermissionTests(Case):
    user = "root"

    def setUp(self) -> None:
        super().setUp()
        self.member.add_user("app")
        self.member.enable_auth()
        for method in self.member.table.by_path.values():
            self.cluster.replace(ServerMethod(method, partial(self.as_app, method)))
        self.warnings = logged_warnings(self)

    @staticmethod
    def as_app(method: ServerMethod, call: Call) -> None:
        call.peer = call.peer._replace(user="app")
        method.handler(call)

    def grant(self, *prefixes: str) -> None:
        for prefix in prefixes:
            start, end = prefix_range(prefix.encode())
            permission = Permission(permType=Permission.READWRITE, key=start, range_end=end)
            request = pb.AuthRoleGrantPermissionRequest(name="app", perm=permission)
            self.member.answer("RoleGrantPermission", request, "root")

    def test_missing_permission_fails_at_the_start(self) -> None:
        """Registering fails at the start if the user may not register any service."""
        self.grant("service-status/")
        self.failureResultOf(self.begin(self.kv.register(WEB).__aenter__()), PermissionDeniedError)

    def test_without_statuses(self) -> None:
        """The instances follow their checks, with one warning and few requests, and get reports after a grant."""
        self.grant("services/")
        calls = self.count_calls(TXN, WATCH)
        self.register(RegistrationSpec.of(WEB, [self.checked.check]), RegistrationSpec.of(DB))
        before, key = calls.total(), self.get(DB.key)
        self.cluster.advance(50)
        self.assertEqual((calls.total(), len(self.warnings), self.report()), (before, 1, None))
        self.assertIsNotNone(self.get(WEB.key))
        self.checked.fault = "no pulse"
        self.cluster.advance(2)
        self.assertIsNone(self.get(WEB.key))
        self.grant("service-status/")
        self.cluster.advance(10)
        self.assertEqual((self.report().checks[0].output, self.get(DB.key)), ("no pulse", key))

    def test_permissions_for_each_service(self) -> None:
        """Many services are followed without a permission for all, and a refused one comes after its grant."""
        instances = [Instance(f"s{number}", "a:1") for number in range(10)]
        self.grant(*(f"{folder}/{each.service}/" for each in instances for folder in ("services", "service-status")))
        self.register(RegistrationSpec.of(DB), *map(RegistrationSpec.of, instances))
        self.assertEqual([bool(self.get(each.key)) for each in (DB, *instances)], [False] + 10 * [True])
        self.member.answer("Put", pb.PutRequest(key=maintenance_key(instances[4])), "root")
        self.cluster.advance(0.2)
        self.assertIsNone(self.get(instances[4].key))
        self.grant("services/db/")
        self.cluster.advance(3)
        self.assertIsNotNone(self.get(DB.key))

    def test_revoked_for_one_service(self) -> None:
        """The other services stay without a gap and follow their checks, although they had the same lease."""
        cache = Instance("cache", "a:1")
        self.grant("services/web/", "services/db/", "services/cache/", "service-status/")
        self.register(
            RegistrationSpec.of(WEB, [self.checked.check]), RegistrationSpec.of(DB), RegistrationSpec.of(cache)
        )
        before = self.get(cache.key)
        start, end = prefix_range(b"services/db/")
        request = pb.AuthRoleRevokePermissionRequest(role="app", key=start, range_end=end)
        self.member.answer("RoleRevokePermission", request, "root")
        self.checked.fault = "no pulse"
        self.cluster.advance(3)
        self.assertIsNone(self.get(WEB.key))
        self.cluster.advance(2 * TTL_S)
        self.assertEqual((self.get(DB.key), self.get(cache.key).create_revision), (None, before.create_revision))
