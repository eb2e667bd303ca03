"""Types shared by the endpoints of the v2 API."""

from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

from twistedkv.api.v2.json import error_json
from twistedkv.protocols.http import JSON, CompleteResponse, HeaderFields, field_of
from twistedkv.protocols.rpc import CallPeer
from twistedkv.state.v2.errors import V2Error

# The answer to a client without the permission for a request that is not about keys.
UNAUTHORIZED: Final = CompleteResponse(401, JSON, b'{"message":"Insufficient credentials"}')


class V2Request(NamedTuple):
    """A request whose path begins with ``/v2/``."""

    method: str
    path: str  # The path is percent-decoded, with invalid UTF-8 as surrogates. It has no empty, "." or ".." segments.
    query: str  # The part after "?", not decoded.
    fields: tuple[tuple[str, str], ...]  # The header fields, with their names in lower case.
    body: bytes
    peer: CallPeer

    def field(self, name: str) -> str:
        """Return the first header field with this lower-case name; empty if there is none."""
        return field_of(self.fields, name)


V2Endpoint = Callable[[V2Request], Coroutine[Any, Any, CompleteResponse]]
"""Answers the requests to some of the paths, except for keys.

The coroutine may raise RequestRefusedError, V2AuthError or V2Error, which the client gets. Other exceptions are logged,
and answered with 500. As in etcd, it runs to its end even if the client disconnects.
"""


def json_fields(cluster_id: int) -> HeaderFields:
    """The header fields of all responses in JSON."""
    return HeaderFields([*JSON.pairs, (b"X-Etcd-Cluster-Id", b"%x" % cluster_id)])


def refusal(fields: HeaderFields, error: V2Error) -> CompleteResponse:
    """The response to a request that the v2 store refused; ``fields`` are :func:`json_fields`."""
    fields = HeaderFields.of(b"%bX-Etcd-Index: %d\r\n" % (fields.block, error.index))
    return CompleteResponse(error.code.status, fields, error_json(error))
