"""Users and roles, and the log entries that change them.

Every member applies the same entries, so all have the same users. Each change raises the auth revision. A request
carries the revision at which it was checked, and is refused if users or roles have changed since.

Sources: etcd ``server/auth/store.go``, ``range_perm_cache.go``.
"""

import base64
import binascii
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache, singledispatchmethod
from typing import Final, NamedTuple

from google.protobuf.message import Message

from twistedkv import errors
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, Role, User, UserAddOptions
from twistedkv.state.auth.caller import NOBODY, Caller
from twistedkv.state.keyset import KeySet
from twistedkv.storage.backend import FROM_KEY, Bucket

ROOT: Final = "root"  # The name of the user and of the role that may do everything.

ENABLED: Final = b"authEnabled"  # These are keys in Bucket.AUTH, with etcd's values.
REVISION: Final = b"authRevision"

# A function that writes a record together with the entry that is being applied.
Record = Callable[[Bucket, bytes, bytes | None], None]


class UserPermissions(NamedTuple):
    """The key ranges that a user without the root role may read and write."""

    read: KeySet
    write: KeySet

    @classmethod
    def of(cls, roles: Iterable[Role]) -> UserPermissions:
        """The permissions of all ``roles`` together: [a, c) and [c, e) cover [a, e)."""
        granted = [perm for role in roles for perm in role.keyPermission]
        return cls(
            KeySet((perm.key, perm.range_end) for perm in granted if perm.permType != Permission.WRITE),
            KeySet((perm.key, perm.range_end) for perm in granted if perm.permType != Permission.READ),
        )


class _AllKeys(KeySet):
    """The set of all keys. It also covers requests with an invalid range, which are refused later."""

    def covers(self, key: bytes, range_end: bytes) -> bool:
        return True


_EVERYTHING: Final = UserPermissions(_AllKeys(), _AllKeys())


class AuthStore:
    """Users, roles, and whether authentication is enabled.

    Args:
        record: makes changes durable.
        settings, users, roles: the records of Bucket.AUTH, AUTH_USERS and AUTH_ROLES.

    Attributes:
        permissions: returns a caller's permissions while authentication is enabled. Raises UserEmptyError or
            OldAuthRevisionError if the caller is not valid.
        on_changed: each is called after a change of users, roles, or ``enabled``.
        on_password_changed: each is called with the name of a user whose earlier logins no longer count.
    """

    def __init__(
        self,
        record: Record,
        settings: Mapping[bytes, bytes] | None = None,
        users: Mapping[bytes, bytes] | None = None,
        roles: Mapping[bytes, bytes] | None = None,
    ) -> None:
        self.on_changed: list[Callable[[], None]] = []
        self.on_password_changed: list[Callable[[str], None]] = []
        self._record = record
        settings = settings or {}
        self.enabled = settings.get(ENABLED) == b"\1"
        self.revision = int.from_bytes(settings.get(REVISION, b"\1"), "big")
        self._users = {name.decode(): User.FromString(value) for name, value in (users or {}).items()}
        self._roles = {name.decode(): Role.FromString(value) for name, value in (roles or {}).items()}
        self.permissions = lru_cache(maxsize=1024)(self._permissions_of)

    def restore(self, other: AuthStore) -> None:
        """Take over the content of ``other``; do not use ``other`` afterwards."""
        for name, user in self._users.items():
            later = other.find(name)
            if later is None or later.password != user.password:
                self._end_logins(name)
        self.enabled, self.revision = other.enabled, other.revision
        self._users, self._roles = other._users, other._roles
        self.permissions.cache_clear()
        self._report_change()

    def find(self, name: str) -> User | None:
        """The user with this name."""
        return self._users.get(name)

    def has_user(self, name: str) -> bool:
        """Whether a user has this name."""
        return name in self._users

    def user_names(self) -> list[str]:
        """The names of all users, in no particular order."""
        return list(self._users)

    def has_role(self, user: str, role: str) -> bool:
        """Whether ``user`` exists and has ``role``."""
        found = self._users.get(user)
        return found is not None and role in found.roles

    def check_admin(self, caller: Caller) -> None:
        """Raise a KVError unless the caller has the root role or authentication is disabled."""
        if not self.enabled:
            return
        if not caller.user:
            raise errors.UserEmptyError
        if caller.user not in self._users:
            raise errors.UserNotFoundError
        if not self.has_role(caller.user, ROOT):
            raise errors.PermissionDeniedError

    def is_admin(self, caller: Caller) -> bool:
        """Whether :meth:`check_admin` passes."""
        return not self.enabled or self.has_role(caller.user, ROOT)

    @property
    def member(self) -> Caller:
        """The caller of requests that a member makes itself, such as revoking expired leases: root, as in etcd."""
        return Caller(ROOT, self.revision) if self.enabled else NOBODY

    def check_read(self, caller: Caller, key: bytes, range_end: bytes = b"") -> None:
        """Raise a KVError unless the caller may read a range or authentication is disabled."""
        if self.enabled and not self.permissions(caller).read.covers(key, range_end):
            raise errors.PermissionDeniedError

    def check_write(self, caller: Caller, key: bytes, range_end: bytes = b"") -> None:
        """Like :meth:`check_read`, for changing the keys of a range."""
        if self.enabled and not self.permissions(caller).write.covers(key, range_end):
            raise errors.PermissionDeniedError

    def _permissions_of(self, caller: Caller) -> UserPermissions:
        if not caller.revision:
            raise errors.UserEmptyError
        if caller.revision < self.revision:
            raise errors.OldAuthRevisionError
        user = self._users.get(caller.user)
        roles = [] if user is None else user.roles
        if ROOT in roles:
            return _EVERYTHING
        return UserPermissions.of(self._roles[name] for name in roles if name in self._roles)

    @singledispatchmethod
    def apply(self, request: Message) -> Message | None:
        """Apply a request of the Auth service. Returns its response without a header, or None if that is empty.

        Raises:
            KVError: the request was refused; nothing has changed.
        """
        raise TypeError(f"{type(request).__name__} is not a request of the Auth service")

    def check_login(self, name: str) -> None:
        """Raise a KVError unless this user may log in. The password is already verified."""
        if not self.enabled:
            raise errors.AuthNotEnabledError
        user = self._users.get(name)
        if user is None or user.options.no_password:
            raise errors.AuthFailedError

    def check_deletable(self, name: str) -> None:
        """Raise a KVError unless this user exists and may be deleted."""
        if self.enabled and name == ROOT:
            raise errors.InvalidAuthManagementError
        self._user(name)

    @apply.register
    def _enable(self, request: pb.AuthEnableRequest) -> None:
        if not self.enabled:
            if ROOT not in self._users:
                raise errors.RootUserNotFoundError
            if not self.has_role(ROOT, ROOT):
                raise errors.RootRoleNotGrantedError
            self._set_enabled(True)

    @apply.register
    def _disable(self, request: pb.AuthDisableRequest) -> None:
        if self.enabled:
            self._set_enabled(False)
            self._commit()

    @apply.register
    def _status(self, request: pb.AuthStatusRequest) -> pb.AuthStatusResponse:
        return pb.AuthStatusResponse(enabled=self.enabled, authRevision=self.revision)

    @apply.register
    def _add_user(self, request: pb.AuthUserAddRequest) -> None:
        if not request.name:
            raise errors.UserEmptyError
        if request.name in self._users:
            raise errors.UserExistsError
        options = request.options if request.HasField("options") else UserAddOptions()
        password = b"" if options.no_password else _password_of(request)
        self._put_user(User(name=request.name.encode(), password=password, options=options))
        self._commit()

    @apply.register
    def _delete_user(self, request: pb.AuthUserDeleteRequest) -> None:
        self.check_deletable(request.name)
        del self._users[request.name]
        self._record(Bucket.AUTH_USERS, request.name.encode(), None)
        self._end_logins(request.name)
        self._commit()

    @apply.register
    def _change_password(self, request: pb.AuthUserChangePasswordRequest) -> None:
        user = self._user(request.name)
        user.password = b"" if user.options.no_password else _password_of(request)
        self._put_user(user)
        self._end_logins(request.name)
        self._commit()

    @apply.register
    def _grant_role(self, request: pb.AuthUserGrantRoleRequest) -> None:
        user = self._user(request.user)
        if request.role != ROOT:
            self._role(request.role)
        if request.role not in user.roles:
            self._set_roles(user, [*user.roles, request.role])
            self._commit()

    @apply.register
    def _revoke_role(self, request: pb.AuthUserRevokeRoleRequest) -> None:
        if self.enabled and request.name == ROOT and request.role == ROOT:
            raise errors.InvalidAuthManagementError
        user = self._user(request.name)
        if request.role not in user.roles:
            raise errors.RoleNotGrantedError
        self._set_roles(user, [role for role in user.roles if role != request.role])
        self._commit()

    @apply.register
    def _get_user(self, request: pb.AuthUserGetRequest) -> pb.AuthUserGetResponse:
        return pb.AuthUserGetResponse(roles=self._user(request.name).roles)

    @apply.register
    def _list_users(self, request: pb.AuthUserListRequest) -> pb.AuthUserListResponse:
        return pb.AuthUserListResponse(users=sorted(self._users, key=str.encode))

    @apply.register
    def _add_role(self, request: pb.AuthRoleAddRequest) -> None:
        if not request.name:
            raise errors.RoleEmptyError
        if request.name in self._roles:
            raise errors.RoleExistsError
        self._put_role(Role(name=request.name.encode()))
        self._commit()

    @apply.register
    def _delete_role(self, request: pb.AuthRoleDeleteRequest) -> None:
        if self.enabled and request.role == ROOT:
            raise errors.InvalidAuthManagementError
        self._role(request.role)
        del self._roles[request.role]
        self._record(Bucket.AUTH_ROLES, request.role.encode(), None)
        for user in list(self._users.values()):
            if request.role in user.roles:
                self._set_roles(user, [role for role in user.roles if role != request.role])
        self._commit()

    @apply.register
    def _get_role(self, request: pb.AuthRoleGetRequest) -> pb.AuthRoleGetResponse:
        role = self._role(request.role)
        if request.role == ROOT:  # The root role may do everything, whatever was granted to it.
            everything = Permission(permType=Permission.READWRITE, range_end=FROM_KEY)
            return pb.AuthRoleGetResponse(perm=[everything])
        return pb.AuthRoleGetResponse(perm=role.keyPermission)

    @apply.register
    def _list_roles(self, request: pb.AuthRoleListRequest) -> pb.AuthRoleListResponse:
        return pb.AuthRoleListResponse(roles=sorted(self._roles, key=str.encode))

    @apply.register
    def _grant_permission(self, request: pb.AuthRoleGrantPermissionRequest) -> None:
        if not request.HasField("perm"):
            raise errors.PermissionNotGivenError
        new = request.perm
        if not new.key or (new.range_end not in (b"", FROM_KEY) and new.range_end <= new.key):
            raise errors.InvalidAuthManagementError
        role = self._role(request.name)
        # As in etcd, only the first permission with this key is compared, so later ones may be duplicates.
        first = next((perm for perm in role.keyPermission if perm.key >= new.key), None)
        if first is not None and (first.key, first.range_end) == (new.key, new.range_end):
            first.permType = new.permType
        else:
            role.keyPermission.append(new)
            role.keyPermission.sort(key=lambda perm: perm.key)
        self._put_role(role)
        self._commit()

    @apply.register
    def _revoke_permission(self, request: pb.AuthRoleRevokePermissionRequest) -> None:
        role = self._role(request.role)
        gone = (request.key, request.range_end)
        left = [perm for perm in role.keyPermission if (perm.key, perm.range_end) != gone]
        if len(left) == len(role.keyPermission):
            raise errors.PermissionNotGrantedError
        self._put_role(Role(name=role.name, keyPermission=left))
        self._commit()

    def _user(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise errors.UserNotFoundError
        return user

    def _role(self, name: str) -> Role:
        role = self._roles.get(name)
        if role is None:
            raise errors.RoleNotFoundError
        return role

    def _set_roles(self, user: User, roles: list[str]) -> None:
        user.roles[:] = sorted(roles, key=str.encode)
        self._put_user(user)

    def _put_user(self, user: User) -> None:
        self._users[user.name.decode()] = user
        self._record(Bucket.AUTH_USERS, user.name, user.SerializeToString(deterministic=True))

    def _put_role(self, role: Role) -> None:
        self._roles[role.name.decode()] = role
        self._record(Bucket.AUTH_ROLES, role.name, role.SerializeToString(deterministic=True))

    def _report_change(self) -> None:
        for changed in list(self.on_changed):
            changed()

    def _end_logins(self, name: str) -> None:
        """Invalidate a user's logins.

        Call this before the change is reported, because open calls then check their tokens.
        """
        for changed in self.on_password_changed:
            changed(name)

    def _set_enabled(self, enabled: bool) -> None:
        self.enabled = enabled
        self._record(Bucket.AUTH, ENABLED, bytes([enabled]))
        self._report_change()

    def _commit(self) -> None:
        self.revision += 1
        self._record(Bucket.AUTH, REVISION, self.revision.to_bytes(8, "big"))
        self.permissions.cache_clear()
        self._report_change()


def _password_of(request: pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest) -> bytes:
    """The bcrypt hash in a log entry."""
    if request.password and not request.hashedPassword:
        # Each member would compute a different hash. etcd has not written such entries since 3.5.
        message = "etcdserver: the log has a plain password, as written by etcd 3.4"
        raise errors.RPCError(errors.Code.UNIMPLEMENTED, message)
    try:
        return base64.b64decode(request.hashedPassword, validate=True)
    except binascii.Error:
        raise errors.NoPasswordError from None
