"""The permissions of teams, and what happens to the users and roles that exist already."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.admin.users.creation import NewUser
from twistedkv.admin.users.roles import MARK, delete_user, grant_permission
from twistedkv.admin.users.teams import summarize, team_grants
from twistedkv.agent.supervisor.restarts import RESTARTS, group_of
from twistedkv.errors import KVError, NoSpaceError
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions
from twistedkv.pb.certificates_pb2 import InviteResponse
from twistedkv.pb.keys import prefix_end
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.server.replies import replying

READ, WRITE, READWRITE = Permission.READ, Permission.WRITE, Permission.READWRITE


class SummaryTests(SynchronousTestCase):
    def permissions(self, prefixes, services, **options):
        grants = team_grants(prefixes, services, **options)
        return [MARK, *(Permission(permType=each.kind, key=each.keys[0], range_end=each.keys[1]) for each in grants)]

    def test_what_was_asked_for(self):
        """Nothing else is left of the permissions of prefixes and services."""
        found = summarize(self.permissions(["teams/shop", "shop:", "consul/agents/n1/"], ["web"]))
        prefixes = [("Prefix", name) for name in (b"consul/agents/n1/", b"shop:", b"teams/shop/")]
        self.assertEqual(found, ([*prefixes, ("Service", b"web")], []))
        found = summarize(self.permissions(["a/"], [], is_read_only=True))
        self.assertEqual(found, ([("Read-only prefix", b"a/")], []))

    def test_other_permissions(self):
        """They stay, also if they resemble those of a team."""
        others = [
            Permission(permType=READWRITE, key=b"b/", range_end=b"b0"),
            Permission(permType=READWRITE, key=b"a/", range_end=b"z"),
            Permission(permType=WRITE, key=b"services/", range_end=b"services0"),
            Permission(key=b"\xff"),
        ]
        self.assertEqual(summarize([*self.permissions(["a/"], []), *others]), ([("Prefix", b"a/")], others))

    def test_revoked_permission(self):
        """A service that has lost one of its permissions is not shown as complete."""
        permissions = self.permissions([], ["web"])
        for index in range(1, len(permissions)):
            left = permissions[:index] + permissions[index + 1 :]
            self.assertEqual(summarize(left), ([], left))


class GrantTests(SynchronousTestCase):
    def may_write(self, prefix, key):
        return any(key.encode().startswith(each.prefix) for each in team_grants([prefix], []) if each.kind != READ)

    def test_prefix(self):
        """A prefix covers its keys and their restart locks, but not those of a name that merely starts with it."""
        for prefix, own, foreign in (
            ("shop", ["shop/", "shop/web/"], ["shopping/", "shop-eu/"]),
            ("/teams/shop/", ["/teams/shop/", "/teams/shop/web/eu/"], ["/teams/", "/teams/shopping/"]),
            ("shop:", ["shop:", "shop:web/"], ["shop/", "shopping:"]),
        ):
            for folder in own + foreign:
                self.assertEqual(self.may_write(prefix, f"{folder}a"), folder in own, folder)
                self.assertEqual(self.may_write(prefix, f"{RESTARTS}{group_of(folder)}/1"), folder in own, folder)

    def test_agent(self):
        """An agent may also write its own node, and read the others without a conflict between the agents."""
        self.assertEqual(
            [self.may_write("consul/agents/n1/", f"consul/nodes/{name}/a") for name in ("n1", "n2")], [True, False]
        )
        own, other = (team_grants([f"consul/agents/{name}/"], []) for name in ("n1", "n2"))
        self.assertIn((b"consul/nodes/", Permission.READ), [(grant.prefix, grant.kind) for grant in own])
        permissions = [Permission(permType=each.kind, key=each.keys[0], range_end=each.keys[1]) for each in other]
        self.assertFalse(any(grant.conflicts_with(each) for grant in own for each in permissions))

    def test_agent_with_keys(self):
        """A prefix comes with its flags and locks. Only agents get the sessions, which are no conflict."""
        own = {b"consul/key-attributes/a/", b"consul/key-locks/a/"}
        for prefixes, expected in ((["a"], own), (["consul/agents/n1/"], {b"consul/sessions/"})):
            granted = {grant.prefix for grant in team_grants(prefixes, [])}
            self.assertEqual({each for each in granted if each.startswith((b"consul/key", b"consul/s"))}, expected)
        first, second = (team_grants([name, f"consul/agents/{name}/"], []) for name in "ab")
        permissions = [Permission(permType=each.kind, key=each.keys[0], range_end=each.keys[1]) for each in second]
        self.assertFalse(any(grant.conflicts_with(each) for grant in first for each in permissions))

    def test_refused(self):
        """No team gets all keys, or the keys of other teams' services."""
        for prefix in ("", " ", "/", "services", "services/shop/", "service-", "service-status/", "service-restarts"):
            self.assertRaises(ValueError, team_grants, [prefix], [])
        for service in ("", "Shop", "shop/a"):
            self.assertRaises(ValueError, team_grants, [], [service])


class UsersCase(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.member.answer("UserAdd", pb.AuthUserAddRequest(name="root", password="pw"))
        self.member.answer("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
        self.member.answer("AuthEnable", pb.AuthEnableRequest())
        self.cluster.methods = dict(self.cluster.member.table.by_path)

        async def invite(call):  # a member in memory has no CA
            return InviteResponse().SerializeToString()

        self.cluster.replace(ServerMethod(methods.INVITE, replying(invite)))

    def channel(self):
        return super().channel(user="root", password="pw")

    def revision(self):
        return self.member.applier.auth.revision

    def roles(self):
        return list(self.call(methods.ROLE_LIST, pb.AuthRoleListRequest()).roles)

    def add_user(self, name, role):
        self.call(methods.USER_ADD, pb.AuthUserAddRequest(name=name, options=UserAddOptions(no_password=True)))
        self.call(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=role))

    def call(self, method, request):
        return self.run_now(self.channel().unary(method, request))

    def invite(self, name, *prefixes, services=()):
        report = []
        self.run_now(NewUser(self.channel(), name, team_grants(prefixes, services), report.append).invite())
        return "\n".join(report)

    def refusal(self, name, prefix):
        user = NewUser(self.channel(), name, team_grants([prefix], []), [].append)
        return self.failureResultOf(self.begin(user.invite()), KVError).value.text

    def add_role(self, name, permissions):
        self.call(methods.ROLE_ADD, pb.AuthRoleAddRequest(name=name))
        for key, kind in permissions.items():
            perm = Permission(permType=kind, key=key, range_end=prefix_end(key))
            self.call(methods.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name=name, perm=perm))

    def permissions(self, role):
        return [
            (each.key, each.permType) for each in self.call(methods.ROLE_GET, pb.AuthRoleGetRequest(role=role)).perm
        ]


class LeastRightsTests(UsersCase):
    def inviting(self, name, *roles, ttl_s=0):
        grants = team_grants(["shop/"], [], is_read_only=True)
        return self.begin(NewUser(self.channel(), name, grants, [].append, roles, is_read_only=True).invite(ttl_s))

    def test_read_only_with_a_role(self):
        self.add_role("common", {b"common/": READ})
        for _ in range(2):
            self.successResultOf(self.inviting("ci", "common"))
        self.assertEqual(self.call(methods.USER_GET, pb.AuthUserGetRequest(name="ci")).roles, ["ci", "common"])
        self.assertIn((b"shop/", READ), self.permissions("ci"))
        self.assertEqual({kind for _, kind in self.permissions("ci")}, {READ})

    def test_refusals_change_nothing(self):
        """A missing role is refused, as are a role or an existing user that can write, and a server without TTLs."""
        self.invite("writer", "other/")
        before = self.revision()
        for arguments in (("ci", "missing"), ("ci", "writer"), ("ci", "root"), ("writer",)):
            self.failureResultOf(self.inviting(*arguments), KVError)
        self.failureResultOf(self.inviting("ci", ttl_s=60), KVError)
        self.assertEqual(self.revision(), before)

    def test_role_without_authentication(self):
        self.add_role("common", {b"common/": READ})
        self.call(methods.AUTH_DISABLE, pb.AuthDisableRequest())
        self.failureResultOf(self.begin(NewUser(self.channel(), "ci", [], [].append, ["common"]).invite()), KVError)


class NewUserTests(UsersCase):
    def test_without_authentication(self):
        """Permissions that would not be enforced are refused. A workload has no access, so it can be prepared."""
        self.call(methods.AUTH_DISABLE, pb.AuthDisableRequest())
        before, workload = self.revision(), "spiffe://example.org/web"
        for grants in (team_grants(["shop/"], []), team_grants([], ["shop"])):
            shop, web = (NewUser(self.channel(), name, grants, [].append) for name in ("shop", workload))
            for work in (shop.invite(), shop.complete(), shop.create("pw"), web.invite()):
                self.failureResultOf(self.begin(work), KVError)
        self.assertEqual(self.revision(), before)
        self.invite("shop")
        self.run_now(web.complete())
        self.assertEqual(self.roles(), [workload])

    def test_role_of_nobody(self):
        """An existing role is not granted, even if it is empty, or was revoked from this user."""
        self.add_role("empty", {})
        self.add_role("old", {b"old/": READWRITE})
        self.invite("shop", "shop/")
        self.call(methods.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="shop", role="shop"))
        before = self.revision()
        for name in ("empty", "old", "shop"):
            self.refusal(name, "new/")
        self.assertEqual(self.revision(), before)

    def test_again(self):
        """A second run changes nothing, and a third one adds a prefix."""
        self.invite("shop", "shop/", services=["shop"])
        before = self.call(methods.AUTH_STATUS, pb.AuthStatusRequest()).authRevision
        self.invite("shop", "shop/", services=["shop"])
        self.assertEqual(self.call(methods.AUTH_STATUS, pb.AuthStatusRequest()).authRevision, before)
        self.invite("shop", "cart/")
        self.assertLessEqual({(b"cart/", READWRITE), (b"shop/", READWRITE)}, set(self.permissions("shop")))

    def test_existing_role(self):
        """A role loses no permission, and the report names those that it had."""
        self.add_role("shop", {b"old/": READ, b"shop/": READ, b"services/": WRITE, b"service-status/": READWRITE})
        self.add_user("shop", "shop")
        report = self.invite("shop", "shop/")
        self.assertIn("read old/", report)
        self.assertIn("write services/", report)
        found = dict(self.permissions("shop"))
        self.assertEqual(found[b"old/"], READ)
        self.assertEqual({found[key] for key in (b"shop/", b"services/", b"service-status/")}, {READWRITE})

    def test_role_of_others(self):
        """The users of an unrelated role do not get the team's keys, and root is no team."""
        self.add_role("shop", {})
        self.add_user("ann", "shop")
        self.assertIn("ann", self.refusal("shop", "shop/"))
        self.refusal("root", "shop/")
        self.assertEqual(self.permissions("shop"), [])
        self.assertEqual(self.call(methods.USER_LIST, pb.AuthUserListRequest()).users, ["ann", "root"])

    def test_overlap(self):
        """The report names another team only if the two share a prefix or a service."""
        self.invite("shop", "teams/shop/", services=["shop"])
        self.assertNotIn("role shop", self.invite("mail", "teams/shopping/", services=["shop-mail"]))
        self.assertIn("role shop", self.invite("all", "teams/"))
        self.assertIn("role shop", self.invite("twin", services=["shop"]))

    def test_failure(self):
        """A second run completes one that has failed at any step."""
        self.invite("whole", "shop/")
        for number, method in enumerate((methods.ROLE_ADD, methods.ROLE_GRANT_PERMISSION, methods.USER_GRANT_ROLE)):
            name, working = f"team{number}", dict(self.cluster.methods)

            def refuse(call):
                raise NoSpaceError

            self.cluster.replace(ServerMethod(method, refuse))
            self.assertIn("incomplete", self.refusal(name, "shop/"))
            self.cluster.methods = working
            self.invite(name, "shop/")
            self.assertEqual(self.permissions(name), self.permissions("whole"))
            self.assertEqual(self.call(methods.USER_GET, pb.AuthUserGetRequest(name=name)).roles, [name])


class DeletionTests(UsersCase):
    def delete(self, name):
        self.run_now(delete_user(self.channel(), pb.AuthUserDeleteRequest(name=name)))

    def test_role_of_the_invitation(self):
        """A later user of the same name has only its own prefix."""
        self.invite("deploy", "shop/")
        self.invite("deploy", "cart/")
        self.delete("deploy")
        self.assertEqual(self.roles(), [])
        self.invite("deploy", "blog/")
        self.assertEqual({b"shop/", b"cart/", b"blog/"} & set(dict(self.permissions("deploy"))), {b"blog/"})

    def test_role_that_others_have(self):
        self.invite("shop", "shop/")
        self.add_user("ann", "shop")
        self.delete("shop")
        self.assertEqual(self.roles(), ["shop"])

    def test_role_of_an_administrator(self):
        """It stays, even if it has the user's name and all permissions of an invitation."""
        self.add_role("shop", {})
        self.add_user("shop", "shop")
        self.invite("shop", "shop/")
        self.delete("shop")
        self.assertEqual(self.roles(), ["shop"])


class PermissionTests(UsersCase):
    def grant(self, kind, key, range_end=b""):
        perm = Permission(permType=kind, key=key, range_end=range_end)
        return self.begin(grant_permission(self.channel(), pb.AuthRoleGrantPermissionRequest(name="ci", perm=perm)))

    def test_replaced(self):
        """A permission replaces all for the same keys, also behind another one that starts at the same key."""
        self.add_role("ci", {})
        self.successResultOf(self.grant(READ, b"/app"))
        duplicate = Permission(permType=READWRITE, key=b"/app", range_end=b"/apq")
        for kind in (READ, WRITE):
            for _ in range(2):
                self.call(methods.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="ci", perm=duplicate))
            self.successResultOf(self.grant(kind, b"/app", b"/apq"))
            self.assertEqual(self.permissions("ci"), [(b"/app", READ), (b"/app", kind)])

    def test_replaced_in_one_step(self):
        """Where the server replaces the permission, the role's users can read all the time."""
        self.add_role("ci", {b"a/": READWRITE})
        before = self.revision()
        self.successResultOf(self.grant(READ, b"a/", b"a0"))
        self.assertEqual((self.permissions("ci"), self.revision()), ([(b"a/", READ)], before + 1))

    def test_script_of_grants_can_be_repeated(self):
        self.add_role("ci", {b"a/1/": READ, b"a/": READWRITE})
        before = self.permissions("ci")
        self.successResultOf(self.grant(READ, b"a/1/", b"a/10"))
        self.assertEqual(self.permissions("ci"), before)

    def test_within_a_wider_permission(self):
        """A grant that cannot take the access away is refused. One that adds access is not."""
        self.add_role("ci", {b"a/": READWRITE, b"b/": WRITE, b"b/1/": READWRITE})
        before = self.revision()
        for grant in ((READ, b"a/1"), (READ, b"a/1/", b"a/10"), (WRITE, b"a/1"), (READ, b"b/1/", b"b/10")):
            self.failureResultOf(self.grant(*grant), KVError)
        self.assertEqual(self.revision(), before)
        for grant in ((READ, b"b/2"), (READ, b"b/2"), (READ, b"\0", b"\0"), (READWRITE, b"a/1")):
            self.successResultOf(self.grant(*grant))
