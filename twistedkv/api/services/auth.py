"""The Auth service: logging in, and managing users and roles.

Changes go through the log, and queries are answered after a linearizable read. Passwords are hashed in a thread, and
never written to the log.

Source: etcd ``server/etcdserver/v3_server.go``.
"""

import base64
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedkv.errors import AuthFailedError, AuthNotEnabledError, Code, MemoryFullError, NoPasswordError, RPCError
from twistedkv.pb import methods as api
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.raft_internal_pb2 import InternalAuthenticateRequest, InternalRaftRequest
from twistedkv.protocols.rpc import Call, CallPeer, ServerMethod
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.server.auth.tokens import TokenProvider
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.replies import ResponseHeaders, replying
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import Caller, header_of

_CHANGES: Final = (
    *(api.AUTH_ENABLE, api.AUTH_DISABLE),
    *(api.USER_ADD, api.USER_CHANGE_PASSWORD, api.USER_GRANT_ROLE, api.USER_REVOKE_ROLE),
    *(api.ROLE_ADD, api.ROLE_DELETE, api.ROLE_GRANT_PERMISSION, api.ROLE_REVOKE_PERMISSION),
)
# The alarm NOSPACE does not stop these when they are applied, because it does not in etcd.
_GROWING: Final = (
    pb.AuthUserAddRequest,
    pb.AuthUserGrantRoleRequest,
    pb.AuthRoleAddRequest,
    pb.AuthRoleGrantPermissionRequest,
)
_QUERIES: Final = (api.AUTH_STATUS, api.USER_LIST, api.ROLE_LIST, api.USER_GET, api.ROLE_GET)
# The names of the fields in InternalRaftRequest, by the type of the request that they hold.
_FIELDS: Final = {field.message_type: field.name for field in InternalRaftRequest.DESCRIPTOR.fields}


class DeleteUser(Protocol):
    """Revokes the certificates and invitations of a user, and deletes the user."""

    async def __call__(
        self, name: str, caller: CallPeer, check: Callable[[], None], delete: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        """Delete the user, and return the result of ``delete``. ``check`` raises a KVError if that would be refused."""


@dataclass(kw_only=True, eq=False)
class AuthService:
    """Implements the Auth service."""

    applier: Applier
    delete_user: DeleteUser
    headers: ResponseHeaders
    passwords: PasswordHasher
    proposer: Proposer
    tokens: TokenProvider
    until_readable: Callable[[], Deferred[None]]

    def __post_init__(self) -> None:
        self._store = self.applier.auth

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        return [
            ServerMethod(api.AUTHENTICATE, replying(self._authenticate)),
            *(ServerMethod(method, replying(self._change)) for method in _CHANGES),
            ServerMethod(api.USER_DELETE, replying(self._delete_user, to_the_end=True)),
            *(ServerMethod(method, replying(self._ask)) for method in _QUERIES),
        ]

    async def _change(self, call: Call) -> bytes:
        request = call.method.request.FromString(call.message)
        if self.applier.alarms.for_memory and isinstance(request, _GROWING):
            raise MemoryFullError
        if isinstance(request, pb.AuthUserChangePasswordRequest):
            await self.until_readable()
            self.applier.checks.entry(_entry(request, call.caller))
            user = self._store.find(request.name)
            if user is not None and user.options.no_password:  # The state machine, like etcd's, would ignore it.
                raise RPCError(
                    Code.FAILED_PRECONDITION,
                    f"twistedkv: the user {request.name} was created without a password, and cannot get one; "
                    "invite it with `tkv user invite`, or add a user with a password and grant it the same roles",
                )
            if request.password or not request.hashedPassword:
                await self._hash_password(request)
        elif isinstance(request, pb.AuthUserAddRequest) and (request.password or not request.options.no_password):
            await self._hash_password(request)
        reply: bytes = await self.proposer.propose_request(_entry(request, call.caller))
        return reply

    async def _delete_user(self, call: Call) -> bytes:
        request = pb.AuthUserDeleteRequest.FromString(call.message)
        entry = _entry(request, call.caller)

        def check() -> None:
            self.applier.checks.entry(entry)
            self._store.check_deletable(request.name)

        return await self.delete_user(request.name, call.peer, check, partial(self.proposer.propose_request, entry))

    async def _hash_password(self, request: pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest) -> None:
        """Replace the password of a request by its hash."""
        if not request.password:
            text = "twistedkv: empty password; specify one, or add a user who has only a certificate with --no-password"
            raise RPCError(Code.INVALID_ARGUMENT, text)
        hashed = await self.passwords.hashed(request.password.encode())
        request.hashedPassword = base64.b64encode(hashed.encode()).decode()
        request.password = ""

    async def _ask(self, call: Call) -> bytes:
        request = call.method.request.FromString(call.message)
        await self.until_readable()
        self.applier.checks.entry(_entry(request, call.caller))
        response = self._store.apply(request)
        assert response is not None  # A query always has a response.
        return self.headers.now() + response.SerializeToString()

    async def _authenticate(self, call: Call) -> bytes:
        """Check the password, and replicate the new token to all members."""
        request = pb.AuthenticateRequest.FromString(call.message)
        call.caller = Caller(request.name, 0)  # The audit log needs the name.
        call.message = b""  # Do not keep the password in memory (CVE-2021-28235).
        await self.until_readable()
        while True:
            if not self._store.enabled:
                raise AuthNotEnabledError
            revision = self._store.revision
            user = self._store.find(request.name)
            if user is not None and user.options.no_password:
                raise NoPasswordError
            password_hash = None if user is None else user.password.decode("latin-1")
            right = self.passwords.check(request.name, request.password.encode(), password_hash)
            if not (right if isinstance(right, bool) else await right):
                raise AuthFailedError
            login = InternalAuthenticateRequest(name=request.name, simple_token=self.tokens.prefix())
            reply: bytes = await self.proposer.propose_request(InternalRaftRequest(authenticate=login))
            if revision == self._store.revision:  # Otherwise the password may have changed meanwhile.
                return reply


def _entry(request: Message, caller: Caller) -> InternalRaftRequest:
    """Build a log entry with this request. Its field is set even if the request is empty."""
    entry = InternalRaftRequest.FromString(header_of(caller))
    field = getattr(entry, _FIELDS[request.DESCRIPTOR])
    field.SetInParent()
    field.CopyFrom(request)
    return entry
