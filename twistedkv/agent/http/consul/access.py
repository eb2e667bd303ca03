"""Decides who may use the routes of Consul's API that act with the agent's own permissions."""

from hmac import compare_digest
from http import HTTPStatus
from urllib.parse import parse_qs

from twisted.web.http_headers import Headers

from twistedkv.agent.http.consul.query import ConsulRequestError


def refusal(token: str, target: bytes, headers: Headers) -> ConsulRequestError | None:
    """Why a request is rejected; None if it is allowed. If ``token`` is empty, none is needed."""
    if headers.hasHeader(b"Origin"):  # Browsers send it with every write, and a page cannot remove it.
        return ConsulRequestError("Permission denied: requests from web pages are rejected", HTTPStatus.FORBIDDEN)
    if token and not any(compare_digest(given, token.encode()) for given in _tokens(target, headers)):
        reason = "the token is missing, or is not the one in the agent's --consul-token-file"
        return ConsulRequestError(f"Permission denied: {reason}", HTTPStatus.FORBIDDEN)
    return None


def _tokens(target: bytes, headers: Headers) -> list[bytes]:
    """The first token in each of the three places where Consul accepts one."""
    parameters = parse_qs(target.partition(b"?")[2].decode(errors="replace"))
    scheme, _, credentials = (headers.getRawHeaders(b"Authorization") or [b""])[0].partition(b" ")
    return [
        parameters.get("token", [""])[0].encode(),
        (headers.getRawHeaders(b"X-Consul-Token") or [b""])[0],
        credentials.strip() if scheme.lower() == b"bearer" else b"",
    ]
