"""Users and roles, and the log entries that change them.

Every member applies the same entries, so all have the same users. Each change raises the auth revision. A request
carries the revision at which it was checked, and is refused if users or roles have changed since.

Sources: etcd ``server/auth/store.go``, ``range_perm_cache.go``.
"""

import base64
import binascii
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Mapping
from copy import copy
from functools import lru_cache, singledispatchmethod
from operator import attrgetter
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

# These are amounts of memory, without the text.
_USER_BYTES: Final = 1300
_GRANT_BYTES: Final = 160  # For each role of a user.
_ROLE_BYTES: Final = 140
_CACHED_BYTES: Final = 600  # For each entry in the cache of permissions.
_RANGE_BYTES: Final = 100  # For each range in such an entry.
_MAX_CACHED_BYTES: Final = 8 << 20  # The limit of the cached permissions.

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
        affected_users: during those calls, the names of the users who were added or deleted. After a snapshot or a
            change of ``enabled``, these are all former and current users.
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
        self.affected_users: Collection[str] = ()
        self._record = record
        settings = settings or {}
        self.enabled = settings.get(ENABLED) == b"\1"
        self.revision = int.from_bytes(settings.get(REVISION, b"\1"), "big")
        self._users: dict[str, User] = {}  # A message is never changed, because it would keep its old content, too.
        self._roles: dict[str, bytes] = {}  # These are encoded, which takes a fraction of the memory.
        self._holders: dict[str, set[str]] = {}  # The users of each role that has any.
        self._stored_bytes = 0
        self.permissions = lru_cache(maxsize=1024)(self._permissions_of)
        self._combined: dict[tuple[str, ...], UserPermissions] = {}  # Users with the same roles share an entry.
        self._cached_bytes = 0
        for name, encoded in (users or {}).items():
            self._replace_user(name.decode(), encoded)
        for name, encoded in (roles or {}).items():
            Role.FromString(encoded)  # A corrupt record must fail now, and not when an entry is applied.
            self._replace_role(name.decode(), encoded)

    @property
    def memory_bytes(self) -> int:
        """The memory of the users and roles, and of the permissions that are cached for them."""
        return self._stored_bytes + self._cached_bytes

    def restore(self, other: AuthStore) -> None:
        """Take over the content of ``other``; do not use ``other`` afterwards."""
        for name, user in self._users.items():
            later = other.find(name)
            if later is None or later.password != user.password:
                self._end_logins(name)
        affected_users = self._users.keys() | other._users.keys()
        self.enabled, self.revision = other.enabled, other.revision
        self._users, self._roles = other._users, other._roles
        self._holders, self._stored_bytes = other._holders, other._stored_bytes
        self._clear_cache()
        self._report_change(affected_users)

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
        roles = () if user is None else tuple(user.roles)
        if ROOT in roles:
            return _EVERYTHING
        if roles not in self._combined:
            if self._cached_bytes > _MAX_CACHED_BYTES:
                self._clear_cache()
            found = [self._role(name) for name in roles if name in self._roles]
            self._combined[roles] = UserPermissions.of(found)
            self._cached_bytes += _CACHED_BYTES + sum(
                2 * (role.ByteSize() + _RANGE_BYTES * len(role.keyPermission)) for role in found
            )
        return self._combined[roles]

    def _clear_cache(self) -> None:
        self.permissions.cache_clear()
        self._combined.clear()
        self._cached_bytes = 0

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
        self._commit(request.name)

    @apply.register
    def _delete_user(self, request: pb.AuthUserDeleteRequest) -> None:
        self.check_deletable(request.name)
        self._replace_user(request.name, None)
        self._record(Bucket.AUTH_USERS, request.name.encode(), None)
        self._end_logins(request.name)
        self._commit(request.name)

    @apply.register
    def _change_password(self, request: pb.AuthUserChangePasswordRequest) -> None:
        user = copy(self._user(request.name))
        user.password = b"" if user.options.no_password else _password_of(request)
        self._put_user(user)
        self._end_logins(request.name)
        self._commit()

    @apply.register
    def _grant_role(self, request: pb.AuthUserGrantRoleRequest) -> None:
        user = self._user(request.user)
        if request.role != ROOT and request.role not in self._roles:
            raise errors.RoleNotFoundError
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
        user = self._user(request.name)
        return pb.AuthUserGetResponse(roles=user.roles, options=user.options if request.with_options else None)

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
        self._replace_role(request.role, None)
        self._record(Bucket.AUTH_ROLES, request.role.encode(), None)
        for name in sorted(self._holders.get(request.role, ())):
            user = self._users[name]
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
        granted, key_of = role.keyPermission, attrgetter("key")
        # As in etcd, only the first permission with this key is compared, so later ones may be duplicates.
        at = bisect_left(granted, new.key, key=key_of)
        if at < len(granted) and (granted[at].key, granted[at].range_end) == (new.key, new.range_end):
            granted[at].permType = new.permType
        else:
            granted.insert(bisect_right(granted, new.key, key=key_of), new)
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
        if name not in self._roles:
            raise errors.RoleNotFoundError
        return Role.FromString(self._roles[name])

    def _set_roles(self, user: User, roles: list[str]) -> None:
        user = copy(user)
        user.roles[:] = sorted(roles, key=str.encode)
        self._put_user(user)

    def _put_user(self, user: User) -> None:
        encoded = user.SerializeToString(deterministic=True)
        self._replace_user(user.name.decode(), encoded)
        self._record(Bucket.AUTH_USERS, user.name, encoded)

    def _put_role(self, role: Role) -> None:
        encoded = role.SerializeToString(deterministic=True)
        self._replace_role(role.name.decode(), encoded)
        self._record(Bucket.AUTH_ROLES, role.name, encoded)

    def _replace_user(self, name: str, encoded: bytes | None) -> None:
        """Add, change or, without ``encoded``, remove a user in memory."""
        if (old := self._users.pop(name, None)) is not None:
            self._stored_bytes -= _user_bytes(old)
            for role in set(old.roles):
                self._holders[role].remove(name)
                if not self._holders[role]:
                    del self._holders[role]
        if encoded is not None:
            user = self._users[name] = User.FromString(encoded)
            self._stored_bytes += _user_bytes(user)
            for role in user.roles:
                self._holders.setdefault(role, set()).add(name)

    def _replace_role(self, name: str, encoded: bytes | None) -> None:
        if (old := self._roles.pop(name, None)) is not None:
            self._stored_bytes -= _ROLE_BYTES + len(name.encode()) + len(old)
        if encoded is not None:
            self._roles[name] = encoded
            self._stored_bytes += _ROLE_BYTES + len(name.encode()) + len(encoded)

    def _report_change(self, affected_users: Collection[str]) -> None:
        self.affected_users = affected_users
        for changed in list(self.on_changed):
            changed()
        self.affected_users = ()

    def _end_logins(self, name: str) -> None:
        """Invalidate a user's logins.

        Call this before the change is reported, because open calls then check their tokens.
        """
        for changed in self.on_password_changed:
            changed(name)

    def _set_enabled(self, enabled: bool) -> None:
        self.enabled = enabled
        self._record(Bucket.AUTH, ENABLED, bytes([enabled]))
        self._report_change(self._users)

    def _commit(self, *affected_users: str) -> None:
        self.revision += 1
        self._record(Bucket.AUTH, REVISION, self.revision.to_bytes(8, "big"))
        self._clear_cache()
        self._report_change(affected_users)


def _user_bytes(user: User) -> int:
    return _USER_BYTES + len(user.name) + user.ByteSize() + _GRANT_BYTES * len(user.roles)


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
