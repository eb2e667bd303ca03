"""Kubernetes keeps its objects in twistedkv as in etcd, also when the store or the API server is killed.

Each class runs the same tests on another store. One of the stores is etcd.
"""

import atexit
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import ClassVar

from twisted.trial.unittest import SynchronousTestCase

from tests.kubernetes.client import ApiError, KubernetesClient, Object
from tests.kubernetes.processes import ControlPlane
from tests.support.servers.launchers import mysql
from tests.support.servers.launchers.cluster import ClusterOfProcesses, Make, until
from tests.support.servers.launchers.postgresql import Server, connect
from tests.support.servers.launchers.processes import HANG_S, Etcd37Process, TwistedkvProcess

OBJECTS = 1000
THREADS = 16
PAGE = 100
WRITES = 50  # The number of acknowledged writes between two disturbances.
_EVENT_TTL = "--event-ttl=5s"
_COMPACTION_INTERVAL = "--etcd-compaction-interval=1s"
_CONSISTENT_READS = "apiserver_watch_cache_consistent_read_total"
_CACHES_FILLED = "apiserver_watch_cache_initializations_total"


def config_map(name: str, **metadata: object) -> Object:
    """A small object that no controller reacts to."""
    return {"metadata": {"name": name, **metadata}, "data": {"name": name}}


def names(objects: Iterable[Object]) -> list[str]:
    """The names of objects, in their order."""
    return [each["metadata"]["name"] for each in objects]


class SharedControlPlane:
    """The control plane for all tests of a class, because a start takes several seconds.

    It is stopped when another class needs one, or the process ends.
    """

    def __init__(self) -> None:
        self._owner: type | None = None
        self._control_plane: ControlPlane | None = None
        self._cleanup = ExitStack()
        atexit.register(self._cleanup.close)

    def get(self, owner: type, start: Callable[[ExitStack], ControlPlane]) -> ControlPlane:
        """Return the one of this class. Starts it if necessary, also if a test has left it incomplete."""
        if self._control_plane is None or self._owner is not owner or not self._control_plane.running:
            self._control_plane = None
            self._cleanup.close()
            self._control_plane, self._owner = start(self._cleanup), owner
        return self._control_plane


class Creator(threading.Thread):
    """Creates ``prefix-0``, ``prefix-1`` and so on, and repeats each request until the object exists."""

    def __init__(self, client: KubernetesClient, path: str, prefix: str) -> None:
        super().__init__(daemon=True)
        self.created: list[str] = []
        self.failure: BaseException | None = None
        self._client = client
        self._path = path
        self._prefix = prefix
        self._over = threading.Event()

    def run(self) -> None:
        try:
            while not self._over.is_set():
                name = f"{self._prefix}-{len(self.created)}"
                while not self._create(name):
                    self._over.wait(0.05)
                self.created.append(name)
        except BaseException as error:
            self.failure = error

    def wait_for(self, count: int) -> None:
        """Wait until it has created this many more objects."""
        wanted = len(self.created) + count
        until(f"{wanted} objects are created", lambda: self.failure is not None or len(self.created) >= wanted)

    def finish(self) -> list[str]:
        """Stop after the current object, and return the names of all."""
        self._over.set()
        self.join(HANG_S)
        if self.is_alive() or self.failure is not None:
            raise AssertionError(f"cannot create objects: {self.failure}")
        return self.created

    def _create(self, name: str) -> bool:
        try:
            self._client.create(self._path, config_map(name))
        except OSError, HTTPException:  # the API server is down
            return False
        except ApiError as error:
            if error.code == HTTPStatus.CONFLICT:  # an earlier request was carried out, but not answered
                return True
            if error.code < HTTPStatus.INTERNAL_SERVER_ERROR and error.code != HTTPStatus.TOO_MANY_REQUESTS:
                raise
            return False
        return True


class OneMemberTests(SynchronousTestCase):
    """A member on SQLite."""

    members: ClassVar[Sequence[Make]] = (TwistedkvProcess,)
    shared: ClassVar = SharedControlPlane()

    def setUp(self) -> None:
        """Create a namespace for this test."""
        self.control_plane = self.shared.get(type(self), self._start)
        self.client = KubernetesClient(self.control_plane.api_server)
        name = self._testMethodName.replace("_", "-").removeprefix("test-")
        self.client.create("/api/v1/namespaces", {"metadata": {"name": name}})
        self.path = f"/api/v1/namespaces/{name}/configmaps"

    def _start(self, cleanup: ExitStack) -> ControlPlane:
        directory = Path(cleanup.enter_context(TemporaryDirectory(prefix="twistedkv-kubernetes-")))
        store = ClusterOfProcesses(directory, self.members)
        self.choose_storage(store, cleanup)
        control_plane = ControlPlane(directory, store, [_EVENT_TTL])
        cleanup.callback(control_plane.kill)
        control_plane.start()
        return control_plane

    def choose_storage(self, store: ClusterOfProcesses, cleanup: ExitStack) -> None:
        """Give the members their databases, unless they use the default."""

    def each(self, function: Callable[[str], object], names: Sequence[str]) -> None:
        """Call a function for each name, by 16 threads."""
        with ThreadPoolExecutor(THREADS) as pool:
            for _ in pool.map(function, names):
                pass

    def create(self, count: int) -> list[str]:
        """Create objects, and return their names in order."""
        created = [f"object-{number:04}" for number in range(count)]
        self.each(lambda name: self.client.create(self.path, config_map(name)), created)
        return created

    def restart_api_server(self, *options: str) -> None:
        """Kill the API server, and start it with these options."""
        server = self.control_plane.api_server
        server.kill9()
        server.options = options
        server.start()
        self.client = KubernetesClient(server)  # the connections were closed

    def test_a_thousand_objects(self) -> None:
        """Objects are created, listed in pages, patched and deleted, and a watch has an event for each change."""
        watch = self.client.watch(self.path)
        self.addCleanup(watch.close)
        created = self.create(OBJECTS)
        pages = list(self.client.pages(self.path, PAGE))
        self.assertEqual([len(page["items"]) for page in pages], [PAGE] * (OBJECTS // PAGE))
        self.assertEqual(names(each for page in pages for each in page["items"]), created)
        self.assertEqual(len({page["metadata"]["resourceVersion"] for page in pages}), 1)
        self.each(lambda name: self.client.patch(f"{self.path}/{name}", {"data": {"patched": name}}), created)
        for each in self.client.get(self.path)["items"]:
            self.assertEqual(each["data"], dict.fromkeys(("name", "patched"), each["metadata"]["name"]))
        self.each(lambda name: self.client.delete(f"{self.path}/{name}"), created)
        events = watch.wait_for(lambda events: len(events) >= 3 * OBJECTS)
        for number, kind in enumerate(("ADDED", "MODIFIED", "DELETED")):
            part = events[number * OBJECTS : (number + 1) * OBJECTS]
            self.assertEqual({each["type"] for each in part}, {kind})
            self.assertEqual(sorted(names(each["object"] for each in part)), created)
        versions = [int(each["object"]["metadata"]["resourceVersion"]) for each in events]
        self.assertEqual(versions, sorted(set(versions)))
        self.assertEqual(self.client.get(self.path)["items"], [])

    def test_garbage_collection(self) -> None:
        """The controller manager deletes the objects whose owner was deleted, and no others."""
        owner = self.client.create(self.path, config_map("owner"))
        reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]}
        owned = [f"owned-{number}" for number in range(PAGE)]
        self.each(lambda name: self.client.create(self.path, config_map(name, ownerReferences=[reference])), owned)
        kept = self.create(PAGE)
        self.client.delete(f"{self.path}/owner")
        until("the owned objects are deleted", lambda: names(self.client.get(self.path)["items"]) == kept)

    def test_compaction(self) -> None:
        """The API server compacts the store. The next page of an older list is then refused as expired, and the list
        can be continued with newer objects."""
        created = self.create(2 * PAGE)
        self.addCleanup(self.restart_api_server, _EVENT_TTL)
        self.restart_api_server(_EVENT_TTL, _COMPACTION_INTERVAL)
        page = self.client.get(self.path, limit=PAGE)
        token = page["metadata"]["continue"]
        self.client.delete(f"{self.path}/{created[-1]}")
        refusals: list[ApiError] = []

        def refused() -> bool:
            try:
                self.client.get(self.path, limit=PAGE, **{"continue": token})
            except ApiError as error:
                refusals.append(error)
            return bool(refusals)

        until("the list is too old", refused)
        self.assertEqual((refusals[0].code, refusals[0].status["reason"]), (HTTPStatus.GONE, "Expired"))
        newer = refusals[0].status["metadata"]["continue"]
        rest = self.client.get(self.path, limit=PAGE, **{"continue": newer})
        self.assertEqual(names([*page["items"], *rest["items"]]), created[:-1])

    def test_watch_list(self) -> None:
        """A watch can begin with all objects that exist, and a bookmark after the last one."""
        created = self.create(PAGE)
        watch = self.client.watch(
            self.path, sendInitialEvents="true", resourceVersionMatch="NotOlderThan", allowWatchBookmarks="true"
        )
        self.addCleanup(watch.close)
        *added, bookmark = watch.wait_for(lambda events: len(events) > PAGE)
        self.assertEqual(sorted(names(each["object"] for each in added)), created)
        self.assertEqual({each["type"] for each in added}, {"ADDED"})
        self.assertEqual(bookmark["type"], "BOOKMARK")
        self.assertEqual(bookmark["object"]["metadata"]["annotations"], {"k8s.io/initial-events-end": "true"})

    def test_consistent_lists_from_the_cache(self) -> None:
        """The API server lists the newest objects from its cache. For that, the store must tell it the revisions at
        which nothing has changed there."""
        self.create(1)
        lists = 10  # each takes up to 0.1 s
        labels = '{fallback="%s",group="",resource="configmaps",success="true"}'
        before = self.client.metrics(_CONSISTENT_READS)
        for number in range(lists):
            self.client.create(self.path.replace("configmaps", "secrets"), {"metadata": {"name": f"other-{number}"}})
            self.assertEqual(len(self.client.get(self.path)["items"]), 1)
        after = self.client.metrics(_CONSISTENT_READS)
        self.assertGreaterEqual(after[labels % "false"] - before.get(labels % "false", 0), lists)
        self.assertEqual(after.get(labels % "true"), before.get(labels % "true"))

    def test_leases(self) -> None:
        """Events are deleted when their time is over, and the controller manager keeps its lease."""
        events = self.path.replace("configmaps", "events")
        involved = {"kind": "ConfigMap", "namespace": events.split("/")[4]}
        self.client.create(events, {"metadata": {"name": "event"}, "involvedObject": involved})
        self.assertEqual(names(self.client.get(events)["items"]), ["event"])
        lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
        before = self.client.get(lease)["spec"]
        until("the event is deleted", lambda: not self.client.get(events)["items"])
        until("the lease is renewed", lambda: self.client.get(lease)["spec"]["renewTime"] > before["renewTime"])
        self.assertEqual(self.client.get(lease)["spec"]["holderIdentity"], before["holderIdentity"])

    def test_killed_store(self) -> None:
        """If a member is killed, no object is lost. The API server's watches continue, or it would fill its caches
        again."""
        caches = self.client.metrics(_CACHES_FILLED)
        watch = self.client.watch(self.path)
        self.addCleanup(watch.close)
        creators = [Creator(self.client, self.path, f"object-{number}") for number in range(4)]
        for creator in creators:
            creator.start()
        for _ in self.control_plane.store.members:
            creators[0].wait_for(WRITES)
            leader = self.control_plane.store.leader()
            leader.kill9()
            leader.start()
        creators[0].wait_for(WRITES)
        created = sorted(name for creator in creators for name in creator.finish())
        self.assertEqual(sorted(names(self.client.get(self.path)["items"])), created)
        events = watch.wait_for(lambda events: len(events) >= len(created))
        self.assertEqual(sorted(names(each["object"] for each in events)), created)
        self.assertEqual(self.client.metrics(_CACHES_FILLED), caches)

    def test_killed_api_server(self) -> None:
        """If the API server is killed, no object is lost."""
        creators = [Creator(self.client, self.path, f"object-{number}") for number in range(4)]
        for creator in creators:
            creator.start()
        creators[0].wait_for(WRITES)
        self.restart_api_server(_EVENT_TTL)
        creators[0].wait_for(WRITES)
        created = sorted(name for creator in creators for name in creator.finish())
        self.assertEqual(sorted(names(self.client.get(self.path)["items"])), created)


class ThreeMembersTests(OneMemberTests):
    """Three members on SQLite."""

    members = (TwistedkvProcess,) * 3


class PostgreSQLTests(OneMemberTests):
    """A member that keeps everything in PostgreSQL."""

    def choose_storage(self, store: ClusterOfProcesses, cleanup: ExitStack) -> None:
        database = Server()
        cleanup.callback(database.remove)
        for member in store.members:
            with connect(database.url) as connection:
                connection.execute(f"CREATE DATABASE {member.name}")
            url = database.url.set(drivername="postgresql", database=member.name)
            member.options += ("--log-in-storage", f"--storage={url.render_as_string(hide_password=False)}")


class ThreeMembersInPostgreSQLTests(PostgreSQLTests):
    """Three members, each of which keeps everything in a database of its own."""

    members = (TwistedkvProcess,) * 3


class MySQLTests(OneMemberTests):
    """A member that keeps everything in MySQL."""

    def choose_storage(self, store: ClusterOfProcesses, cleanup: ExitStack) -> None:
        database = mysql.Server(settings=())  # the shared server is not durable enough for the log
        cleanup.callback(database.remove)
        for member in store.members:
            member.options += ("--log-in-storage", f"--storage={mysql.new_database(database.url)}")


class EtcdTests(OneMemberTests):
    """etcd, which shows that these tests expect the right results."""

    members: ClassVar[Sequence[Make]] = (Etcd37Process,)
