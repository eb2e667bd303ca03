"""Keeps browsers from running stored values, and pages of other origins from using a browser's credentials.

A browser sends its certificate, and a password that it has remembered, for any page. So a request from another origin
is refused before it does anything, unless ``--cors`` names that origin. ``*`` names none.

Source: the Fetch standard (CORS, ``Cross-Origin-Resource-Policy``) and Fetch Metadata (``Sec-Fetch-Site``).
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from twistedkv.api.rest.problems import ProblemError, ProblemKind, quoted
from twistedkv.protocols.http import HeaderFields, field_of

PROTECTION: Final = HeaderFields(
    [
        (b"Cache-Control", b"private, no-cache"),
        (b"Vary", b"Accept, Origin"),
        (b"X-Content-Type-Options", b"nosniff"),
        (b"Content-Security-Policy", b"sandbox; default-src 'none'; frame-ancestors 'none'"),
        (b"Cross-Origin-Resource-Policy", b"same-origin"),
    ]
)
PREFLIGHT: Final = HeaderFields(
    [
        (b"Access-Control-Allow-Methods", b"GET, HEAD, PUT, DELETE, POST"),
        (
            b"Access-Control-Allow-Headers",
            b"Accept, Authorization, Cache-Control, Content-Type, If-Match, If-None-Match, Last-Event-ID",
        ),
        (b"Access-Control-Max-Age", b"600"),
    ]
)
_EXPOSED: Final = (
    b"ETag, Link, Retry-After, KV-Revision, KV-Create-Revision, KV-Mod-Revision, KV-Version, KV-TTL, KV-Lease"
)
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}
_OWN_SITES: Final = ("same-origin", "none")  # "none" means that the user has typed the address.


class AllowedOrigins:
    """The origins whose pages may use the API.

    Args:
        named: the values of ``--cors``.
    """

    def __init__(self, named: Iterable[str]) -> None:
        self._fields = {origin: _fields_for(origin) for origin in map(as_browsers_write, named) if origin != "*"}
        # The cache helps because clients send the same fields with each request.
        self.admit = lru_cache(256)(self._admit)

    def _admit(self, host: str, fields: tuple[tuple[str, str], ...]) -> HeaderFields:
        """The header fields for each response to a request. Raises a ProblemError if it comes from a foreign page."""
        origin = field_of(fields, "origin")
        if origin in self._fields:
            return self._fields[origin]
        if is_foreign(host, fields):
            raise ProblemError(ProblemKind.FOREIGN_ORIGIN, f"{describe_foreign(origin)}; * is not enough.")
        return PROTECTION


def is_foreign(host: str, fields: tuple[tuple[str, str], ...]) -> bool:
    """Whether a browser has sent a request for a page of another origin.

    Only the browser knows the scheme, because a proxy may end TLS. But without TLS it sends no ``Sec-Fetch-Site``.
    """
    if site := field_of(fields, "sec-fetch-site"):
        return site not in _OWN_SITES
    origin = field_of(fields, "origin")
    return bool(origin) and origin.partition("://")[2] != host


def describe_foreign(origin: str) -> str:
    """Say why a request of a foreign page is refused, and what to do."""
    page = f"The origin {quoted(origin)}" if origin else "A page or a link of another origin"
    return f"{page} may not use this API. Start the member with --cors and that origin"


def as_browsers_write(origin: str) -> str:
    """Write an origin as browsers do: in lower case, and without the default port, which ``--cors`` requires."""
    origin = origin.lower()
    return origin.removesuffix(_DEFAULT_PORTS.get(origin.partition(":")[0], ""))


def _fields_for(origin: str) -> HeaderFields:
    return HeaderFields(
        [
            *PROTECTION.pairs,
            (b"Access-Control-Allow-Origin", origin.encode()),
            (b"Access-Control-Allow-Credentials", b"true"),
            (b"Access-Control-Expose-Headers", _EXPOSED),
        ]
    )
