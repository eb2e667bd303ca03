"""Plans, and the search for deleted keys, rely on details of the server. These tests compare them with etcd."""

from collections.abc import Sequence
from typing import ClassVar

from twisted.trial.unittest import TestCase

from tests.support.clients.library import client_of
from tests.support.clients.users import PASSWORD, enable_users
from tests.support.clientside.plans import apply_all, batches, omitted
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.production import AUTHENTICATION
from twistedkv.client import Client
from twistedkv.console.actions import latest
from twistedkv.console.encoding import base64_of
from twistedkv.console.history import deletions
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import NoSpaceError
from twistedkv.keyspace.plans import kinds
from twistedkv.keyspace.plans.executor import PlanExecutor, PlanStoppedError
from twistedkv.keyspace.plans.kinds import EVERYTHING, ValueEdit
from twistedkv.keyspace.plans.outcome import TransactionProbe
from twistedkv.keyspace.plans.plan import OmissionReason
from twistedkv.keyspace.plans.planner import LeasePolicy, Planner
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.kv_pb2 import KeyValue


def planner(kv: Client) -> Planner:
    return Planner(channel=kv.channel, leases=LeasePolicy(live=True), limit_bytes=None)


async def put_leased(kv: Client, key: bytes) -> int:
    """Write a key with a new lease, and return that."""
    lease = (await kv.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(TTL=3600))).ID
    await kv.call(methods.PUT, pb.PutRequest(key=key, lease=lease))
    return lease


async def delete_folder(kv: Client, prefix: bytes) -> None:
    await kv.call(methods.DELETE_RANGE, pb.DeleteRangeRequest(key=prefix, range_end=prefix_end(prefix)))


class Etcd35Tests(ServerCase, TestCase):
    kind: ClassVar[type[ServerProcess]] = EtcdProcess
    timeout = 600

    def server(self, options: Sequence[str] = ()) -> ServerProcess:
        return self.start(self.kind, options=options)[0]

    async def test_limits_and_ranges(self) -> None:
        """Small limits are found. The condition on a range notices a new key, and a lost response can be settled."""
        server = self.server(["--max-txn-ops", "10", "--max-request-bytes", "10000"])
        async with client_of(server) as kv:
            records = [KeyValue(key=b"a/%02d" % number, value=bytes(number * 100)) for number in range(30)]
            records += [KeyValue(key=b"a/large%d" % size, value=bytes(size)) for size in (10_000, 2_000_000)]
            plan = await kinds.plan_import(planner(kv), batches(*records))
            self.assertEqual(omitted(plan), {OmissionReason.TOO_LARGE: [b"a/large10000", b"a/large2000000"]})
            self.assertEqual((await apply_all(PlanExecutor(kv.channel, plan))).done, 30)

            plan = await kinds.plan_delete(planner(kv), b"a/")
            await kv.put("a/15x", "")
            with self.assertRaisesRegex(PlanStoppedError, "a/15x"):
                await apply_all(PlanExecutor(kv.channel, plan))

            plan = await kinds.plan_delete(planner(kv), b"a/")
            await kv.put("other", "")
            receipt = (await apply_all(PlanExecutor(kv.channel, plan))).receipt
            outcome = TransactionProbe(kv.channel, plan.units.request(plan.parts[0]), plan.revision)
            self.assertEqual(await outcome.applied_at(plan.revision), receipt.last_revision)
            undo = await kinds.plan_undo(planner(kv), receipt)
            self.assertEqual((await apply_all(PlanExecutor(kv.channel, undo))).done, 31)

    async def test_preview_raises_no_alarm(self) -> None:
        """A preview raises no alarm, even for a key with a lease whose name alone exceeds the quota."""
        async with client_of(self.server(["--quota-backend-bytes", "700000"])) as kv:
            await put_leased(kv, b"a/1")
            plan = await kinds.plan_copy(planner(kv), b"a/", b"b" * 700_000, EVERYTHING, moves=True)
            self.assertEqual(plan.count, 1)
            self.assertEqual(list((await kv.call(methods.ALARM, pb.AlarmRequest())).alarms), [])
            with self.assertRaises(NoSpaceError):
                await apply_all(PlanExecutor(kv.channel, plan))

    async def test_restricted_user(self) -> None:
        """Forbidden keys and leases are left out, and the plan outlives its token."""
        server = self.server()
        async with client_of(server) as kv:
            others = (b"a/own", b"read/", b"secret")
            edits = {b"a/new/" + key: ValueEdit(b"v", lease=await put_leased(kv, key)) for key in others}
            await kv.call(methods.ROLE_ADD, pb.AuthRoleAddRequest(name="ann"))
            for kind, prefix in ((Permission.READWRITE, b"a/"), (Permission.READ, b"read/")):
                permission = Permission(permType=kind, key=prefix, range_end=prefix_end(prefix))
                grant = pb.AuthRoleGrantPermissionRequest(name="ann", perm=permission)
                await kv.call(methods.ROLE_GRANT_PERMISSION, grant)
            await kv.call(methods.USER_ADD, pb.AuthUserAddRequest(name="ann", password=PASSWORD))
            await kv.call(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="ann", role="ann"))
            await enable_users(kv)
        async with (
            client_of(server, user="ann", password=PASSWORD) as kv,
            client_of(server, user="root", password=PASSWORD) as root,
        ):
            plan = await kinds.plan_edits(planner(kv), edits | {b"read/": ValueEdit(b"v")})
            self.assertEqual(omitted(plan), {OmissionReason.FORBIDDEN: [b"a/new/read/", b"a/new/secret", b"read/"]})
            ends_tokens = pb.AuthUserChangePasswordRequest(name="ann", password=PASSWORD)
            await root.call(methods.USER_CHANGE_PASSWORD, ends_tokens)
            self.assertEqual((await apply_all(PlanExecutor(kv.channel, plan))).done, 1)

    async def test_deleted_folder_with_a_lease(self) -> None:
        """A key with a lease does not keep a folder alive, and need not come back with it."""
        self.patch(deletions, "MAX_NAMES", 1)
        async with client_of(self.server()) as kv:
            await put_leased(kv, b"app/lock")
            for key in ("app/a/1", "app/b/1"):
                await kv.put(key, "")
            for prefix in (b"app/a/", b"app/b/"):
                await delete_folder(kv, prefix)
            search = {"deletedIn": base64_of(b"app/")}
            found = await latest.read_latest(ConsoleSession(kv.channel), search)
            self.assertEqual([each["isBack"] for each in found["changes"]], [False])

            await delete_folder(kv, b"app/")
            for key in ("app/a/1", "app/b/1"):
                await kv.put(key, "")
            found = await latest.read_latest(ConsoleSession(kv.channel), search)
            self.assertEqual([each["isBack"] for each in found["changes"]], [True])


class Etcd37Tests(Etcd35Tests):
    kind = Etcd37Process


class TwistedkvTests(Etcd35Tests):
    not_preset = (AUTHENTICATION,)
    kind = TwistedkvProcess
