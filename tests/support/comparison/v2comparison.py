"""Decides whether two responses of the v2 API are equivalent for clients.

Bodies are compared byte by byte, after masking values that differ between any two servers: expiry times, which must be
close to each other, and remaining seconds, which may differ by one; on pages other than keys also ids, ports and
counters. The order of unsorted listings is ignored, because etcd's is that of a Go map.
"""

import json
import re
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from tests.support.clients.v2 import V2Request, V2Response

COMPARED_HEADERS = (
    *("content-type", "allow", "location", "x-content-type-options", "x-etcd-index"),
    *("access-control-allow-origin", "access-control-allow-methods", "access-control-allow-headers"),
)
"""Equal by value, and as often there."""
SPELLED_HEADERS = ("X-Etcd-Cluster-Id", "X-Etcd-Index", "X-Raft-Index", "X-Raft-Term")
"""There or not, in this spelling; of all but the second the values are a server's own."""
_APART_S = 10.0  # How far the expiry times of one key may be apart: the time between two requests, on a busy machine.
_TTL_APART_S = 1
_BEFORE_BYTES, _AFTER_BYTES = 300, 300  # of a body in a report
_EXPIRATION = re.compile(rb'"expiration":"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.\d{0,8}[1-9])?Z"')  # RFC 3339, as Go's
_TTL = re.compile(rb'"ttl":(-?\d+)')
_OVERDUE = re.compile(rb',"ttl":-\d+')  # The event of a late expiry has a negative TTL.
_SORTED = re.compile(rb"^sorted=(?:1|[tT]|true|TRUE|True)$")
_HEX_ID = re.compile(rb'"[0-9a-f]{10,16}"')
_LOOPBACK = re.compile(rb"127\.0\.0\.1:\d+")
_PAGES = (b"/v2/members", b"/v2/machines", b"/v2/stats", b"/v2/auth")
_JSON_ERROR = re.compile(rb'{"message":"(json: |invalid character |unexpected end of JSON)')  # Go's texts, not ours
_JSON_MESSAGE = re.compile(rb'{"message":"[^"]')
_OWN_VALUES = re.compile(
    rb'"(startTime|uptime|name|\w+Cnt|\w+Rate|\w+Success|\w+Fail|expireCount|watchers)":("[^"]*"|[\d.]+)'
)


class Masked(NamedTuple):
    """The body without values that may differ, and those values in order."""

    body: bytes
    expirations_s: tuple[float, ...]
    ttls_s: tuple[int, ...]


def masked(body: bytes) -> Masked:
    """The masked body of a response about keys. Times that are not in Go's format stay, so that they show as a
    difference."""
    if b'"action":"expire"' in body:
        body = _OVERDUE.sub(b"", body)
    moments: list[float] = []

    def take(found: re.Match[bytes]) -> bytes:
        try:
            moments.append(datetime.fromisoformat(found[1].decode()).replace(tzinfo=UTC).timestamp())
        except ValueError:  # as of a 25th hour
            return found[0]
        return b'"expiration":""'

    ttls = [int(found[1]) for found in _TTL.finditer(body)]
    return Masked(_TTL.sub(b'"ttl":0', _EXPIRATION.sub(take, body)), tuple(moments), tuple(ttls))


def masked_page(body: bytes) -> bytes:
    """The masked body of another page."""
    body = _LOOPBACK.sub(b"127.0.0.1:1", _HEX_ID.sub(b'"id"', body))
    return _OWN_VALUES.sub(rb'"\1":0', body)


def equal(request: V2Request, expected: V2Response, found: V2Response) -> bool:
    """Whether two responses to a request are equivalent for clients."""
    if expected.status in (301, 307):
        expected, found = _repaired(expected), _repaired(found)
    if (expected.status, expected.interim) != (found.status, found.interim):
        return False
    return same_headers(expected, found) and same_body(request, expected.body, found.body)


def _repaired(reply: V2Response) -> V2Response:
    """A redirection by where it is meant to lead.

    Go escapes the path twice since 1.22, which leads to another key. And it is always a 307 since 1.26; etcd's releases
    are made by 1.25, which has 301. Ours is a 301 for GET only.
    """
    headers = tuple(
        (name, _unescaped(value.encode("latin-1")).decode("latin-1").rstrip("?") if name == "Location" else value)
        for name, value in reply.headers
    )
    body = _unescaped(reply.body).replace(b'?"', b'"').replace(b"Temporary Redirect", b"Moved Permanently")
    return replace(reply, status=301, headers=headers, body=body)


def _unescaped(text: bytes) -> bytes:
    return unquote_to_bytes(unquote_to_bytes(text))


def same_headers(expected: V2Response, found: V2Response) -> bool:
    """Whether the headers that clients use are equal."""
    if any(expected.all(name) != found.all(name) for name in COMPARED_HEADERS):
        return False
    spelled = [
        [sum(each == name for each, _ in reply.headers) for name in SPELLED_HEADERS] for reply in (expected, found)
    ]
    return spelled[0] == spelled[1]


def same_body(request: V2Request, expected: bytes, found: bytes) -> bool:
    """Whether two bodies, or two lines of a watch, are equivalent."""
    if expected == found:
        return True
    if request.target.startswith(_PAGES):
        if _JSON_ERROR.match(expected):
            return _JSON_MESSAGE.match(found) is not None
        return masked_page(expected) == masked_page(found)
    left, right = masked(expected), masked(found)
    if left.body == right.body:
        return _close(left, right)
    if not has_open_order(request) or sorted(left.body) != sorted(right.body):  # the same bytes, in any order
        return False
    ordered = [_settled(body) for body in (expected, found)]
    return ordered[0] is not None and ordered[1] is not None and _equal_settled(ordered[0], ordered[1])


def has_open_order(request: V2Request) -> bool:
    """Whether the server may choose the order of the nodes in the response."""
    if request.method not in ("GET", "HEAD"):
        return False
    parameters = re.split(rb"[&;]", request.target.partition(b"?")[2])
    first = next((each for each in parameters if each.startswith(b"sorted=")), b"")
    return not _SORTED.match(first)


def report(request: V2Request, expected: V2Response, found: V2Response) -> tuple[str, str]:
    """Describe two different responses: the headers that differ, and the bodies from the first difference."""
    bodies = [expected.body, found.body]
    if has_open_order(request):
        bodies = [_settled(body) or body for body in bodies]
    first, second = excerpts(*bodies)
    compared = {name.lower() for name in (*COMPARED_HEADERS, *SPELLED_HEADERS)}
    alike = {
        name.lower()
        for name, value in expected.headers
        if (name, value) in found.headers and len(expected.all(name)) == len(found.all(name))
    }
    shown = compared - alike
    return f"{_head(expected, shown)}\n           {first}", f"{_head(found, shown)}\n           {second}"


def excerpts(expected: bytes, found: bytes) -> tuple[str, str]:
    """Both texts from shortly before their first difference, which ignores times."""
    left, right = masked(expected).body, masked(found).body
    if left == right:  # then it is the times
        left, right = expected, found
    at = next((n for n, (a, b) in enumerate(zip(left, right, strict=False)) if a != b), min(len(left), len(right)))
    begin = max(at - _BEFORE_BYTES, 0)
    shown = [repr(text[begin : at + _AFTER_BYTES]) for text in (left, right)]
    return (f"…{shown[0]}", f"…{shown[1]}") if begin else (shown[0], shown[1])


def _head(reply: V2Response, names: set[str]) -> str:
    headers = [f"{name}: {value}" for name, value in reply.headers if name.lower() in names]
    return f"{f'{reply.interim} ' if reply.interim else ''}{reply.status} {', '.join(headers)}"


def _close(left: Masked, right: Masked) -> bool:
    pairs = zip(left.expirations_s, right.expirations_s, strict=True)
    seconds = zip(left.ttls_s, right.ttls_s, strict=True)
    return all(abs(a - b) <= _APART_S for a, b in pairs) and all(abs(a - b) <= _TTL_APART_S for a, b in seconds)


def _settled(body: bytes) -> bytes | None:
    """The body with the nodes of each directory sorted by key; ``None`` if it is not JSON."""
    try:
        tree = json.loads(body)
    except ValueError:
        return None
    return json.dumps(_by_key(tree), ensure_ascii=False, separators=(",", ":")).encode("utf-8", "surrogatepass")


def _by_key(value: object) -> object:
    match value:
        case dict():
            return {name: _by_key(each) for name, each in value.items()}
        case list():
            return sorted(map(_by_key, value), key=_without_times)  # two keys may look alike, if they are no UTF-8
    return value


def _without_times(node: object) -> bytes:
    return masked(json.dumps(node, separators=(",", ":")).encode()).body


def _equal_settled(expected: bytes, found: bytes) -> bool:
    left, right = masked(expected), masked(found)
    return left.body == right.body and _close(left, right)
