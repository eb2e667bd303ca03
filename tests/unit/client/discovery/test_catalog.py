"""What a catalog shows while instances change, and through outages."""

from collections.abc import Callable
from functools import partial

from tests.support.discovery.readers import ReaderCase, ports, web
from tests.support.logs import logged_warnings
from tests.support.members.services import ServingMember, methods_for_keys
from tests.support.selection import slow
from twistedkv.client.discovery import catalog, entries
from twistedkv.client.discovery.catalog import PERMISSION_CHECK_S, Catalog
from twistedkv.client.discovery.instances import SERVICES
from twistedkv.client.discovery.mergedwatch import MAX_HOLD_S, MergedWatch
from twistedkv.client.discovery.outages import GRACE_S, ServerProbe
from twistedkv.client.discovery.statuses import STATUSES, State
from twistedkv.client.kv.watcher import Watcher
from twistedkv.errors import NoLeaderError, PermissionDeniedError
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.methods import RANGE, WATCH
from twistedkv.pb.rpc_pb2 import AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, RangeRequest
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.state.auth.caller import Caller


class CatalogCase(ReaderCase):
    def follow(self, name: str = "", *servers: int) -> None:
        """Begin :attr:`catalog`. :attr:`shown` gets the states of the service ``web`` after each change."""
        self.catalog = Catalog(self.channel(*servers), name)
        self.run_now(self.catalog.__aenter__())
        self.shown: list[dict[int | None, State]] = []
        self.background(self._record())

    async def _record(self) -> None:
        try:
            while True:
                await self.catalog.when_changed("web")
                self.shown.append({each.instance.port: each.state for each in self.catalog.statuses("web")})
        finally:
            await self.catalog.__aexit__()

    def passing(self, after_s: float = 0) -> list[int | None]:
        self.cluster.advance(after_s)
        return ports(self.catalog.instances("web"))

    def before_calls(self, act: Callable[[Call], None]) -> None:
        """Do something before each call on new connections."""

        def handle(handler: Callable[[Call], None], call: Call) -> None:
            act(call)
            handler(call)

        for method in list(self.cluster.methods.values()):
            self.cluster.replace(ServerMethod(method, partial(handle, method.handler)))


class ChangeTests(CatalogCase):
    def test_transaction(self) -> None:
        """An instance that comes or stops is never shown as failing, although two watches bring its keys."""
        self.follow()
        for change in (self.register, self.leave, self.expire):
            change(1)
            self.cluster.pump()
        self.assertEqual(self.shown, [{1: State.PASSING}, {1: State.LEAVING}, {}])

    def test_order(self) -> None:
        """Events of several prefixes come in whole revisions and in order, also when the watches catch up."""
        batches: list[list[int]] = []

        def record(events: list[Event]) -> None:
            batches.append([event.kv.mod_revision - start for event in events])

        start = self.put("other", "1")
        self.register(1)
        self.leave(1)
        with MergedWatch(self.channel(), [SERVICES, STATUSES], start, record) as watch:
            self.run_now(watch.create())
            self.background(watch.follow())
            self.cluster.advance(0.2)
            self.register(2)
            self.cluster.pump()
        self.assertEqual(batches, [[1, 1, 2, 2], [3, 3]])

    def test_no_progress(self) -> None:
        """A server that does not tell a watch's progress only delays a change."""
        self.patch(Watcher, "request_progress", lambda _: None)
        self.follow()
        self.register(1, reports=False)
        self.assertEqual((self.passing(), self.passing(MAX_HOLD_S + 0.1)), ([], [1]))

    def test_index_grows_only_with_visible_changes(self) -> None:
        """A service's index grows with each visible change, even of a time or to no instances, and with no other."""
        self.follow()
        indexes = [self.catalog.index("web")]
        restart = partial(self.put, web(1).key.decode(), web(1).encoded().replace(b"2026", b"2027"))
        for change in (partial(self.register, 1), restart, partial(self.sicken, 1), partial(self.expire, 1)):
            change()
            self.cluster.pump()
            indexes.append(self.catalog.index("web"))
        self.assertEqual((indexes, self.catalog.names()), (sorted(set(indexes)), []))
        self.register(1)
        self.cluster.pump()
        index, instances = self.catalog.index("web"), self.catalog.instances("web")
        self.register(1)
        self.put("services/db/a", "10.0.0.2")
        self.assertNoResult(self.background(self.catalog.when_changed("web", index=index)))
        self.assertIs(self.catalog.instances("web"), instances)
        self.run_now(self.catalog.when_changed(index=index))

    def test_many_names(self) -> None:
        """Only so many empty services are remembered, and the index of a forgotten one does not go back."""
        self.patch(catalog, "MAX_EMPTY_SERVICES", 1)
        self.follow()
        highest = {}
        for name in "abc":
            for change in (partial(self.put, value="10.0.0.1"), self.delete):
                change(f"services/{name}/1")
                self.cluster.pump()
            highest[name] = self.catalog.index(name)
            self.background(self.catalog.when_changed(name)).addErrback(lambda _: None).cancel()
        self.assertTrue(all(self.catalog.index(name) >= index for name, index in highest.items()))
        self.assertEqual((list(self.catalog._emptied), list(self.catalog._waiting_by_service)), (["c"], ["web"]))

    def test_cost(self) -> None:
        """A change looks only at the keys of its instance."""
        self.register(*range(1, 30))
        self.follow()
        sizes, statuses_of = [], entries.statuses_of  # type: ignore[attr-defined]
        self.patch(entries, "statuses_of", lambda found: sizes.append(len(found)) or statuses_of(found))
        self.sicken(7)
        self.assertEqual((len(self.passing()), sizes), (28, [1]))

    def test_one_service(self) -> None:
        """With a name, it has only that service."""
        self.register(1)
        self.put("services/web-admin/a", "10.0.0.2")
        self.follow("web")
        self.assertEqual(self.catalog.names(), ["web"])
        self.assertRaises(ValueError, Catalog, self.channel(), "Web/")

    def test_end_after_change(self) -> None:
        """A program can end the block as soon as it has seen a change."""

        async def wait() -> None:
            async with Catalog(self.channel()) as followed:
                await followed.when_changed()

        waiting = self.begin(wait())
        self.register(1)
        self.cluster.pump()
        self.successResultOf(waiting)

    def test_shared_probe(self) -> None:
        """Catalogs that share a probe make one request a second together, and stay current."""
        calls: list[Call] = []
        self.before_calls(calls.append)
        channel = self.channel()
        probe = ServerProbe(channel)
        catalogs = [self.run_now(Catalog(channel, name, probe=probe).__aenter__()) for name in "abc"]
        calls.clear()
        self.run_now(catalogs.pop(0).__aexit__())
        self.cluster.advance(10.9)
        self.assertEqual((len(calls), [each.is_current for each in catalogs]), (10, [True, True]))
        for each in catalogs:
            self.run_now(each.__aexit__())


class PermissionTests(CatalogCase):
    def setUp(self) -> None:
        super().setUp()
        self.register(1, 2)
        self.sicken(2)
        self.member.add_user("ann", self.reading("services/web/"))
        self.member.enable_auth()
        self.asked: list[bytes] = []

        def as_ann(call: Call) -> None:
            call.caller = Caller("ann", self.member.applier.auth.revision)
            if call.method.path == RANGE.path:
                self.asked.append(RangeRequest.FromString(call.message).key)

        self.before_calls(as_ann)

    def reading(self, prefix: str) -> Permission:
        key, range_end = prefix_range(prefix)
        return Permission(permType=Permission.READ, key=key, range_end=range_end)

    def test_refused(self) -> None:
        """Without the permission for the instances, the block does not begin, and nothing is left."""
        self.failureResultOf(self.begin(Catalog(self.channel()).__aenter__()), PermissionDeniedError)

    def test_works_without_permission_for_statuses(self) -> None:
        """Without permission to read the statuses, the catalog works, says so once, and seldom asks again.

        It notices when the permission is granted, and when it is revoked.
        """
        warnings, permission = logged_warnings(self), self.reading("service-status/web/")
        self.follow("web")
        self.assertEqual(self.passing(2.5 * PERMISSION_CHECK_S), [1])
        self.assertEqual((len(warnings), self.asked.count(permission.key)), (1, 3))
        self.member.answer("RoleGrantPermission", AuthRoleGrantPermissionRequest(name="ann", perm=permission), "root")
        self.cluster.advance(PERMISSION_CHECK_S)
        withdrawal = AuthRoleRevokePermissionRequest(role="ann", key=permission.key, range_end=permission.range_end)
        self.member.answer("RoleRevokePermission", withdrawal, "root")
        self.cluster.advance(2)
        self.assertEqual(self.shown, [{1: State.PASSING, 2: State.FAILING}, {1: State.PASSING}])
        advice = [each for each in warnings if "service-status/web/" in str(each)]
        self.assertEqual((len(advice), self.catalog.is_current), (2, True))


class OutageTests(CatalogCase):
    """The server refuses connections. The subclasses have other kinds of outages."""

    def setUp(self) -> None:
        super().setUp()
        self.register(1, 2, 3)
        self.register(4, reports=False)
        self.follow()

    def cut(self, seconds: float) -> None:
        self.cluster.stop(1)
        self.cluster.advance(seconds)

    def heal(self) -> None:
        self.cluster.down.clear()
        self.cluster.silent.clear()
        self.cluster.advance(3)

    def test_return(self) -> None:
        """Nothing changes if leases expire during an outage or just after it, and the instances return in time."""
        index = self.catalog.index("web")
        self.cut(20)
        self.expire(1, 4)
        self.assertFalse(self.catalog.is_current)
        self.heal()
        self.assertTrue(self.catalog.is_current)
        self.expire(2)
        self.cluster.advance(GRACE_S - 5)
        self.register(1, 2)
        self.register(4, reports=False)
        self.cluster.advance(2 * GRACE_S)
        self.assertEqual((self.shown, self.catalog.index("web")), ([], index))

    def test_dead(self) -> None:
        """An instance that does not return goes after the grace period. Later ones go when their leases expire."""
        self.cut(20)
        self.expire(1)
        self.heal()
        self.assertEqual(self.passing(GRACE_S + 1), [2, 3, 4])
        self.expire(2)
        self.assertEqual(self.passing(), [3, 4])

    def test_on_purpose(self) -> None:
        """What has no lease, fails, leaves or is disabled goes at once, and what has come and gone does not appear."""
        self.put("services/web/static", "10.0.0.1:5")
        self.cluster.pump()
        self.cut(20)
        self.delete("services/web/static")
        self.sicken(1)
        self.disable(2)
        self.register(6)
        self.expire(2, 3, 6)
        self.heal()
        self.assertEqual(self.passing(), [3, 4])
        self.register(3)
        self.expire(3)
        self.assertEqual(self.passing(), [4])

    def test_stop_afterwards(self) -> None:
        """A stop in the grace period counts at once, even if the lease is revoked in the same moment."""
        self.cut(20)
        self.heal()
        self.leave(1)
        self.expire(1)
        self.assertEqual((self.passing(), len(self.catalog.statuses("web"))), ([2, 3, 4], 3))

    @slow
    def test_flapping(self) -> None:
        """Further outages do not use up the grace period, nor begin it anew."""
        self.cut(20)
        self.expire(1)
        self.heal()
        self.cut(2 * GRACE_S)
        self.heal()
        self.assertEqual(self.passing(), [1, 2, 3, 4])
        for _ in range(int(GRACE_S)):
            self.cut(4)
            self.heal()
        self.assertEqual(self.passing(), [2, 3, 4])


class SilentOutageTests(OutageTests):
    """Packets are dropped."""

    def cut(self, seconds: float) -> None:
        self.cluster.silent.add(1)
        self.cluster.advance(seconds)


class SuspendTests(OutageTests):
    """The reader does not run, and then gets the events on its old connection."""

    def cut(self, seconds: float) -> None:
        self.cluster.reactor.rightNow += seconds


class CompactionTests(OutageTests):
    """The events of the outage cannot be read any more."""

    def heal(self) -> None:
        self.put("other", "1")
        self.compact(self.put("other", "2"))
        super().heal()


class OtherOutageTests(CatalogCase):
    def setUp(self) -> None:
        super().setUp()
        self.register(1, 2, 3)
        self.follow("", 1, 2, 3)

    def test_stop_during_outage(self) -> None:
        """An instance that has stopped and ended during an outage is not kept."""
        for server in (1, 2, 3):
            self.cluster.stop(server)
        self.cluster.advance(20)
        self.leave(1)
        self.expire(1, 2)
        self.cluster.down.clear()
        self.assertEqual(self.passing(3), [2, 3])

    def test_rolling_restart(self) -> None:
        """Changing to another server is no outage, so even an instance that leaves without a word goes at once."""
        for server in (1, 2, 3):
            self.cluster.stop(server)
            self.expire(server)
            self.assertEqual(self.passing(0.5), [1, 2, 3][server:])
            self.cluster.advance(5)
            self.cluster.down.clear()

    def test_silent_server(self) -> None:
        """The catalog moves from a silent server to another one long before a ping would notice."""
        self.cluster.silent.add(1)
        self.leave(1)
        self.assertEqual(self.passing(3.5), [2, 3])

    def test_short_outage(self) -> None:
        """After a short outage, the grace period is short, too."""
        self.cluster.reactor.rightNow += 4
        self.expire(1)
        self.assertEqual((self.passing(10), self.passing(5)), ([1, 2, 3], [2, 3]))

    def test_no_leader(self) -> None:
        """A server without a leader still answers, but is no contact with the cluster."""
        has_leader, watch = False, self.cluster.methods[WATCH.path].handler

        def refuse(call: Call) -> None:
            if not has_leader:
                raise NoLeaderError
            watch(call)

        self.cluster.replace(ServerMethod(WATCH, refuse))
        self.cluster.disconnect(1)
        self.cluster.advance(20)
        self.assertFalse(self.catalog.is_current)
        has_leader = True
        self.expire(1)
        self.assertEqual((self.passing(5), self.passing(GRACE_S)), ([1, 2, 3], [2, 3]))

    def test_restored_backup(self) -> None:
        """Instances that an older backup lacks get the grace period, and the index does not go back."""
        index = self.catalog.index("web")
        self.member.stop()
        self.member = self.cluster.member = ServingMember(clock=self.cluster.reactor)
        self.cluster.methods = {method.path: method for method in methods_for_keys(self.member.member)}
        self.cluster.disconnect(1)
        self.cluster.advance(GRACE_S - 5)
        self.register(1)
        self.assertEqual((self.passing(), self.passing(10)), ([1, 2, 3], [1]))
        self.assertGreater(self.catalog.index("web"), index)
