"""A running agent is the authority for its node when the cluster is restored."""

from tests.support.discovery.registeringagent import RegistrationCase
from tests.support.members.services import ServingMember, methods_for_keys
from tests.support.selection import slow
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.registration import RegistrationSet, RegistrationSpec
from twistedkv.pb.methods import LEASE_GRANT, LEASE_TIME_TO_LIVE, TXN
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp, TxnRequest

LONG_TTL = {"TTL": "1h", "Status": "passing"}


class RestoreCase(RegistrationCase):
    passes_revision = is_compacted = False

    def back_up(self):
        self.pairs = self.keys("")
        leases = {pair.lease for pair in self.pairs.values()} - {0}
        self.leases = [self.call(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease)) for lease in leases]

    def restore(self, then_s=15):
        """Replace the member with one that has the keys and leases of the backup."""
        revision = self.member.store.revision
        self.cluster.stop(1)
        self.member.stop()
        self.member = self.cluster.member = ServingMember(clock=self.cluster.reactor)
        self.cluster.methods = {method.path: method for method in methods_for_keys(self.member.member)}
        for lease in self.leases:
            self.call(LEASE_GRANT, LeaseGrantRequest(ID=lease.ID, TTL=lease.grantedTTL))
        for number in sorted({pair.mod_revision for pair in self.pairs.values()}):
            self.reach(number - 1)
            pairs = [pair for pair in self.pairs.values() if pair.mod_revision == number]
            puts = [PutRequest(key=pair.key, value=pair.value, lease=pair.lease) for pair in pairs]
            self.call(TXN, TxnRequest(success=[RequestOp(request_put=put) for put in puts]))
        if self.passes_revision:
            self.reach(revision + 2)
        if self.is_compacted:
            self.compact(self.member.store.revision)
        self.cluster.down.clear()
        self.cluster.advance(then_s)

    def reach(self, revision):
        while self.member.store.revision < revision:
            self.put("other", "")

    def content(self):
        return {key: pair.value for key, pair in (self.keys("consul/") | self.keys("service")).items()}

    def assert_restore_changes_nothing(self):
        self.cluster.advance(2)
        before = self.content()
        self.restore()
        self.assertEqual(self.content(), before)
        self.assert_idle()

    def assert_idle(self):
        revision = self.member.store.revision
        self.cluster.advance(6)
        self.assertEqual(self.member.store.revision, revision)


class AnyRestore:
    def test_services_and_checks(self):
        self.register(ID="retired", Name="db", Check=LONG_TTL)
        self.register()
        self.back_up()
        self.tell("service/deregister/retired")
        self.register(Port=81, Check=LONG_TTL)
        self.register(ID="new", Port=82)
        self.assert_restore_changes_nothing()

    def test_agent_without_services(self):
        self.register()
        self.tell("maintenance?enable=true")
        self.tell("service/maintenance/a?enable=true")
        self.back_up()
        self.tell("service/deregister/a")
        self.tell("maintenance?enable=false")
        self.assert_restore_changes_nothing()

    def test_maintenance_that_has_ended(self):
        self.register()
        self.tell("service/maintenance/a?enable=true")
        self.back_up()
        self.tell("service/maintenance/a?enable=false")
        self.register(Tags=["v2"])
        self.assert_restore_changes_nothing()

    def test_states_of_ttl_checks(self):
        self.register(Checks=[LONG_TTL] * 2)
        self.back_up()
        self.tell("check/fail/service:a:1")
        self.tell("check/warn/service:a:2")
        self.assert_restore_changes_nothing()

    def test_empty_cluster(self):
        self.pairs, self.leases = {}, []
        self.register(Check=LONG_TTL)
        self.tell("maintenance?enable=true")
        self.tell("service/maintenance/a?enable=true")
        self.stop()
        self.start()
        self.assert_restore_changes_nothing()

    def test_backup_from_an_earlier_process(self):
        self.register(Name="db")
        self.tell("service/maintenance/a?enable=true")
        self.back_up()
        self.register()
        self.stop()
        self.start()
        self.assert_restore_changes_nothing()

    def test_restart_right_after_the_restore(self):
        self.register()
        self.back_up()
        self.tell("service/deregister/a")
        self.register(ID="b", Check=LONG_TTL)
        self.restore(then_s=0)
        leaving = self.begin(self.running.pop().leave())
        self.cluster.advance(2)
        self.successResultOf(leaving)
        self.start()
        self.assertEqual((list(self.registry.services), self.statuses()), (["b"], {"service:b": "passing"}))

    def test_maintenances_of_an_operator_stand(self):
        self.register()
        self.register(ID="b", Port=81)
        self.tkv("service", "disable", "web", "10.0.0.9:80")
        self.cluster.advance(2)
        self.back_up()
        self.register(ID="b", Port=81, Tags=["v2"])
        self.restore(then_s=0)
        self.tkv("service", "disable", "web", "10.0.0.9:81")
        self.cluster.advance(10)
        self.assertEqual(self.keys("services/"), {})

    def test_instance_that_was_removed_from_a_service_file(self):
        specs = [RegistrationSpec.of(Instance("db", "10.0.0.5:5432"))]
        registrations = self.run_now(RegistrationSet(self.channel(), "register", specs, 10, 0).__aenter__())
        self.back_up()
        registrations.change([])
        self.assert_restore_changes_nothing()
        self.run_now(registrations.__aexit__())


@slow
class LowerRevisionRestoreTests(AnyRestore, RestoreCase):
    """Without ``--bump-revision``."""


@slow
class BumpedRestoreTests(AnyRestore, RestoreCase):
    """With ``--bump-revision`` and ``--mark-compacted``."""

    passes_revision = is_compacted = True


@slow
class OvertakenRestoreTests(AnyRestore, RestoreCase):
    """Other clients have written so much since the restore that no watch notices it."""

    passes_revision = True


class OtherWriterTests(RestoreCase):
    def test_changes_by_a_second_agent_of_the_node_stand(self):
        self.register()
        self.start()
        self.tell("service/deregister/a")
        self.register(ID="b", Port=81, Check=LONG_TTL)
        self.tell("service/maintenance/b?enable=true")
        self.tell("maintenance?enable=true")
        stored = self.keys("consul/agents/")
        self.cluster.advance(6)
        self.assert_idle()
        self.assertEqual(self.keys("consul/agents/"), stored)
        self.assertIn("_service_maintenance:b", self.statuses())

    @slow
    def test_two_agents_of_a_node_agree_after_a_restore(self):
        self.back_up()
        self.register(Check=LONG_TTL)
        self.start()
        self.register(ID="b", Port=81, Check=LONG_TTL)
        self.cluster.advance(2)
        stored = self.keys("consul/agents/").keys()
        self.restore()
        self.assert_idle()
        self.assertEqual(self.keys("consul/agents/").keys(), stored)

    def test_compaction_is_no_restore(self):
        self.register()
        self.tell("service/maintenance/a?enable=true")
        self.tkv("service", "enable", "web", "10.0.0.9:80")
        self.compact(self.put("other", ""))
        self.cluster.advance(6)
        self.assertEqual(self.ids(), ["a"])

    def test_unchanged_maintenances_are_not_read(self):
        """Each read counts against a quota."""
        self.register()
        self.tell("service/maintenance/a?enable=true")
        self.cluster.advance(6)
        reads, read = [], self.registry._guard._read
        self.patch(self.registry._guard, "_read", lambda *arguments: reads.append(arguments) or read(*arguments))
        self.cluster.advance(6)
        self.assertEqual(reads, [])

    def test_operator_can_end_a_maintenance(self):
        self.register()
        self.tell("service/maintenance/a?enable=true")
        self.tkv("service", "enable", "web", "10.0.0.9:80")
        self.cluster.advance(6)
        self.assertEqual(self.ids(), ["a"])
        self.tkv("service", "disable", "web", "10.0.0.9:80")
        self.cluster.advance(2)
        self.tkv("service", "enable", "web", "10.0.0.9:80")
        self.compact(self.put("other", ""))
        self.cluster.advance(6)
        self.assertEqual(self.ids(), ["a"])
