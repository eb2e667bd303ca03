"""Changes of users and roles that need more than one call, because the server applies each call as etcd does."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from twistedkv.client.discovery.instances import SERVICES
from twistedkv.errors import Code, KVError, RoleNotFoundError, RPCError
from twistedkv.pb import methods
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.state.keyset import KeySet

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

# Marks a role that was created with its user. It gives no further access, because each such role reads all services.
MARK: Final = Permission(permType=Permission.READ, key=SERVICES + b".role-created-with-user")


async def permissions_of(channel: Channel, role: str) -> Sequence[Permission]:
    return (await channel.unary(methods.ROLE_GET, pb.AuthRoleGetRequest(role=role))).perm


async def roles_of(channel: Channel, user: str) -> Sequence[str]:
    return (await channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=user))).roles


async def holders_of(channel: Channel, role: str) -> list[str]:
    users = (await channel.unary(methods.USER_LIST, pb.AuthUserListRequest())).users
    return [user for user in users if role in await roles_of(channel, user)]


async def delete_user(channel: Channel, request: pb.AuthUserDeleteRequest) -> pb.AuthUserDeleteResponse:
    """Delete a user, and the role that was created with it, unless others have that role."""
    name, takes_role = request.name, False
    with suppress(RoleNotFoundError):
        takes_role = MARK in await permissions_of(channel, name) and set(await holders_of(channel, name)) <= {name}
    response = await channel.unary(methods.USER_DELETE, request)
    if takes_role:
        try:
            await channel.unary(methods.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=name))
        except KVError as error:
            text = f"{error.text}; the user was deleted, but not its role, so run `tkv role delete {name}`"
            raise RPCError(error.code, text) from error
    return response


async def grant_permission(
    channel: Channel, request: pb.AuthRoleGrantPermissionRequest
) -> pb.AuthRoleGrantPermissionResponse:
    """Replace a role's permission for the same keys. Refuse if another one would keep the access that it leaves out."""
    role, new = request.name, request.perm
    earlier = await permissions_of(channel, role)
    same = [perm for perm in earlier if (perm.key, perm.range_end) == (new.key, new.range_end)]
    takes_away = any(perm.permType != new.permType for perm in same)
    others = (perm for perm in earlier if perm not in same and perm.permType != new.permType)
    kept = KeySet((perm.key, perm.range_end) for perm in others if takes_away or perm.permType == Permission.READWRITE)
    is_repeated = bool(same) and not takes_away
    if new.permType != Permission.READWRITE and not is_repeated and kept.covers(new.key, new.range_end):
        raise RPCError(
            Code.FAILED_PRECONDITION,
            f"the role {role} could still {'write' if new.permType == Permission.READ else 'read'} these keys, because "
            f"permissions add up; first revoke the wider one, which `tkv role get {role}` shows",
        )
    # The server replaces only the first permission that starts at this key, and otherwise adds a duplicate.
    if takes_away and same != [next(perm for perm in earlier if perm.key == new.key)]:
        revocation = pb.AuthRoleRevokePermissionRequest(role=role, key=new.key, range_end=new.range_end)
        await channel.unary(methods.ROLE_REVOKE_PERMISSION, revocation)
    return await channel.unary(methods.ROLE_GRANT_PERMISSION, request)
