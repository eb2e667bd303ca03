"""Authentication and authorization of the v2 API's clients.

While the cluster's authentication is enabled, only its users with the role root are served (:class:`RootCheck`).
Otherwise, and with ``--enable-v2=true``, the v2 API's own users apply, if its own auth is on. Those never suffice to
change the members of a cluster with authentication, because any client can create the first of them.

Each request is checked against this member's current state, so a revoked role takes effect with the next request. A
request that has to wait keeps its :class:`AccessGrant`, which is checked again whenever the client is about to get
data.

The v2 API's own users log in with HTTP basic authentication. If client certificates are required and a request has no
``Authorization`` field, the common name of the certificate is the user. All other clients have the role guest for keys,
and no other rights.

Different from etcd: only the client's own certificate can name a user, not the CA certificates in its chain.

Source: etcd ``server/etcdserver/api/v2http/client_auth.go``; Go ``net/http/request.go`` (BasicAuth).
"""

import binascii
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.api.v2.interfaces import V2Request
from twistedkv.errors import (
    AuthFailedError,
    InvalidAuthTokenError,
    OldAuthRevisionError,
    PermissionDeniedError,
    UserEmptyError,
)
from twistedkv.protocols.http import RequestRefusedError
from twistedkv.protocols.rpc import CallPeer, VerifiedLogin
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.state.auth.caller import Caller
from twistedkv.state.auth.store import AuthStore
from twistedkv.state.v2.auth import ENABLED, GUEST, ROOT, V2AuthError, V2User, is_enabled, stored_role, stored_user
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.tree import V2Store

_BASIC: Final = "basic "
_READS: Final = frozenset(("GET", "HEAD"))
_GUEST: Final = V2User(GUEST, roles=(GUEST,))  # This user stands for all clients without credentials.
_MAX_VERDICTS: Final = 1_000
_DENIALS: Final = (AuthFailedError, InvalidAuthTokenError, OldAuthRevisionError, PermissionDeniedError, UserEmptyError)
_ONLY_ROOT: Final = (
    "while authentication is enabled, the v2 API serves only v3 users with the role root; --enable-v2=true opens it "
    "to other clients, except for changes of members"
)
_FOR_MEMBERS: Final = "changing members requires a v3 user with the role root, even with --enable-v2=true"

_log = Logger()


class BasicCredentials(NamedTuple):
    """User name and password from HTTP basic authentication."""

    user: str
    password: bytes


class AccessGrant(NamedTuple):
    """Records which client was allowed to use which v2 key."""

    key: str  # See V2AccessControl.may_use_key.
    recursive: bool = False
    user: str | None = None  # None stands for a guest, or for any client while auth was off.
    # The hash that the client's password was checked against, or None if the client sent no password.
    password_hash: str | None = None
    write: bool = False  # If this is False, the grant is for reading.
    root: VerifiedLogin | None = None  # The user of the cluster, if the client has passed the RootCheck.


def basic_credentials(field: str) -> BasicCredentials | None:
    """Parse an ``Authorization`` field; None if it is malformed or not basic authentication."""
    if field[: len(_BASIC)].lower() != _BASIC:
        return None
    try:
        decoded = binascii.a2b_base64(field[len(_BASIC) :].encode("ascii"), strict_mode=True)
    except ValueError:
        return None
    try:
        text = decoded.decode()
    except UnicodeDecodeError:  # All names and passwords are UTF-8, but Python's requests and aiohttp send Latin-1.
        text = decoded.decode("latin-1")
    user, colon, password = text.partition(":")
    return BasicCredentials(user, password.encode()) if colon else None


@dataclass(kw_only=True, eq=False)
class RootCheck:
    """Finds out whether a client is a user of the cluster with the role root: by password, token or certificate."""

    auth: AuthStore
    caller_of: Callable[[str | VerifiedLogin, CallPeer], Caller]  # See AccessControl.caller_of.
    is_early: Callable[[str], bool]  # See AccessControl.is_early.
    is_optional: bool  # Whether the operator has set --enable-v2=true.
    passwords: PasswordHasher
    until_readable: Callable[[], Deferred[None]]

    @property
    def is_required(self) -> bool:
        """Whether every request must pass this check at the moment."""
        return self.auth.enabled and not self.is_optional

    async def admit(self, request: V2Request) -> VerifiedLogin:
        """Return the client's user, or raise a RequestRefusedError unless that has the role root."""
        try:
            caller = await self._identify(request)
            self.auth.permissions(caller)  # This refuses a signed token from before a change of users or roles.
            user = self.auth.find(caller.user)
            if user is None or ROOT not in user.roles:
                raise PermissionDeniedError
        except _DENIALS as error:
            rule = _FOR_MEMBERS if self.is_optional else _ONLY_ROOT
            raise RequestRefusedError(401, f"{error.text}: {rule}") from error
        return VerifiedLogin(caller.user, user.password)

    def is_still_valid(self, login: VerifiedLogin | None) -> bool:
        """Whether a user who was admitted still has the role root, and the same password."""
        if login is None:
            return False
        user = self.auth.find(login.user)
        return user is not None and ROOT in user.roles and user.password == login.password_hash

    def name_of(self, request: V2Request) -> str:
        """The name that the client has sent with its password, or else its user in the cluster. It may be empty."""
        field = request.field("authorization")
        if credentials := basic_credentials(field):
            return credentials.user
        with suppress(InvalidAuthTokenError):
            if self.auth.enabled:
                return self.caller_of(field, request.peer).user
        return ""

    async def _identify(self, request: V2Request) -> Caller:
        field = request.field("authorization")
        credentials = basic_credentials(field)
        if credentials is None:
            if self.is_early(field):
                await self.until_readable()
            return self.caller_of(field, request.peer)
        # Unlike a login, this needs no quorum, and neither do the reads of the v2 API.
        user = self.auth.find(credentials.user)
        checked_hash = b"" if user is None else user.password
        is_right = self.passwords.check(*credentials, checked_hash.decode("latin-1") or None)
        if not (await is_right if isinstance(is_right, Deferred) else is_right):
            raise AuthFailedError
        return self.caller_of(VerifiedLogin(credentials.user, checked_hash), request.peer)


class V2AccessControl:
    """Decides what clients may do, by the users and roles in the v2 store.

    Args:
        store: has the users and roles.
        passwords: checks passwords, which takes a thread about 50 ms if the result is not cached.
        by_certificate: whether clients can authenticate with a certificate, as with ``--client-cert-auth``.
        root: replaces these users and roles while it is required.
    """

    def __init__(self, store: V2Store, passwords: PasswordHasher, by_certificate: bool, root: RootCheck) -> None:
        self.root = root
        self._store = store
        self._passwords = passwords
        self._by_certificate = by_certificate
        # Thousands of watchers may get one event, so what they check is kept until the store changes.
        self._checked_index = -1
        self._is_enabled = False
        self._verdicts: dict[AccessGrant, bool] = {}

    def open_to_all(self) -> bool:
        """Whether all clients may use all keys at the moment. Check this for each request."""
        return not (self.root.is_required or is_enabled(self._store))

    async def may_use_key(self, request: V2Request, key: str, recursive: bool) -> AccessGrant | None:
        """The grant for the client to read ``key`` (GET and HEAD) or to write it (other methods); None if it may not.

        Only to be called if :meth:`open_to_all` is false. Guests need no extra permission for recursive access.

        Args:
            request: has the method and the client's credentials.
            key: the path after ``/v2/keys``, unchanged: "" and "/" are the root, and a trailing slash is kept.
            recursive: whether the request includes all keys below ``key``.

        Raises:
            RequestRefusedError: the client has failed the :class:`RootCheck`.
        """
        write = request.method not in _READS
        grant = None if self.root.is_required else await self._own_grant(request, key, recursive, write)
        if self.root.is_required:  # This may have changed while a password was checked.
            return AccessGrant(key, write=write, root=await self.root.admit(request))
        return grant

    async def _own_grant(self, request: V2Request, key: str, recursive: bool, write: bool) -> AccessGrant | None:
        if request.field("authorization"):
            user = await self._named_by_password(request)
            if user is None:
                return None
            grant = AccessGrant(key, recursive, user.name, user.password, write=write)
        else:
            user = self._named_by_certificate(request)
            grant = (
                AccessGrant(key, write=write) if user is None else AccessGrant(key, recursive, user.name, write=write)
            )
        user = user or _GUEST
        if self._allows(user, grant):
            return grant
        _log.warn("permission denied: {user} has no access to {key}", user=user.name, key=key)
        return None

    def is_still_valid(self, grant: AccessGrant) -> bool:
        """Whether the holder of a grant may use its key in the current state."""
        if self.root.is_required:
            return self.root.is_still_valid(grant.root)
        if self._checked_index != self._store.index:
            self._checked_index = self._store.index
            self._verdicts.clear()
            enabled = self._store.node(ENABLED)  # Unlike is_enabled, this does not count as a read in the statistics.
            self._is_enabled = enabled is not None and enabled.value == "true"
        if not self._is_enabled:
            return True
        if grant not in self._verdicts:
            if len(self._verdicts) >= _MAX_VERDICTS:
                self._verdicts.clear()
            self._verdicts[grant] = self._is_valid(grant)
        return self._verdicts[grant]

    async def may_administer(self, request: V2Request) -> bool:
        """Whether the client may switch auth on or off. Reads (GET, HEAD) are always allowed."""
        return request.method in _READS or await self.is_root(request)

    async def may_change_members(self, request: V2Request) -> bool:
        """Like :meth:`is_root`, but the cluster's authentication applies even with ``--enable-v2=true``."""
        return bool(await self.root.admit(request)) if self.root.auth.enabled else await self.is_root(request)

    async def is_root(self, request: V2Request) -> bool:
        """Whether the client has the role root. Always true while auth is off. Raises like :meth:`may_use_key`."""
        if self.root.is_required:
            return bool(await self.root.admit(request))
        if self.open_to_all():
            return True
        if request.field("authorization") or not self._by_certificate:
            user = await self._named_by_password(request)
        else:
            user = self._named_by_certificate(request)
        if user is None or ROOT in (user.roles or ()):
            return user is not None
        _log.warn("permission denied: {user} does not have the role root", user=user.name)
        return False

    def _is_valid(self, grant: AccessGrant) -> bool:
        user = _GUEST if grant.user is None else self._find(stored_user, grant.user)
        if user is None or grant.password_hash not in (None, user.password):
            return False
        return self._allows(user, grant)

    def _allows(self, user: V2User, grant: AccessGrant) -> bool:
        roles = (self._find(stored_role, name) for name in user.roles or ())
        return any(role.allows(grant.key, grant.write, grant.recursive) for role in roles if role is not None)

    async def _named_by_password(self, request: V2Request) -> V2User | None:
        """The user whose name and password the request has; None if they are wrong."""
        credentials = basic_credentials(request.field("authorization"))
        if credentials is None:
            _log.warn("authentication failed: the Authorization header is malformed or missing")
            return None
        user = self._find(stored_user, credentials.user)
        while True:
            checked_hash = None if user is None else user.password
            is_right = self._passwords.check(*credentials, checked_hash)
            if not isinstance(is_right, Deferred):
                break
            is_right = await is_right
            # The user may have lost roles or changed the password in the meantime.
            user = self._find(stored_user, credentials.user)
            if user is None or user.password == checked_hash:
                break
        if user is None or not is_right:
            _log.warn("authentication failed: unknown user or wrong password: {user}", user=credentials.user)
            return None
        return user

    def _named_by_certificate(self, request: V2Request) -> V2User | None:
        name = request.peer.common_name if self._by_certificate else None
        return self._find(stored_user, name) if name else None

    def _find[T](self, find: Callable[[V2Store, str], T], name: str) -> T | None:
        try:
            return find(self._store, name)
        except V2AuthError, V2Error:
            return None
        except ValueError as error:
            _log.error("invalid record of the v2 user or role {name}: {error}", name=name, error=error)
            return None
