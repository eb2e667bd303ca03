"""Routes requests to the endpoints of the v2 API, and sends their responses.

Source: etcd 3.5 ``server/etcdserver/api/v2http/{client,client_auth}.go`` (handleV2, handleAuth),
``api/etcdhttp/base.go`` (WriteError).
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.api.access import AccessControl
from twistedkv.api.v2.access import RootCheck, V2AccessControl
from twistedkv.api.v2.auth import V2Auth
from twistedkv.api.v2.authstore import V2AuthStore
from twistedkv.api.v2.fastpath import handler_for
from twistedkv.api.v2.interfaces import V2Endpoint, V2Request, json_fields, refusal
from twistedkv.api.v2.keys import KeysEndpoint, is_key
from twistedkv.api.v2.members import V2Members, machines
from twistedkv.api.v2.stats import V2Stats
from twistedkv.errors import KVError
from twistedkv.gocompat import forms
from twistedkv.gocompat.jsontext import go_string
from twistedkv.protocols.http import (
    PAGE_NOT_FOUND,
    CompleteResponse,
    RequestHandler,
    RequestRefusedError,
    ResponseWriter,
    field_of,
    sized,
)
from twistedkv.protocols.rpc import CallPeer
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.state.v2.auth import V2AuthError
from twistedkv.state.v2.errors import V2Code, V2Error

MAX_BODY_BYTES: Final = forms.MAX_BODY_BYTES + (256 << 10)  # Longer requests are refused.

_PATH: Final = re.compile(
    r"/v2/(?:(?P<members>members)(?:/.*)?|(?P<machines>machines)"
    r"|(?P<stats>stats)/(?:leader|self|store)|(?P<auth>auth)/(?:enable|(?:roles|users)(?:/.*)?))",
    re.DOTALL,
)

OnAnswered = Callable[[V2Request, str, CompleteResponse], None]

_log = Logger()


@dataclass(eq=False)
class V2Site:
    """Answers all requests below ``/v2/``.

    Args:
        keys: the endpoint for ``keys``.
        others: the endpoints for ``members``, ``machines``, ``stats`` and ``auth``. Missing ones are answered with 404.
        on_answered: called with each request, the name of its user and its response, unless that is a stream.
    """

    keys: KeysEndpoint
    others: Mapping[str, V2Endpoint] = field(default_factory=dict)
    on_answered: OnAnswered | None = None

    def __post_init__(self) -> None:
        self._root = self.keys.access.root
        self._fields = json_fields(self.keys.cluster_id)
        # The response to a body of more than MAX_BODY_BYTES.
        self.too_long = refusal(self._fields, V2Error(V2Code.INVALID_FORM, "http: POST too large"))

    def find(self, method: str, path: str, query: str, fields: tuple[tuple[str, str], ...]) -> RequestHandler:
        """Return the handler of the requests with this head; see :class:`V2Request` for the parameters."""
        fallback = _Requests(self, method, path, query, fields)
        if self.on_answered is not None or not is_key(path):
            return fallback
        return handler_for(method, path, query, fields, self.keys, fallback)

    def reads_body(self, method: str, path: str, fields: tuple[tuple[str, str], ...]) -> bool:
        """Whether the response to a request with this head may depend on its body."""
        if method not in forms.BODY_METHODS:
            return False
        if not is_key(path):
            return True
        try:
            return forms.is_form(field_of(fields, "content-type"))
        except forms.FormError:
            return False

    def serve(self, request: V2Request, writer: ResponseWriter) -> Callable[[], None] | None:
        """Answer a request through ``writer``, either at once or later.

        Returns:
            A function to be called if the client disconnects before the response; None if that is not needed.
        """
        respond = writer.respond if self.on_answered is None else partial(self._respond, request, writer)
        if is_key(request.path):
            return self.keys.serve(request, respond, writer)

        answering = Deferred.fromCoroutine(self._answer(request))
        answering.addCallback(respond)
        answering.addErrback(lambda failure: _log.failure("cannot answer {path}", failure, path=request.path))
        return None

    def _respond(self, request: V2Request, writer: ResponseWriter, response: CompleteResponse) -> None:
        if self.on_answered is not None:
            self.on_answered(request, self._root.name_of(request), response)
        writer.respond(response)

    async def _answer(self, request: V2Request) -> CompleteResponse:
        match = _PATH.fullmatch(request.path)
        endpoint = self.others.get(match.lastgroup or "") if match else None
        if endpoint is None:
            return PAGE_NOT_FOUND
        try:
            if self._root.is_required:
                await self._root.admit(request)
            return await endpoint(request)
        except V2Error as error:
            return refusal(self._fields, error)
        except (RequestRefusedError, V2AuthError) as error:
            return self._message(error.status, error.text)
        except KVError as error:
            _log.warn("{method} {path} failed: {error}", method=request.method, path=request.path, error=error)
        except Exception:
            _log.failure("{method} {path} failed", method=request.method, path=request.path)
        return self._message(500, "Internal Server Error")

    def _message(self, status: int, text: str) -> CompleteResponse:
        return sized(status, self._fields, b'{"message":%b}' % go_string(text).encode())


class _Requests(NamedTuple):
    """Handles all v2 requests with the same head."""

    site: V2Site
    method: str
    path: str
    query: str
    fields: tuple[tuple[str, str], ...]

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """See :class:`~twistedkv.protocols.http.RequestHandler`."""
        return self.site.serve(V2Request(*self[1:], body, peer), writer)


def v2_site(
    member: Member,
    reconfiguration: Reconfiguration,
    stats: V2Stats,
    passwords: PasswordHasher,
    callers: AccessControl,
    on_answered: OnAnswered | None,
) -> V2Site:
    """Create the site for ``/v2`` on the client port.

    Args:
        reconfiguration: changes the cluster's members.
        stats: already started, together with the member.
        callers: identifies the users of the cluster.
        on_answered: see :class:`V2Site`.
    """
    applier, cluster, requests, node = member.state.applier, member.cluster, member.requests, member.wal.node
    store = applier.v2
    root = RootCheck(
        auth=applier.auth,
        caller_of=callers.caller_of,
        is_early=callers.is_early,
        is_optional=member.config.enable_v2 is True,
        passwords=passwords,
        until_readable=requests.reads.until_readable,
    )
    access = V2AccessControl(store, passwords, member.config.client_cert_auth, root)
    keys = KeysEndpoint(
        access=access,
        alarms=member.state.applier.alarms,
        cluster_id=cluster.cluster_id,
        memory=requests.read_memory,
        node=node,
        proposer=requests.proposer,
        reads=requests.reads,
        slicer=member.host.slicer,
        store=store,
        wall_s=member.state.wall_s,
    )
    auth_store = V2AuthStore(
        nodes=store, passwords=passwords, proposer=requests.proposer, until_readable=requests.reads.until_readable
    )
    members = V2Members(
        cluster_id=cluster.cluster_id,
        membership=cluster.membership,
        node=node,
        reconfiguration=reconfiguration,
        access=access,
    )
    others: dict[str, V2Endpoint] = {
        "members": members.answer,
        "machines": partial(machines, cluster.membership),
        "stats": stats.answer,
        "auth": V2Auth(cluster.cluster_id, access, auth_store, member.host.slicer).answer,
    }
    return V2Site(keys, others, on_answered)
