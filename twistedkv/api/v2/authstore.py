"""Changes the users and roles of the v2 API, which are nodes in the v2 store.

Changes go through the Raft log as the same requests that etcd uses, so they also work in a mixed cluster. If a change
depends on the current state, that is read first, with a linearizable read. As in etcd, this is not a transaction: if
two clients change the same user at the same time, the later change wins.

Source: etcd ``server/etcdserver/api/v2auth/{auth,auth_requests}.go``. Different from it: if the state cannot be read
because there is no leader, the error says so, instead of reporting that the user does not exist.
"""

from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.waiters import DeferredWaiter
from twistedkv.state.v2 import auth as v2auth
from twistedkv.state.v2.auth import GUEST, GUEST_ROLE, ROOT, V2AuthError, V2Role, V2User
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.tree import V2Store

_DIRECTORIES: Final = (v2auth.AUTH, f"{v2auth.USERS}/", f"{v2auth.ROLES}/")  # The paths are spelled as in etcd.

_log = Logger()


@dataclass(kw_only=True, eq=False)
class V2AuthStore:
    """Changes users and roles, and turns auth on and off.

    All methods raise V2AuthError if the change is not allowed, V2Error if the v2 store refuses it, KVError if the
    cluster does not answer, and ValueError if the store has an invalid record of a user or role.
    """

    nodes: V2Store  # This member's v2 store, which may lag behind the leader's.
    passwords: PasswordHasher
    proposer: Proposer
    until_readable: Callable[[], Deferred[None]]

    def __post_init__(self) -> None:
        self._directories_made = False

    async def enable(self) -> None:
        """Turn auth on. This requires a user root; the role guest is created if it does not exist."""
        if v2auth.is_enabled(self.nodes):
            raise V2AuthError(HTTPStatus.CONFLICT, "already enabled")
        await self.until_readable()
        try:
            v2auth.stored_user(self.nodes, ROOT)
        except V2AuthError as error:
            raise V2AuthError(HTTPStatus.CONFLICT, "No root user available, please create one") from error
        try:
            v2auth.stored_role(self.nodes, GUEST)
        except V2AuthError:
            await self.create_role(GUEST_ROLE)
        await self._update(v2auth.ENABLED, "true")
        _log.info("v2 auth enabled")

    async def disable(self) -> None:
        """Turn auth off."""
        if not v2auth.is_enabled(self.nodes):
            raise V2AuthError(HTTPStatus.CONFLICT, "already disabled")
        await self._update(v2auth.ENABLED, "false")
        _log.info("v2 auth disabled")

    async def create_user(self, user: V2User) -> V2User:
        """Create a user. The user root gets the role root."""
        user = user.rooted()
        if not user.password:
            raise V2AuthError(HTTPStatus.BAD_REQUEST, f"Cannot create user {user.name} with an empty password")
        user = user.with_password(await self.passwords.hashed(user.password.encode()))
        exists = V2AuthError(HTTPStatus.CONFLICT, f"User {user.name} already exists.")
        await self._create(f"{v2auth.USERS}/{user.name}", user.encoded(), exists)
        _log.info("created v2 user {user}", user=user.name)
        return user

    async def update_user(self, change: V2User) -> V2User:
        """Change the roles or the password of a user."""
        await self.until_readable()
        user = v2auth.stored_user(self.nodes, change.name)
        password_hash = await self.passwords.hashed(change.password.encode()) if change.password else ""
        user = user.merged(change, password_hash)
        await self._update(f"{v2auth.USERS}/{user.name}", user.encoded())
        _log.info("changed v2 user {user}", user=user.name)
        return user

    async def create_or_update_user(self, user: V2User) -> tuple[V2User, bool]:
        """Create the user, or update it if it exists. Returns the user and whether it was created."""
        await self.until_readable()
        try:
            v2auth.stored_user(self.nodes, user.name)
        except V2AuthError:
            return await self.create_user(user), True
        return await self.update_user(user), False

    async def delete_user(self, name: str) -> None:
        """Delete a user. The user root can only be deleted while auth is off."""
        if name == ROOT and v2auth.is_enabled(self.nodes):
            raise V2AuthError(HTTPStatus.FORBIDDEN, "Cannot delete root user while auth is enabled.")
        missing = V2AuthError(HTTPStatus.NOT_FOUND, f"User {name} does not exist")
        await self._delete(f"{v2auth.USERS}/{name}", missing)
        _log.info("deleted v2 user {user}", user=name)

    async def create_role(self, role: V2Role) -> None:
        """Create a role."""
        if role.name == ROOT:
            raise _role_is_root()
        exists = V2AuthError(HTTPStatus.CONFLICT, f"Role {role.name} already exists.")
        await self._create(f"{v2auth.ROLES}/{role.name}", role.encoded(), exists)
        _log.info("created v2 role {role}", role=role.name)

    async def update_role(self, change: V2Role) -> V2Role:
        """Grant or revoke permissions of a role."""
        if change.name == ROOT:
            raise _role_is_root()
        await self.until_readable()
        role = v2auth.stored_role(self.nodes, change.name).merged(change)
        await self._update(f"{v2auth.ROLES}/{role.name}", role.encoded())
        _log.info("changed v2 role {role}", role=role.name)
        return role

    async def delete_role(self, name: str) -> None:
        """Delete a role. Its name stays in the records of users who had it."""
        if name == ROOT:
            raise _role_is_root()
        missing = V2AuthError(HTTPStatus.NOT_FOUND, f"Role {name} doesn't exist.")
        await self._delete(f"{v2auth.ROLES}/{name}", missing)
        _log.info("deleted v2 role {role}", role=name)

    # --- through the Raft log ----------------------------------------------------------------------

    async def _create(self, path: str, value: str, exists: V2AuthError) -> None:
        """Create a node. Raises ``exists`` if the node already exists."""
        request = Request(Method="PUT", Path=path.encode(), Val=value.encode(), PrevExist=False)
        await self._change(request, V2Code.NODE_EXISTS, exists)

    async def _update(self, path: str, value: str) -> None:
        await self._change(Request(Method="PUT", Path=path.encode(), Val=value.encode(), PrevExist=True))

    async def _delete(self, path: str, missing: V2AuthError) -> None:
        """Delete a node. Raises ``missing`` if the node does not exist."""
        data = path.encode("utf-8", "surrogateescape")  # The name comes from a URL and may have invalid UTF-8.
        await self._change(Request(Method="DELETE", Path=data, PrevExist=True), V2Code.KEY_NOT_FOUND, missing)

    async def _change(
        self, request: Request, expected: V2Code | None = None, refusal: V2AuthError | None = None
    ) -> None:
        """Carry out a request. Raises ``refusal`` if the store refuses it with the code ``expected``."""
        if not self._directories_made:
            await self._make_directories()
        try:
            await self._propose(request)
        except V2Error as error:
            if refusal is None or error.code is not expected:
                raise
            raise refusal from error

    async def _make_directories(self) -> None:
        """Before the first change since the start, create the nodes that contain users, roles and the auth switch."""
        requests = [Request(Method="PUT", Path=path.encode(), Dir=True, PrevExist=False) for path in _DIRECTORIES]
        requests.append(Request(Method="PUT", Path=v2auth.ENABLED.encode(), Val=b"false", PrevExist=False))
        for request in requests:
            try:
                await self._propose(request)
            except V2Error as error:
                if error.code is not V2Code.NODE_EXISTS:
                    raise
        self._directories_made = True

    def _propose(self, request: Request) -> Deferred[V2Event]:
        waiter = DeferredWaiter[V2Event]()
        self.proposer.propose_v2(request.SerializeToString(), waiter)
        return waiter.deferred.addCallback(self.proposer.after_leader)


def _role_is_root() -> V2AuthError:
    return V2AuthError(HTTPStatus.FORBIDDEN, "Cannot modify role root: is root role.")
