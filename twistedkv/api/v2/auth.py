"""``/v2/auth``: manages the users and roles of the v2 API, and turns its auth on and off.

``enable`` shows whether auth is on, and switches it. ``users`` and ``roles`` list all users and roles; the paths below
them show, create, change and delete a single one. While auth is on, all of this requires the role root, except for
reading ``enable``.

If the client disconnects before the response, the change is still made.

Source: etcd ``server/etcdserver/api/v2http/client_auth.go``, ``api/etcdhttp/base.go`` (WriteError).
"""

import posixpath
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from twistedkv.api.v2.access import V2AccessControl
from twistedkv.api.v2.authstore import V2AuthStore
from twistedkv.api.v2.interfaces import UNAUTHORIZED, V2Request, json_fields
from twistedkv.protocols.http import JSON, CompleteResponse, RequestRefusedError, not_allowed, sized, sized_parts
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer
from twistedkv.state.v2 import auth as v2auth
from twistedkv.state.v2.auth import V2AuthError, V2Role, V2User

_INVALID_PATH: Final = CompleteResponse(400, JSON, b'{"message":"Invalid path"}')


class V2Auth:
    """Answers requests to ``/v2/auth`` and the paths below it.

    Args:
        cluster_id: is sent with the responses.
        access: checks the client's rights.
        store: makes the changes.
        slicer: lists users and roles.
    """

    def __init__(self, cluster_id: int, access: V2AccessControl, store: V2AuthStore, slicer: Slicer) -> None:
        self._fields = json_fields(cluster_id)
        self._done = CompleteResponse(HTTPStatus.OK, self._fields, b"")
        self._access = access
        self._store = store
        self._slicer = slicer

    async def answer(self, request: V2Request) -> CompleteResponse:
        """See :data:`~twistedkv.api.v2.interfaces.V2Endpoint`."""
        methods, allowed = "GET,PUT,DELETE", self._access.is_root
        _, _, _, kind, *names = posixpath.normpath(request.path).split("/")
        match kind, names:
            case "enable", _:
                handle, allowed = self._enable, self._access.may_administer
            case "users", []:
                handle, methods = self._users, "GET"
            case "roles", []:
                handle, methods = self._roles, "GET"
            case "users", [_]:
                handle = self._user
            case "roles", [_]:
                handle = self._role
            case _:
                return _INVALID_PATH
        if request.method not in methods.split(","):
            return not_allowed(methods)
        if not await allowed(request):
            return UNAUTHORIZED
        return await handle(request, "".join(names))

    # --- one method for each path ------------------------------------------------------------------

    async def _enable(self, request: V2Request, name: str) -> CompleteResponse:
        match request.method:
            case "GET":
                return self._respond(f'{{"enabled":{str(v2auth.is_enabled(self._store.nodes)).lower()}}}')
            case "PUT":
                await self._store.enable()
            case _:
                await self._store.disable()
        return self._done

    async def _users(self, request: V2Request, name: str) -> CompleteResponse:
        def show(user_name: str) -> str:
            user = v2auth.stored_user(self._store.nodes, user_name)
            return user.shown_with(self._existing_roles(user))

        return await self._listed(request, self._list("users", v2auth.user_names(self._store.nodes), show))

    async def _user(self, request: V2Request, name: str) -> CompleteResponse:
        match request.method:
            case "GET":
                user = v2auth.stored_user(self._store.nodes, name)
                roles = [v2auth.stored_role(self._store.nodes, role) for role in user.roles or ()]
                return self._respond(user.shown_with(roles))
            case "PUT":
                return await self._put_user(request, name)
            case _:
                await self._store.delete_user(name)
                return self._done

    async def _put_user(self, request: V2Request, name: str) -> CompleteResponse:
        try:
            wanted = V2User.decoded(request.body)
        except ValueError as error:
            raise RequestRefusedError(400, "Invalid JSON in request body.") from error
        if wanted.name != name:
            raise RequestRefusedError(400, "User JSON name does not match the name in the URL")
        created = False
        if wanted.grant or wanted.revoke:
            if wanted.roles:
                raise RequestRefusedError(400, "User JSON contains both roles and grant/revoke")
            user = await self._store.update_user(wanted)
        elif wanted.roles:
            user = await self._store.create_user(wanted)  # As in etcd, the status is then 200.
        else:
            user, created = await self._store.create_or_update_user(wanted)
        status = HTTPStatus.CREATED if created else HTTPStatus.OK
        return self._respond(user.with_password("").encoded(), status)

    async def _roles(self, request: V2Request, name: str) -> CompleteResponse:
        def show(role_name: str) -> str:
            return v2auth.stored_role(self._store.nodes, role_name).encoded()

        return await self._listed(request, self._list("roles", v2auth.role_names(self._store.nodes), show))

    async def _role(self, request: V2Request, name: str) -> CompleteResponse:
        match request.method:
            case "GET":
                return self._respond(v2auth.stored_role(self._store.nodes, name).encoded())
            case "PUT":
                return await self._put_role(request, name)
            case _:
                await self._store.delete_role(name)
                return self._done

    async def _put_role(self, request: V2Request, name: str) -> CompleteResponse:
        try:
            wanted = V2Role.decoded(request.body)
        except ValueError as error:
            raise RequestRefusedError(400, "Invalid JSON in request body.") from error
        if wanted.name != name:
            raise RequestRefusedError(400, "Role JSON name does not match the name in the URL")
        if not wanted.is_change:
            await self._store.create_role(wanted)
            return self._respond(wanted.encoded(), HTTPStatus.CREATED)
        if not wanted.permissions.is_empty:
            raise RequestRefusedError(400, "Role JSON contains both permissions and grant/revoke")
        return self._respond((await self._store.update_role(wanted)).encoded())

    # --- responses ---------------------------------------------------------------------------------

    async def _listed(self, request: V2Request, listing: Steps[CompleteResponse]) -> CompleteResponse:
        """Run ``listing`` and return its response, unless the client has lost the role root in the meantime."""
        index = self._store.nodes.index
        response = await self._slicer.run(listing, request.peer.client)
        if self._store.nodes.index == index or await self._access.is_root(request):
            return response
        return UNAUTHORIZED

    def _list(self, kind: str, names: list[str], show: Callable[[str], str]) -> Steps[CompleteResponse]:
        """List all users or roles. Each takes a slice, because it may have any number of roles or permissions.

        As in etcd, they are read one after the other, not at one index.
        """
        parts = [bytearray()]
        for name in names:
            try:
                shown = show(name)
            except V2AuthError:  # The user or role was deleted in the meantime.
                continue
            if len(parts[-1]) >= self._slicer.size.bytes:
                parts.append(bytearray())
            parts[-1] += f"{',' if parts[0] else '['}{shown}".encode()
            yield
        end = b"]}\n" if parts[0] else b"null}\n"
        return sized_parts(HTTPStatus.OK, self._fields, [f'{{"{kind}":'.encode(), *map(bytes, parts), end])

    def _existing_roles(self, user: V2User) -> list[V2Role]:
        roles: list[V2Role] = []
        for name in user.roles or ():
            # The user may still have a role that was deleted. etcd skips it, too.
            with suppress(V2AuthError, ValueError):
                roles.append(v2auth.stored_role(self._store.nodes, name))
        return roles

    def _respond(self, text: str, status: HTTPStatus = HTTPStatus.OK) -> CompleteResponse:
        return sized(status, self._fields, f"{text}\n".encode())
