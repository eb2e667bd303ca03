"""Users, roles and permissions of the v2 API. They are independent of authentication in v3.

They are stored as JSON in the v2 store: ``/2/enabled`` is ``true`` or ``false``, ``/2/users/<name>`` is a user with a
bcrypt hash, and ``/2/roles/<name>`` is a role. They are changed by ordinary v2 requests through the log. The role
``root`` is not stored: it always exists and permits everything, and the user ``root`` always has it. Requests without
credentials have the role ``guest``.

A missing list (None) differs from an empty one (``()``): Go encodes it as ``null``, and replacing one with the other
counts as a change.

Difference from etcd: an empty name, an empty pattern or a name with a slash matches nothing. In etcd some of these
crash the request, because the path that they lead to is a directory.

Sources: etcd ``server/etcdserver/api/v2auth/{auth,auth_requests}.go``. Request bodies are read as Go's
``encoding/json`` does: field names in any case, ``null`` ignored, the last duplicate wins, trailing data ignored.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final

from twistedkv.gocompat.jsonstruct import Parsed, Texts, fields, go_strings, parsed, text, texts
from twistedkv.gocompat.jsontext import go_string
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.nodes import V2Node
from twistedkv.state.v2.tree import V2Store

AUTH: Final = "/2"  # The path in the v2 store.
ENABLED: Final = f"{AUTH}/enabled"
USERS: Final = f"{AUTH}/users"
ROLES: Final = f"{AUTH}/roles"
ROOT: Final = "root"  # The name of both the user and the role.
GUEST: Final = "guest"


class V2AuthError(Exception):
    """A request to the v2 authentication API was refused; ``text`` is the message without the prefix ``auth: ``."""

    def __init__(self, status: HTTPStatus, text: str) -> None:
        self.status = status
        self.text = f"auth: {text}"
        super().__init__(self.text)


@dataclass(frozen=True, slots=True)
class V2Permissions:
    """The key patterns that a role may read and write. A pattern is a key, or a prefix followed by ``*``."""

    read: Texts = None
    write: Texts = None

    @property
    def is_empty(self) -> bool:
        """Whether there are no patterns."""
        return not self.read and not self.write

    def granted(self, more: V2Permissions | None) -> V2Permissions:
        """These permissions plus ``more``, sorted. Raises V2AuthError if one of them was already granted."""
        if more is None:
            return self
        return V2Permissions(_with(self.read, more.read, "read"), _with(self.write, more.write, "write"))

    def revoked(self, other: V2Permissions | None) -> V2Permissions:
        """These permissions without ``other``, sorted. Permissions that were not granted are ignored."""
        if other is None:
            return self
        pairs = ((self.read, other.read), (self.write, other.write))
        return V2Permissions(*(tuple(sorted({*(had or ())} - {*(gone or ())})) for had, gone in pairs))

    def allow(self, key: str, write: bool, recursive: bool) -> bool:
        """Whether these permissions allow access to ``key``; with ``recursive``, to every key that starts with it."""
        for pattern in (self.write if write else self.read) or ():
            if pattern.endswith("*"):
                if key.startswith(pattern[:-1]):
                    return True
            elif pattern and key == pattern and not recursive:
                return True
        return False

    def encoded(self) -> str:
        """Encode as JSON."""
        return f'{{"kv":{{"read":{go_strings(self.read)},"write":{go_strings(self.write)}}}}}'


@dataclass(frozen=True, slots=True)
class V2Role:
    """A role of the v2 API. ``grant`` and ``revoke`` are only set in a request that changes one."""

    name: str
    permissions: V2Permissions
    grant: V2Permissions | None = None
    revoke: V2Permissions | None = None

    @property
    def is_change(self) -> bool:
        """Whether a request with this role changes an existing one instead of creating one."""
        return any(change is not None and not change.is_empty for change in (self.grant, self.revoke))

    @classmethod
    def decoded(cls, data: bytes) -> V2Role:
        """Decode from JSON."""
        role_name, permissions = "", V2Permissions()
        changes: dict[str, V2Permissions | None] = {}
        for name, value in fields(parsed(data), ("role", "permissions", "grant", "revoke")):
            if name == "role":
                role_name = text(value, role_name)
            elif name == "permissions":
                permissions = _permissions(value, permissions)
            else:
                changes[name] = None if value is None else _permissions(value, changes.get(name) or V2Permissions())
        return cls(role_name, permissions, **changes)

    def encoded(self) -> str:
        """Encode as JSON, for both the store and clients."""
        parts = [f'"role":{go_string(self.name)}', f'"permissions":{self.permissions.encoded()}']
        for name, permissions in (("grant", self.grant), ("revoke", self.revoke)):
            if permissions is not None:
                parts.append(f'"{name}":{permissions.encoded()}')
        return f"{{{','.join(parts)}}}"

    def merged(self, change: V2Role) -> V2Role:
        """This role after the grants and then the revocations of ``change``. Raises V2AuthError if nothing changes."""
        merged = V2Role(self.name, self.permissions.granted(change.grant).revoked(change.revoke))
        if merged == self:
            raise V2AuthError(HTTPStatus.BAD_REQUEST, "Role not updated. Use grant/revoke to update the role.")
        return merged

    def allows(self, key: str, write: bool, recursive: bool) -> bool:
        """Whether the role allows an access, see :meth:`V2Permissions.allow`. The role root permits everything."""
        return self.name == ROOT or self.permissions.allow(key, write, recursive)


ROOT_ROLE: Final = V2Role(ROOT, V2Permissions(("/*",), ("/*",)))
# This is the role guest unless another one was stored.
GUEST_ROLE: Final = V2Role(GUEST, V2Permissions(("/*",), ("/*",)))


@dataclass(frozen=True, slots=True)
class V2User:
    """A user of the v2 API. ``grant`` and ``revoke`` are only set in a request that changes one."""

    name: str
    password: str = ""  # The hash if the user comes from the store; "" if a request does not set the password.
    roles: Texts = None
    grant: Texts = None
    revoke: Texts = None

    @classmethod
    def decoded(cls, data: bytes) -> V2User:
        """Decode from JSON."""
        strings = {"user": "", "password": ""}
        lists: dict[str, Texts] = {}
        for name, value in fields(parsed(data), ("user", "password", "roles", "grant", "revoke")):
            if name in strings:
                strings[name] = text(value, strings[name])
            else:
                lists[name] = texts(value)
        return cls(strings["user"], strings["password"], **lists)

    def encoded(self) -> str:
        """Encode as JSON. Remove the password before you show the result to a client."""
        parts = [f'"user":{go_string(self.name)}']
        if self.password:
            parts.append(f'"password":{go_string(self.password)}')
        parts.append(f'"roles":{go_strings(self.roles)}')
        parts += (
            f'"{name}":{go_strings(texts)}' for name, texts in (("grant", self.grant), ("revoke", self.revoke)) if texts
        )
        return f"{{{','.join(parts)}}}"

    def shown_with(self, roles: Iterable[V2Role]) -> str:
        """Encode as JSON for a client, with the given roles in full."""
        encoded = ",".join(role.encoded() for role in roles)
        return f'{{"user":{go_string(self.name)}' + (f',"roles":[{encoded}]}}' if encoded else "}")

    def with_password(self, password: str) -> V2User:
        """A copy with another password or hash."""
        return replace(self, password=password)

    def rooted(self) -> V2User:
        """A copy with the role root if this is the user root."""
        if self.name != ROOT or ROOT in (self.roles or ()):
            return self
        return replace(self, roles=(*(self.roles or ()), ROOT))

    def merged(self, change: V2User, password_hash: str) -> V2User:
        """This user after the grants and then the revocations of ``change``, and with the new hash unless it is "".

        Raises:
            V2AuthError: a granted role was already granted, a revoked one was not, or nothing changes.
        """
        roles = {*(self.roles or ())}
        for role in change.grant or ():
            if role in roles:
                raise V2AuthError(HTTPStatus.CONFLICT, f"Granting duplicate role {role} for user {self.name}")
            roles.add(role)
        for role in change.revoke or ():
            if role not in roles:
                raise V2AuthError(HTTPStatus.CONFLICT, f"Revoking ungranted role {role} for user {self.name}")
            roles.remove(role)
        merged = V2User(self.name, password_hash or self.password, tuple(sorted(roles)))
        if merged == self:
            raise V2AuthError(HTTPStatus.BAD_REQUEST, "User not updated. Use grant/revoke/password to update the user.")
        return merged


def is_enabled(store: V2Store) -> bool:
    """Whether authentication is enabled. Counted as a read, as in etcd."""
    node = store.node(ENABLED)
    if node is None:
        store.counters.counts["getsFail"] += 1
        return False
    store.counters.counts["getsSuccess"] += 1
    return node.value == "true"


def user_names(store: V2Store) -> list[str]:
    """All user names, sorted; names that start with ``_`` are hidden."""
    return sorted(_names(store, USERS))


def role_names(store: V2Store) -> list[str]:
    """All role names, sorted; names that start with ``_`` are hidden."""
    return sorted((ROOT, *_names(store, ROLES)))


def stored_user(store: V2Store, name: str) -> V2User:
    """The user with this name; its password is the hash. Raises ValueError if the stored user is malformed."""
    value = _value(store, USERS, name)
    if value is None:
        raise V2AuthError(HTTPStatus.NOT_FOUND, f"User {name} does not exist.")
    return V2User.decoded(value).rooted()


def stored_role(store: V2Store, name: str) -> V2Role:
    """The role with this name. Raises ValueError if the stored role is malformed."""
    if name == ROOT:
        return ROOT_ROLE
    value = _value(store, ROLES, name)
    if value is None:
        raise V2AuthError(HTTPStatus.NOT_FOUND, f"Role {name} does not exist.")
    return V2Role.decoded(value)


def _with(patterns: Texts, more: Texts, kind: str) -> tuple[str, ...]:
    found = {*(patterns or ())}
    for pattern in more or ():
        if pattern in found:
            raise V2AuthError(HTTPStatus.CONFLICT, f"Granting duplicate {kind} permission {pattern}")
        found.add(pattern)
    return tuple(sorted(found))


def _names(store: V2Store, path: str) -> list[str]:
    directory = _node(store, path)
    return [] if directory is None else [name for name in directory.children or () if not name.startswith("_")]


def _value(store: V2Store, path: str, name: str) -> bytes | None:
    """The stored value of ``name``; None if there is no such file."""
    node = None if not name or "/" in name else _node(store, f"{path}/{name}")
    return None if node is None or node.children is not None else node.value.encode("utf-8", "surrogateescape")


def _node(store: V2Store, path: str) -> V2Node | None:
    try:
        return store.find(path, recursive=False)
    except V2Error as error:
        if error.code is V2Code.KEY_NOT_FOUND:
            return None
        raise


def _permissions(value: Parsed, before: V2Permissions) -> V2Permissions:
    """``before`` with the patterns in a parsed value."""
    for _, patterns in fields(value, ("kv",)):
        for name, inner in fields(patterns, ("read", "write")):
            before = replace(before, **{name: texts(inner)})
    return before
