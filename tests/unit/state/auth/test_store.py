"""Users, roles and the entries that change them; texts and rules are etcd's."""

import base64

from google.protobuf.message import Message
from twisted.trial.unittest import SynchronousTestCase

from twistedkv import errors
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, Role, UserAddOptions
from twistedkv.state.auth.caller import Caller
from twistedkv.state.auth.store import AuthStore, UserPermissions
from twistedkv.storage.backend import Bucket

_HASH = base64.b64encode(b"$2b$hash").decode()


class AuthStoreTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.records: dict[Bucket, dict[bytes, bytes]] = {
            Bucket.AUTH: {},
            Bucket.AUTH_USERS: {},
            Bucket.AUTH_ROLES: {},
        }
        self.store = AuthStore(self.record)

    def record(self, bucket: Bucket, key: bytes, value: bytes | None) -> None:
        if value is None:
            del self.records[bucket][key]
        else:
            self.records[bucket][key] = value

    def apply(self, *requests: Message) -> Message:
        return [self.store.apply(request) for request in requests][-1]

    def refuse(self, error: type[Exception], request: Message) -> None:
        before = {bucket: dict(records) for bucket, records in self.records.items()}
        self.assertRaises(error, self.store.apply, request)
        self.assertEqual(self.records, before)

    def with_users(self) -> None:
        """root, and alice with the role r: READ [a, b), WRITE c."""
        self.apply(
            pb.AuthUserAddRequest(name="root", hashedPassword=_HASH),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthUserAddRequest(name="alice", hashedPassword=_HASH),
            pb.AuthRoleAddRequest(name="r"),
            pb.AuthRoleGrantPermissionRequest(name="r", perm=Permission(key=b"a", range_end=b"b")),
            pb.AuthRoleGrantPermissionRequest(name="r", perm=Permission(permType=Permission.WRITE, key=b"c")),
            pb.AuthUserGrantRoleRequest(user="alice", role="r"),
        )

    def caller(self, name: str) -> Caller:
        return Caller(name, self.store.revision)

    def test_the_memory_is_the_same_after_a_restart_and_is_freed_by_deletions(self):
        self.with_users()
        self.apply(pb.AuthUserChangePasswordRequest(name="alice", hashedPassword="abcd" * 9))
        restored = AuthStore(self.record)
        restored.restore(AuthStore(self.record, *self.records.values()))
        self.assertEqual(restored.memory_bytes, self.store.memory_bytes)
        restored.permissions(self.caller("alice"))
        self.assertGreater(restored.memory_bytes, self.store.memory_bytes)
        restored.apply(pb.AuthRoleDeleteRequest(role="r"))
        self.assertFalse(restored.has_role("alice", "r"))
        for name in ("alice", "root"):
            restored.apply(pb.AuthUserDeleteRequest(name=name))
        self.assertEqual(restored.memory_bytes, 0)

    def test_users_with_the_same_roles_share_their_permissions(self):
        self.with_users()
        self.apply(pb.AuthUserAddRequest(name="bob"), pb.AuthUserGrantRoleRequest(user="bob", role="r"))
        self.assertIs(self.store.permissions(self.caller("alice")), self.store.permissions(self.caller("bob")))
        self.apply(pb.AuthUserDeleteRequest(name="alice"), pb.AuthRoleDeleteRequest(role="r"))
        self.assertFalse(self.store.has_role("bob", "r"))

    def test_a_change_names_the_users_who_may_have_gained_or_lost_access(self):
        self.with_users()
        affected = []
        self.store.on_changed.append(lambda: affected.append(set(self.store.affected_users)))
        self.apply(pb.AuthUserAddRequest(name="bob"), pb.AuthRoleAddRequest(name="s"))
        self.apply(pb.AuthUserDeleteRequest(name="bob"), pb.AuthEnableRequest())
        self.store.restore(AuthStore(self.record, users={b"eve": b""}))
        self.assertEqual(affected, [{"bob"}, set(), {"bob"}, {"root", "alice"}, {"root", "alice", "eve"}])

    def test_the_cached_permissions_are_limited(self):
        large = Permission(key=bytes(1 << 20))
        self.apply(pb.AuthRoleAddRequest(name="all"), pb.AuthRoleGrantPermissionRequest(name="all", perm=large))
        names = [str(number) for number in range(40)]
        for name in names:
            self.apply(pb.AuthUserAddRequest(name=name), pb.AuthRoleAddRequest(name=name))
            self.apply(*(pb.AuthUserGrantRoleRequest(user=name, role=role) for role in (name, "all")))
        for name in names:
            self.assertTrue(self.store.permissions(self.caller(name)).read.covers(large.key, b""))
        self.assertLess(self.store.memory_bytes, 16 << 20)

    def test_everything_is_allowed_while_disabled(self) -> None:
        """Without authentication nobody needs a name."""
        self.with_users()
        self.store.check_read(Caller(), b"x", b"\0")
        self.store.check_write(Caller(), b"x")
        self.store.check_admin(Caller())

    def test_permissions(self) -> None:
        """Users may do what their roles allow, and root everything."""
        self.with_users()
        self.apply(pb.AuthEnableRequest())
        alice = self.caller("alice")
        self.store.check_read(alice, b"a", b"b")
        self.store.check_write(alice, b"c")
        for check, key in (
            (self.store.check_read, b"c"),
            (self.store.check_write, b"a"),
            (self.store.check_read, b"b"),
        ):
            self.assertRaises(errors.PermissionDeniedError, check, alice, key)
        self.assertRaises(errors.PermissionDeniedError, self.store.check_admin, alice)
        self.assertRaises(errors.UserNotFoundError, self.store.check_admin, self.caller("nobody"))
        self.store.check_write(self.caller("root"), b"\0", b"\0")
        self.store.check_admin(self.caller("root"))
        self.assertRaises(errors.UserEmptyError, self.store.check_read, Caller(), b"a")
        self.assertRaises(errors.PermissionDeniedError, self.store.check_read, self.caller("nobody"), b"a")

    def test_old_revision(self) -> None:
        """A request that was checked before the last change is refused."""
        self.with_users()
        self.apply(pb.AuthEnableRequest())
        before = self.caller("alice")
        self.apply(pb.AuthRoleRevokePermissionRequest(role="r", key=b"c"))
        self.assertRaises(errors.OldAuthRevisionError, self.store.check_read, before, b"a")
        self.assertRaises(errors.PermissionDeniedError, self.store.check_write, self.caller("alice"), b"c")

    def test_revision_counts_changes(self) -> None:
        """Each change raises the revision, but not enabling, and not granting a role again."""
        self.assertEqual(self.store.revision, 1)
        self.with_users()
        self.assertEqual(self.store.revision, 8)
        self.apply(pb.AuthEnableRequest(), pb.AuthEnableRequest(), pb.AuthUserGrantRoleRequest(user="alice", role="r"))
        self.assertEqual(self.apply(pb.AuthStatusRequest()), pb.AuthStatusResponse(enabled=True, authRevision=8))
        self.apply(pb.AuthDisableRequest(), pb.AuthDisableRequest())
        self.assertEqual(self.store.revision, 9)

    def test_enabling_needs_root(self) -> None:
        """Authentication needs the user root with the role root."""
        self.refuse(errors.RootUserNotFoundError, pb.AuthEnableRequest())
        self.apply(pb.AuthUserAddRequest(name="root", hashedPassword=_HASH))
        self.refuse(errors.RootRoleNotGrantedError, pb.AuthEnableRequest())
        self.apply(pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthEnableRequest())
        self.refuse(errors.InvalidAuthManagementError, pb.AuthUserDeleteRequest(name="root"))
        self.refuse(errors.InvalidAuthManagementError, pb.AuthUserRevokeRoleRequest(name="root", role="root"))
        self.refuse(errors.InvalidAuthManagementError, pb.AuthRoleDeleteRequest(role="root"))

    def test_refusals(self) -> None:
        """What does not exist, exists already or has no name."""
        self.with_users()
        for error, request in (
            (errors.UserEmptyError, pb.AuthUserAddRequest()),
            (errors.UserExistsError, pb.AuthUserAddRequest(name="alice")),
            (errors.NoPasswordError, pb.AuthUserAddRequest(name="bob", hashedPassword="?")),
            (errors.RPCError, pb.AuthUserAddRequest(name="bob", password="plain, as etcd 3.4 wrote it")),
            (TypeError, pb.PutRequest()),
            (errors.UserNotFoundError, pb.AuthUserDeleteRequest(name="bob")),
            (errors.UserNotFoundError, pb.AuthUserGetRequest(name="bob")),
            (errors.UserNotFoundError, pb.AuthUserChangePasswordRequest(name="bob")),
            (errors.UserNotFoundError, pb.AuthUserGrantRoleRequest(user="bob", role="r")),
            (errors.RoleNotFoundError, pb.AuthUserGrantRoleRequest(user="alice", role="s")),
            (errors.RoleNotGrantedError, pb.AuthUserRevokeRoleRequest(name="alice", role="s")),
            (errors.RoleEmptyError, pb.AuthRoleAddRequest()),
            (errors.RoleExistsError, pb.AuthRoleAddRequest(name="r")),
            (errors.RoleNotFoundError, pb.AuthRoleDeleteRequest(role="s")),
            (errors.RoleNotFoundError, pb.AuthRoleGetRequest(role="s")),
            (errors.PermissionNotGivenError, pb.AuthRoleGrantPermissionRequest(name="r")),
            (
                errors.InvalidAuthManagementError,
                pb.AuthRoleGrantPermissionRequest(name="r", perm=Permission(key=b"b", range_end=b"a")),
            ),
            (errors.RoleNotFoundError, pb.AuthRoleGrantPermissionRequest(name="s", perm=Permission(key=b"b"))),
            (errors.PermissionNotGrantedError, pb.AuthRoleRevokePermissionRequest(role="r", key=b"a")),
        ):
            self.refuse(error, request)

    def test_revoked_role(self) -> None:
        """A user loses the permissions of a revoked role, and stays a user."""
        self.with_users()
        self.apply(pb.AuthEnableRequest(), pb.AuthUserRevokeRoleRequest(name="alice", role="r"))
        self.assertRaises(errors.PermissionDeniedError, self.store.check_read, self.caller("alice"), b"a")
        self.assertEqual(self.apply(pb.AuthUserListRequest()).users, ["alice", "root"])

    def test_requests_of_the_member(self) -> None:
        """A member makes its own requests as root while authentication is enabled."""
        self.with_users()
        self.assertEqual(self.store.member, Caller())
        self.apply(pb.AuthEnableRequest())
        self.assertEqual(self.store.member, self.caller("root"))

    def test_restore(self) -> None:
        """A snapshot replaces users and cached permissions, and listeners are told."""
        self.with_users()
        self.apply(pb.AuthEnableRequest())
        alice, told = self.caller("alice"), list[object]()
        self.store.check_read(alice, b"a")
        self.store.on_changed.append(lambda: told.append(self.store.find("alice")))
        self.store.restore(AuthStore(self.record, self.records[Bucket.AUTH]))
        self.assertEqual(told, [None])
        self.assertRaises(errors.PermissionDeniedError, self.store.check_read, alice, b"a")

    def test_restore_ends_logins(self) -> None:
        """A snapshot ends the logins of the users whose password it changes, and of no others."""
        self.with_users()
        later = AuthStore(self.record, self.records[Bucket.AUTH], self.records[Bucket.AUTH_USERS])
        later.apply(pb.AuthUserChangePasswordRequest(name="alice", hashedPassword="b3RoZXI="))
        ended: list[str] = []
        self.store.on_password_changed.append(ended.append)
        self.store.restore(later)
        self.assertEqual(ended, ["alice"])

    def test_deleted_role_is_revoked_from_users(self) -> None:
        """After a role was deleted, nobody has it, also not when it is made again."""
        self.with_users()
        self.apply(pb.AuthRoleDeleteRequest(role="r"), pb.AuthRoleAddRequest(name="r"))
        self.assertEqual(self.apply(pb.AuthUserGetRequest(name="alice")), pb.AuthUserGetResponse())
        self.assertEqual(self.apply(pb.AuthRoleListRequest()), pb.AuthRoleListResponse(roles=["r"]))

    def test_granting_again_changes_the_type(self) -> None:
        """The same range is not listed twice."""
        self.with_users()
        self.apply(
            pb.AuthRoleGrantPermissionRequest(
                name="r", perm=Permission(permType=Permission.READWRITE, key=b"a", range_end=b"b")
            )
        )
        self.assertEqual(
            [(each.permType, each.key) for each in self.apply(pb.AuthRoleGetRequest(role="r")).perm],
            [(Permission.READWRITE, b"a"), (Permission.WRITE, b"c")],
        )

    def test_role_root(self) -> None:
        """The role root has all permissions, whatever was granted to it."""
        self.apply(pb.AuthRoleAddRequest(name="root"))
        everything = Permission(permType=Permission.READWRITE, range_end=b"\0")
        self.apply(pb.AuthRoleGrantPermissionRequest(name="root", perm=Permission(permType=Permission.READ, key=b"a")))
        self.assertEqual(list(self.apply(pb.AuthRoleGetRequest(role="root")).perm), [everything])

    def test_login(self) -> None:
        """Only users with a password may log in, and only while authentication is enabled."""
        self.with_users()
        self.assertRaises(errors.AuthNotEnabledError, self.store.check_login, "alice")
        self.apply(pb.AuthUserAddRequest(name="cn", options=UserAddOptions(no_password=True)), pb.AuthEnableRequest())
        self.store.check_login("alice")
        for name in ("cn", "nobody"):
            self.assertRaises(errors.AuthFailedError, self.store.check_login, name)

    def test_restart(self) -> None:
        """The records contain everything."""
        self.with_users()
        self.apply(pb.AuthEnableRequest())
        again = AuthStore(
            self.record,
            self.records[Bucket.AUTH],
            self.records[Bucket.AUTH_USERS],
            self.records[Bucket.AUTH_ROLES],
        )
        self.assertEqual((again.enabled, again.revision), (True, self.store.revision))
        again.check_write(self.caller("alice"), b"c")
        self.assertRaises(errors.PermissionDeniedError, again.check_write, self.caller("alice"), b"d")

    def test_password_changes_end_logins(self) -> None:
        """A new password and the end of a user end its logins."""
        self.with_users()
        told: list[str] = []
        self.store.on_password_changed.append(told.append)
        self.apply(
            pb.AuthUserChangePasswordRequest(name="alice", hashedPassword=_HASH), pb.AuthUserDeleteRequest(name="alice")
        )
        self.assertEqual(told, ["alice", "alice"])


class PermissionsTests(SynchronousTestCase):
    def test_permission_types(self) -> None:
        """READ, WRITE and READWRITE of several roles are kept apart."""
        roles = [
            Role(keyPermission=[Permission(permType=Permission.READ, key=b"r")]),
            Role(
                keyPermission=[
                    Permission(permType=Permission.WRITE, key=b"w"),
                    Permission(permType=Permission.READWRITE, key=b"x"),
                ]
            ),
        ]
        read, write = UserPermissions.of(roles)
        self.assertEqual([read.covers(key, b"") for key in (b"r", b"w", b"x")], [True, False, True])
        self.assertEqual([write.covers(key, b"") for key in (b"r", b"w", b"x")], [False, True, True])
