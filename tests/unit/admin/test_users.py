"""The permissions of teams, and what happens to the users and roles that exist already."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.admin.users.creation import NewUser
from twistedkv.admin.users.teams import team_grants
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


class NewUserTests(MemoryClusterCase):
    def setUp(self):
        super().setUp()
        self.cluster.methods = dict(self.cluster.member.table.by_path)

        async def invite(call):  # a member in memory has no CA
            return InviteResponse().SerializeToString()

        self.cluster.replace(ServerMethod(methods.INVITE, replying(invite)))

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

    def test_again(self):
        """A second run changes nothing, and a third one adds a prefix."""
        self.assertIn("tkv auth enable", self.invite("shop", "shop/", services=["shop"]))
        before = self.call(methods.AUTH_STATUS, pb.AuthStatusRequest()).authRevision
        self.invite("shop", "shop/", services=["shop"])
        self.assertEqual(self.call(methods.AUTH_STATUS, pb.AuthStatusRequest()).authRevision, before)
        self.invite("shop", "cart/")
        self.assertLessEqual({(b"cart/", READWRITE), (b"shop/", READWRITE)}, set(self.permissions("shop")))

    def test_existing_role(self):
        """A role loses no permission, and the report names those that it had."""
        self.add_role("shop", {b"old/": READ, b"shop/": READ, b"services/": WRITE, b"service-status/": READWRITE})
        report = self.invite("shop", "shop/")
        self.assertIn("read old/", report)
        self.assertIn("write services/", report)
        found = dict(self.permissions("shop"))
        self.assertEqual(found[b"old/"], READ)
        self.assertEqual({found[key] for key in (b"shop/", b"services/", b"service-status/")}, {READWRITE})

    def test_role_of_others(self):
        """The users of an unrelated role do not get the team's keys, and root is no team."""
        self.add_role("shop", {})
        self.call(methods.USER_ADD, pb.AuthUserAddRequest(name="ann", options=UserAddOptions(no_password=True)))
        self.call(methods.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="ann", role="shop"))
        self.assertIn("ann", self.refusal("shop", "shop/"))
        self.refusal("root", "shop/")
        self.assertEqual(self.permissions("shop"), [])
        self.assertEqual(self.call(methods.USER_LIST, pb.AuthUserListRequest()).users, ["ann"])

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
