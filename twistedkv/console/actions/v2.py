"""Keys of etcd's v2 API, which only some servers still have.

With ``--enable-v2=true``, and in etcd, that API does not know the users of the cluster. So if the session has a
user, it must have the root role.
"""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlencode

import orjson

from twistedkv.admin.v2 import v2_warning
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.client.transport.http import FORM, HTTPClient, HTTPResponse
from twistedkv.console.encoding import parameter_of
from twistedkv.console.permissions import has_root_role
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, KVError, PermissionDeniedError, RPCError


async def has_v2_keys(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Whether the cluster has v2 keys."""
    try:
        response = await _ask(session, "GET", "/v2/keys/")
        return response.status == 200 and bool(orjson.loads(response.body)["node"].get("nodes"))
    except KVError, ValueError, KeyError:
        return False


async def warn_of_v2(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """A warning that users and quotas do not apply to the v2 API; empty unless a member serves it to all."""
    return await v2_warning(session.channel)


async def call_v2(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Send a request to the v2 API, and return its answer.

    Args:
        parameters: ``method``; ``key``, which begins with a slash; ``form`` with the other parameters.
    """
    method, key = parameter_of(parameters, "method", str, "GET"), parameter_of(parameters, "key", str)
    form = urlencode(parameter_of(parameters, "form", dict, {}))
    if method not in ("GET", "PUT", "POST", "DELETE"):
        raise RPCError(Code.INVALID_ARGUMENT, "the method must be GET, PUT, POST or DELETE")
    # The server would use another name.
    if not key.startswith("/") or "//" in key or {".", ".."} & set(key.split("/")):
        raise RPCError(Code.INVALID_ARGUMENT, 'a v2 name begins with a slash, and no part of it is empty, "." or ".."')
    if method != "GET":
        session.check_may_change()
    path = f"/v2/keys{quote(key)}"
    if method == "PUT":
        response = await _ask(session, method, path, form.encode("ascii"))
    else:
        response = await _ask(session, method, f"{path}?{form}")
    try:
        answer = orjson.loads(response.body)
    except orjson.JSONDecodeError:
        raise RPCError(Code.UNIMPLEMENTED, "this server has no v2 API") from None
    if response.status >= 400:
        raise RPCError(Code.FAILED_PRECONDITION, f"{answer.get('message')}: {answer.get('cause')}")
    return answer


async def _ask(session: ConsoleSession, method: str, path: str, body: bytes = b"") -> HTTPResponse:
    """Ask the first server that responds."""
    if session.user and not await has_root_role(session):
        raise PermissionDeniedError

    async def ask_at(endpoint: Endpoint) -> HTTPResponse:
        client, login = HTTPClient(session.channel, endpoint), session.channel.login_fields
        response = await client.request(method, path, body, FORM | login)
        if response.status == 401 and login:  # The v2 API has users of its own, among which this one is only a guest.
            return await client.request(method, path, body, FORM)
        return response

    *others, last = session.channel.known_endpoints
    for endpoint in others:
        try:
            return await ask_at(endpoint)
        except RPCError as error:
            if method != "GET" and not isinstance(error.__cause__, ConnectError):
                raise  # This server may have made the change.
    return await ask_at(last)
