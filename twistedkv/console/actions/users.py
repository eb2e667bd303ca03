"""Users and roles, and what a user may do with a key."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from twistedkv.admin.users.creation import NewUser
from twistedkv.admin.users.invitations import is_only_local
from twistedkv.admin.users.teams import team_grants
from twistedkv.client import methods
from twistedkv.config.invitations import InvitationToken
from twistedkv.console.encoding import base64_of, bytes_of, parameter_of, strings_of
from twistedkv.console.permissions import roles_of
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, KVError, PermissionDeniedError, RPCError, UserEmptyError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.state.auth.store import ROOT
from twistedkv.state.keyset import KeySet

_REFUSALS: Final = (PermissionDeniedError, UserEmptyError)


async def list_users(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """List the users and roles that the session's user may see, and say whether authentication is enabled.

    ``isComplete`` is false if the user lacks the root role. Then there are only the user and the user's roles.
    ``user`` is empty if the cluster knows no user, or the session does not know the name. ``revision`` increases with
    each change of users, roles and permissions; it is empty if the user may not see it.
    """
    channel = session.channel
    try:
        status = await channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())
        enabled, revision = status.enabled, str(status.authRevision)
    except _REFUSALS:  # Only a cluster with authentication refuses this call.
        enabled, revision = True, ""
    user = session.user if enabled else ""
    answer = {"isEnabled": enabled, "isComplete": True, "user": user, "revision": revision}
    try:
        if user and ROOT not in (own := await roles_of(session)):
            return {**answer, "isComplete": False, "users": [user], "roles": list(own)}
        users = await channel.unary(methods.USER_LIST, pb.AuthUserListRequest())
        roles = await channel.unary(methods.ROLE_LIST, pb.AuthRoleListRequest())
    except _REFUSALS:
        return {**answer, "isComplete": False, "user": "", "users": [], "roles": []}
    return {**answer, "users": list(users.users), "roles": list(roles.roles)}


async def add_user(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Create the user ``name`` with access to ``prefixes`` and ``services``, as ``tkv user invite`` does.

    Unless it ``isInvited``, it gets the ``password``, which may be empty. Returns the lines of a ``report``, and any
    invitation's ``token``.
    """
    session.check_may_change()
    try:
        grants = team_grants(strings_of(parameters, "prefixes"), strings_of(parameters, "services"))
    except ValueError as error:
        raise RPCError(Code.INVALID_ARGUMENT, str(error)) from error
    report: list[str] = []
    user = NewUser(session.channel, parameter_of(parameters, "name", str), grants, report.append)
    if not parameter_of(parameters, "isInvited", bool):
        await user.create(parameter_of(parameters, "password", str, default=""))
        return {"report": report}
    try:
        invitation = await user.invite()
    except KVError as error:
        if error.code != Code.UNIMPLEMENTED:
            raise
        raise RPCError(error.code, "this cluster issues no invitations; choose a password instead") from error
    return {"report": report, "token": InvitationToken(invitation).text, "isOnlyLocal": is_only_local(invitation)}


async def check_access(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Say whether ``user`` may read and write all keys from ``key`` to ``rangeEnd``, and what permits it.

    Authentication need not be enabled. The rules are those of the server: permissions of all roles count together.
    """
    channel, name = session.channel, parameter_of(parameters, "user", str)
    key, range_end = bytes_of(parameters, "key"), bytes_of(parameters, "rangeEnd", "")
    roles = list((await channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=name))).roles)
    grants: list[_Grant] = []
    if ROOT not in roles:
        for role in roles:
            response = await channel.unary(methods.ROLE_GET, pb.AuthRoleGetRequest(role=role))
            grants += [_Grant(role, permission) for permission in response.perm]

    def explain(excluded: Permission.Type) -> object:
        if ROOT in roles:
            return {"isAllowed": True, "grants": []}
        usable = [grant for grant in grants if grant.permission.permType != excluded]
        needed = _needed(usable, key, range_end)
        return {"isAllowed": bool(needed), "grants": [grant.as_json() for grant in needed]}

    read, write = explain(Permission.WRITE), explain(Permission.READ)
    return {"roles": roles, "isRoot": ROOT in roles, "read": read, "write": write}


class _Grant(NamedTuple):
    """A permission of a role."""

    role: str
    permission: Permission

    def as_json(self) -> object:
        """The permission as in etcd's JSON API, with its role."""
        given = self.permission
        kind = Permission.Type.Name(given.permType)
        key, range_end = base64_of(given.key), base64_of(given.range_end)
        return {"role": self.role, "permType": kind, "key": key, "range_end": range_end}


def _needed(grants: Sequence[_Grant], key: bytes, range_end: bytes) -> Sequence[_Grant]:
    """The grants that cover all keys of a range, without those that are not needed for it. Empty if there is a gap."""
    for grant in grants:
        if _cover([grant], key, range_end):
            return [grant]
    if not _cover(grants, key, range_end):
        return []
    needed = list(grants)
    for grant in grants:
        others = [other for other in needed if other is not grant]
        if _cover(others, key, range_end):
            needed = others
    return needed


def _cover(grants: Sequence[_Grant], key: bytes, range_end: bytes) -> bool:
    ranges = ((grant.permission.key, grant.permission.range_end) for grant in grants)
    return KeySet(ranges).covers(key, range_end)
