"""Parses the URL and the headers of a check. Error messages never include them, because they may hold secrets."""

import os
import re
from base64 import b64decode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote, unquote_plus, urlsplit

from twistedkv.client.discovery.checks.tlscontexts import TLSContextCache


@dataclass(frozen=True, slots=True)
class _Scheme:
    kind: str
    default_port: int | None = None
    tls_protocol: str = ""  # The protocol to offer with ALPN; empty without TLS.


_SCHEMES: Final = {
    "http": _Scheme("http", 80),
    "https": _Scheme("http", 443, "http/1.1"),
    "tcp": _Scheme("tcp"),
    "grpc": _Scheme("grpc"),
    "grpcs": _Scheme("grpc", tls_protocol="h2"),
}
_EXAMPLES: Final = "http://127.0.0.1:8080/health, tcp://127.0.0.1:5432 or grpc://127.0.0.1:9090"
_VISIBLE: Final = re.compile("[!-~]*")
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")  # RFC 9110 §5.6.2
_METADATA_NAME: Final = re.compile(r"(?!grpc-|content-type$)[-_.0-9a-z]+")  # grpc/grpc doc/PROTOCOL-HTTP2.md
_HEADER_VALUE: Final = re.compile("[ -~]*")
_AUTHORITY: Final = re.compile(r"(?:\[(?P<ip>[0-9A-Fa-f:.]+)\]|(?P<name>(?:[\w-]{1,63}\.)*[\w-]{1,63})\.?)(?::\d+)?")
# Words such as "readiness" are shorter than this, and are useful in a check's output.
_TOKEN_IN_PATH: Final = re.compile("[^/]{16,}")
_FRAMING_HEADERS: Final = ("connection", "content-length", "keep-alive", "te", "transfer-encoding", "upgrade")


@dataclass(frozen=True, slots=True)
class CheckTarget:
    """The address that a network check connects to, and the request that it sends.

    Attributes:
        authority: the value of ``Host``.
        server_name: the host of ``authority``, which is sent in the TLS handshake and must match the certificate.
        headers: the request headers, without ``Host``.
        tls_contexts: provides the TLS context; None without TLS.
        verify: see :class:`Check`. It also applies after a redirect to ``https://``.
    """

    kind: str
    host: str
    port: int
    authority: str
    server_name: str
    path: str
    query: str = field(repr=False)
    headers: Mapping[str, str] = field(repr=False)
    tls_contexts: TLSContextCache | None
    verify: bool | str | os.PathLike[str]

    def secrets(self) -> Iterator[str]:
        """Yield the possible secrets: the query, long path segments, header values, and parts of these."""
        parameters = self.query.split("&")
        values = [parameter.partition("=")[2] for parameter in parameters]
        tokens = _TOKEN_IN_PATH.findall(self.path) if self.kind == "http" else []
        for secret in (self.query, *parameters, *values, *tokens):
            yield from (secret, unquote(secret), unquote_plus(secret))
        for header in self.headers.values():
            yield header
            for part in re.split("[,;]", header):  # The value may be a list, such as of cookies.
                yield from (part.strip(), part.partition("=")[2].strip('"= '))
            scheme, _, credentials = header.partition(" ")
            yield credentials.strip("= ")
            if scheme.lower() == "basic":  # RFC 7617
                with suppress(ValueError):
                    user_and_password = b64decode(credentials).decode()
                    yield from (user_and_password, *user_and_password.split(":", 1))


def is_url(text: str) -> bool:
    """Whether the text of a check is a URL, and not a command."""
    return re.match(r"\w+://", text) is not None


def parse_target(text: str, headers: Mapping[str, str], verify: bool | str | os.PathLike[str]) -> CheckTarget:
    """Parse the URL and headers of a check. Raises ValueError if a check with these arguments could never work."""
    try:
        url = urlsplit(text)
        scheme = _SCHEMES[url.scheme]
        port = url.port or scheme.default_port
        host = (url.hostname or "").encode("idna").decode()
    except KeyError, ValueError:
        raise ValueError(f"the URL of a check must be like {_EXAMPLES}") from None
    if not host or not port:
        raise ValueError(f"the URL of a check needs a host and a port, as in {_EXAMPLES}")
    if url.username is not None or not _VISIBLE.fullmatch(host + url.path + url.query):
        raise ValueError("the URL of a check cannot have a user, spaces or letters beyond ASCII")
    if scheme.kind == "grpc" and url.query:
        raise ValueError("the URL of a gRPC check cannot have a query; write grpc://HOST:PORT/SERVICE")
    _check_headers(headers, scheme.kind)

    server_name = host.partition("%")[0].removesuffix(".")  # The server name omits the zone of an IPv6 address.
    authority = f"[{server_name}]" if ":" in host else host
    if port != scheme.default_port:
        authority += f":{port}"
    others = {}
    for name, value in headers.items():
        if name.lower() == "host":
            authority = value.strip()
            server_name = _host_of(authority)
        else:
            others[name] = value.strip()
    tls_contexts = TLSContextCache(verify, scheme.tls_protocol) if scheme.tls_protocol else None
    return CheckTarget(
        scheme.kind, host, port, authority, server_name, url.path, url.query, others, tls_contexts, verify
    )


def _check_headers(headers: Mapping[str, str], kind: str) -> None:
    if headers and kind == "tcp":
        raise ValueError("only HTTP and gRPC checks can have headers")
    for name, value in headers.items():
        if not (isinstance(name, str) and _HEADER_NAME.fullmatch(name)):
            raise ValueError("the name of a check's header must be one word without a colon, such as Authorization")
        if name.lower() in _FRAMING_HEADERS or (kind == "grpc" and not _METADATA_NAME.fullmatch(name.lower())):
            raise ValueError(f"a check cannot set the header {name}; leave it out")
        if not (isinstance(value, str) and _HEADER_VALUE.fullmatch(value)):
            raise ValueError(f"the header {name} of a check must be a string of printable ASCII, without line breaks")
    if len({name.lower() for name in headers}) < len(headers):
        raise ValueError("a check has the same header twice; join the values with a comma")


def _host_of(authority: str) -> str:
    match = _AUTHORITY.fullmatch(authority)
    if match is None:
        raise ValueError("the header Host of a check must be like example.org or example.org:8080")
    return match["ip"] or match["name"]
