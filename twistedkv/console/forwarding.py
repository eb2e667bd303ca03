"""Etcd's JSON API for the page: each call is made on the cluster, with the user of the browser's session."""

from collections.abc import Mapping
from typing import Any, Final

from twistedkv.admin.users.roles import delete_user, grant_permission
from twistedkv.api.http.jsonpb import from_json, to_json
from twistedkv.console.sessions import ConsoleSession, ReadOnlyError
from twistedkv.errors import Code, RPCError
from twistedkv.gocompat.jsonparse import JSONError
from twistedkv.pb import methods
from twistedkv.pb.methods import Method, StreamingKind

READS: Final = (
    methods.RANGE,
    methods.LEASE_TIME_TO_LIVE,
    methods.LEASE_LEASES,
    methods.MEMBER_LIST,
    methods.STATUS,
    methods.AUTH_STATUS,
    methods.USER_GET,
    methods.USER_LIST,
    methods.ROLE_GET,
    methods.ROLE_LIST,
    methods.TIMES,
    methods.AUTHORS,
    methods.CHANGES,
)

# All unary methods of etcd, by the path of their request. Authenticate is missing, because it would allow any number of
# attempts to guess the password of another user.
METHODS: Final[Mapping[str, Method[Any, Any]]] = {
    f"v3/{path}": method
    for method in vars(methods).values()
    if isinstance(method, Method) and method.kind is StreamingKind.UNARY and method is not methods.AUTHENTICATE
    for path in method.json_paths
}


async def forward(session: ConsoleSession, method: Method[Any, Any], body: bytes) -> bytes:
    """Make a call, and return the response as JSON.

    Raises:
        KVError: the request is malformed, the page may only read, or the cluster refuses the call.
    """
    if session.is_read_only and method not in READS:
        raise ReadOnlyError
    try:
        request = from_json(body, method.request)
    except JSONError as error:
        raise RPCError(Code.INVALID_ARGUMENT, str(error)) from None
    if method is methods.USER_DELETE:
        return to_json(await delete_user(session.channel, request))
    if method is methods.ROLE_GRANT_PERMISSION:
        return to_json(await grant_permission(session.channel, request))
    return to_json(await session.channel.unary(method, request))
