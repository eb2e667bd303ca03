"""Answers the most frequent requests for keys with less work than :class:`~twistedkv.api.v2.keys.KeysEndpoint`.

Many requests have the same head: polls for a key, and updates of it by values of the same length. Connections cache
each parsed head with its handler, so a handler can keep what it has derived from the head. It passes all requests that
are not as simple as these, or need a permission, on to the handler ``fallback``.
"""

from collections.abc import Callable
from typing import NamedTuple

from twistedkv.api.v2.access import AccessGrant
from twistedkv.api.v2.keys import READS, KeysEndpoint, guest_grant, parse, start_of_request, stored_path, value_field
from twistedkv.api.v2.parameters import KeyRequest
from twistedkv.gocompat.forms import FORM_TYPE, FormError, plain_value
from twistedkv.protocols.http import RequestHandler, ResponseWriter, field_of
from twistedkv.protocols.rpc import CallPeer
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.requests import ValueSet
from twistedkv.state.v2.tree import SHORT_PATH


def handler_for(
    method: str,
    path: str,
    query: str,
    fields: tuple[tuple[str, str], ...],
    keys: KeysEndpoint,
    fallback: RequestHandler,
) -> RequestHandler:
    """Return the handler of the requests for a key with this head, whose parts are those of a ``V2Request``."""
    if method in READS:
        try:
            return _Reads(keys, parse(method, path, query, fields, b""), guest_grant(method, path), fallback)
        except FormError, V2Error:
            return fallback
    if method == "PUT" and not query and field_of(fields, "content-type") == FORM_TYPE and len(path) <= SHORT_PATH:
        stored = stored_path(path)
        return _Sets(keys, stored, start_of_request(method, stored), guest_grant(method, path), fallback)
    return fallback


class _Reads(NamedTuple):
    """Handles reads and watches of one key."""

    keys: KeysEndpoint
    key_request: KeyRequest
    grant: AccessGrant
    fallback: RequestHandler

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """See :class:`~twistedkv.protocols.http.RequestHandler`."""
        if not self.keys.access.open_to_all():
            return self.fallback.serve(body, peer, writer)
        return self.keys.carry_out(self.key_request, self.grant, writer.respond, peer, writer)


class _Sets(NamedTuple):
    """Handles writes to one key. Most of them only set its value."""

    keys: KeysEndpoint
    path: str
    start: bytes  # The beginning of the encoded request, up to the value.
    grant: AccessGrant
    fallback: RequestHandler

    def serve(self, body: bytes, peer: CallPeer, writer: ResponseWriter) -> Callable[[], None] | None:
        """See :class:`~twistedkv.protocols.http.RequestHandler`."""
        keys, path, start, grant, fallback = self
        value = plain_value(b"value=", body)
        if value is None or not keys.access.open_to_all():
            return fallback.serve(body, peer, writer)
        change = ValueSet(path, value.decode("utf-8", "surrogateescape"))
        return keys.set_value(change, start + value_field(value), grant, writer.respond, peer)
