"""Enables authentication on a server."""

from twistedkv.client import Client
from twistedkv.pb.methods import AUTH_ENABLE, ROLE_ADD, USER_ADD, USER_GRANT_ROLE
from twistedkv.pb.rpc_pb2 import AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest

PASSWORD = "secret"


async def enable_users(kv: Client) -> None:
    """Create the user root, and enable authentication."""
    await kv.call(ROLE_ADD, AuthRoleAddRequest(name="root"))
    await kv.call(USER_ADD, AuthUserAddRequest(name="root", password=PASSWORD))
    await kv.call(USER_GRANT_ROLE, AuthUserGrantRoleRequest(user="root", role="root"))
    await kv.call(AUTH_ENABLE, AuthEnableRequest())
