"""Two control planes share one member, as with Kamaji. One fills its quota, and the other notices nothing.

Kamaji gives each control plane a user without a password, a client certificate with that name, and a role that may read
and write ``/NAME/``. The API server gets that prefix, and does not compact. Source: clastix/kamaji,
``internal/datastore/etcd.go`` and ``internal/builders/controlplane/deployment.go``.
"""

from copy import copy
from dataclasses import replace
from itertools import count

from tests.kubernetes.client import ApiError, KubernetesClient, Object
from tests.kubernetes.processes import ApiServerProcess
from tests.support.clients.quotas import list_quotas, set_quota, use_of
from tests.support.clients.v3 import GrpcioClient
from tests.support.security.pki import issue_user_certificate
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import TLSFiles, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions
from twistedkv.pb.keys import prefix_range

LIMIT_BYTES = 2_000_000
OBJECT_BYTES = 50_000
_NAMESPACES = "/api/v1/namespaces"
_CONFIG_MAPS = f"{_NAMESPACES}/shop/configmaps"
_EVENTS = f"{_NAMESPACES}/shop/events"


def config_map(name: str, size_bytes: int = OBJECT_BYTES) -> Object:
    """An object of about this size."""
    return {"metadata": {"name": name}, "data": {"text": "x" * size_bytes}}


class TenantsTests(ServerCase):
    def setUp(self) -> None:
        """Start the member, and the API servers of the tenants "full" and "quiet", which have equal quotas."""
        super().setUp()
        (self.member,) = self.start(TwistedkvProcess)
        as_root = copy(self.member)
        as_root.tls = self.certificates_of("root")
        self.root: GrpcioClient = self.client(as_root)
        self.add_user("root")
        self.administer(pb.AuthEnableRequest())
        servers = [self.add_tenant("full"), self.add_tenant("quiet")]
        start_together(servers)
        self.full, self.quiet = map(KubernetesClient, servers)
        for tenant in (self.full, self.quiet):
            tenant.create(_NAMESPACES, {"metadata": {"name": "shop"}})

    def certificates_of(self, user: str) -> TLSFiles:
        """The member's certificates, with a client certificate for this user."""
        pair = issue_user_certificate(self.member.tls.ca.parent, user)
        return replace(self.member.tls, client_cert=pair.certificate, client_key=pair.key)

    def administer(self, request: object) -> object:
        """Make a call as root, which must succeed."""
        reply = self.root.call(request)
        self.assertEqual(reply.code, 0, reply.text)
        return reply.message

    def add_user(self, name: str) -> None:
        """Add a user with a role of the same name."""
        self.administer(pb.AuthUserAddRequest(name=name, options=UserAddOptions(no_password=True)))
        self.administer(pb.AuthRoleAddRequest(name=name))
        self.administer(pb.AuthUserGrantRoleRequest(user=name, role=name))

    def add_tenant(self, name: str) -> ApiServerProcess:
        """Add a user with a prefix and a quota, and create its API server."""
        self.add_user(name)
        prefix, end = prefix_range(f"/{name}/".encode())
        permission = Permission(permType=Permission.READWRITE, key=prefix, range_end=end)
        self.administer(pb.AuthRoleGrantPermissionRequest(name=name, perm=permission))
        self.assertEqual(set_quota(self.root, prefix=prefix, size_bytes=LIMIT_BYTES).text, "")
        options = [f"--etcd-prefix=/{name}", "--etcd-compaction-interval=0", "--event-ttl=5s"]
        server = ApiServerProcess(self.directory / name, self.certificates_of(name), [self.member], options)
        self.addCleanup(server.kill9)
        return server

    def fill(self) -> ApiError:
        """Create objects of the tenant "full", and return the first error."""
        for number in count():
            self.assertLess(number * OBJECT_BYTES, LIMIT_BYTES, "the quota does not hold")
            try:
                self.full.create(_CONFIG_MAPS, config_map(f"large-{number}"))
            except ApiError as error:
                return error
        raise AssertionError

    def assert_names_the_quota(self, error: ApiError) -> None:
        self.assertIn("quota", str(error))
        self.assertIn("/full/", str(error))

    def test_full_quota_affects_only_its_tenant(self) -> None:
        """The writes of a tenant whose quota is full are refused with the reason until the tenant deletes objects.

        The other tenant writes, watches and uses leases all the while, and there is no alarm.
        """
        watch = self.quiet.watch(_CONFIG_MAPS)
        self.addCleanup(watch.close)
        self.assert_names_the_quota(self.fill())
        _, used_bytes = use_of(self.root, b"/full/")
        self.assertTrue(LIMIT_BYTES - 2 * OBJECT_BYTES < used_bytes <= LIMIT_BYTES, used_bytes)

        names = [f"object-{number}" for number in range(10)]
        for name in names:
            self.assert_names_the_quota(self.assertRaises(ApiError, self.full.create, _CONFIG_MAPS, config_map(name)))
            self.quiet.create(_CONFIG_MAPS, config_map(name))
        events = watch.wait_for(lambda events: len(events) >= len(names))
        self.assertEqual([each["object"]["metadata"]["name"] for each in events], names)
        self.quiet.create(_EVENTS, {"metadata": {"name": "leased"}, "involvedObject": {"namespace": "shop"}})
        until("the lease of the event expires", lambda: not self.quiet.get(_EVENTS)["items"])
        self.assertEqual(list(self.administer(pb.AlarmRequest()).alarms), [])
        refused = {each.quota.prefix: each.use.refused for each in list_quotas(self.root).message.quotas}
        self.assertEqual(refused[b"/quiet/"], 0)
        self.assertGreater(refused[b"/full/"], len(names))

        growing = config_map("large-0", 3 * OBJECT_BYTES)
        self.assert_names_the_quota(self.assertRaises(ApiError, self.full.patch, f"{_CONFIG_MAPS}/large-0", growing))
        self.full.patch(f"{_CONFIG_MAPS}/large-0", config_map("large-0", OBJECT_BYTES // 2))
        self.full.delete(f"{_CONFIG_MAPS}/large-1")
        self.full.create(_CONFIG_MAPS, config_map("again"))
        self.assertEqual(self.full.get(f"{_CONFIG_MAPS}/again")["data"], config_map("again")["data"])

    def test_deleting_a_pod(self) -> None:
        """Kubernetes marks a pod before it deletes it, which needs room. Deleting a plain object makes that room."""
        pods, spec = f"{_NAMESPACES}/shop/pods", {"nodeName": "node", "containers": [{"name": "c", "image": "i"}]}
        self.full.create(f"{_NAMESPACES}/shop/serviceaccounts", {"metadata": {"name": "default"}})
        self.full.create(pods, {"metadata": {"name": "pod"}, "spec": spec})
        _, earlier_bytes = use_of(self.root, b"/full/")
        self.full.create(_CONFIG_MAPS, config_map("large"))
        self.assertEqual(set_quota(self.root, prefix=b"/full/", size_bytes=earlier_bytes + OBJECT_BYTES // 2).text, "")
        self.assert_names_the_quota(self.assertRaises(ApiError, self.full.delete, f"{pods}/pod"))
        self.full.delete(f"{_CONFIG_MAPS}/large")
        self.assertIn("deletionTimestamp", self.full.delete(f"{pods}/pod")["metadata"])
