"""The URLs of members, and lists of members with their URLs, read as etcd reads them (``client/pkg/types``)."""

import re
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

_SOCKET_SCHEMES: Final = ("unix", "unixs")
_HOST_NAME: Final = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)(\.(?!-)[A-Za-z0-9_-]{1,63}(?<!-))*\.?")  # RFC 1123 §2.1


class MemberURL(NamedTuple):
    """A member's address: scheme, host and port, or the path of a socket."""

    scheme: str  # The scheme is http or https, or unix or unixs for a socket.
    host: str  # The host, without the brackets of an IPv6 address, or the path of a socket.
    port: int  # 0 for a socket

    def __str__(self) -> str:
        if self.is_socket:
            return f"{self.scheme}://{self.host}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}"

    @property
    def secure(self) -> bool:
        """Whether this URL uses TLS."""
        return self.scheme in ("https", "unixs")

    @property
    def is_socket(self) -> bool:
        """Whether this is the URL of a Unix domain socket, which only this machine can reach."""
        return self.scheme in _SOCKET_SCHEMES


class InitialCluster(dict[str, tuple[MemberURL, ...]]):
    """Member names and their peer URLs, in the given order. Never changed after parsing."""

    def __str__(self) -> str:
        return ",".join(f"{name}={url}" for name, urls in self.items() for url in urls)


def parse_url(text: str) -> MemberURL:
    """Parse the URL of a member.

    Source: etcd ``client/pkg/types/urls.go``, NewURLs.

    Raises:
        ValueError: ``text`` is not ``scheme://host:port``; the message gives the reason.
    """
    parts = urlsplit(text.strip())
    if parts.scheme not in ("http", "https"):
        raise ValueError("its scheme must be https or http")
    try:
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ValueError("its port must be a number up to 65535") from error
    if not host or not (is_address(host) or is_host_name(host)):
        raise ValueError("its host must be a name or an IP address")
    start = parts.netloc.lower().index(host)
    # Keep the upper-case letters of the host, because member IDs are hashes of the URLs.
    host = parts.netloc[start : start + len(host)]
    if port is None:
        raise ValueError("it has no port")
    if parts.path or parts.query or parts.fragment or parts.username is not None or parts.password is not None:
        raise ValueError("it must consist of scheme, host and port only")
    return MemberURL(parts.scheme, host, port)


def parse_client_url(text: str) -> MemberURL:
    """Parse a URL for clients: like :func:`parse_url`, or a socket such as ``unix:///run/kv.sock``.

    Source: etcd ``server/embed/etcd.go``, configureClientListeners: ``unixs://127.0.0.1:0`` is a file of that name.
    """
    scheme, _, path = text.strip().partition("://")
    if scheme not in _SOCKET_SCHEMES:
        return parse_url(text)
    if not path or "\0" in path:
        raise ValueError("it has no path")
    return MemberURL(scheme, path, 0)


def parse_urls(text: str, parse: Callable[[str], MemberURL] = parse_url) -> tuple[MemberURL, ...]:
    """Parse URLs separated by commas, and ignore duplicates and surplus commas. An empty string means none."""
    return tuple(dict.fromkeys(parse(part) for part in text.split(",") if part.strip()))


def parse_listen_urls(text: str, parse: Callable[[str], MemberURL] = parse_url) -> tuple[MemberURL, ...]:
    """Parse URLs to listen on. The host must be an IP address or ``localhost``: other names may mean another machine.

    Source: etcd ``server/embed/config.go``, checkBindURLs.
    """
    urls = parse_urls(text, parse)
    for url in urls:
        if url.host != "localhost" and not url.is_socket and not is_address(url.host):
            raise ValueError(f"{url.host} is a host name, which may belong to another machine")
    return urls


def parse_origins(text: str) -> tuple[str, ...]:
    """Parse ``*`` or a list of origins (URLs). Each needs a port, even the default one."""
    return ("*",) if text == "*" else tuple(map(str, parse_urls(text)))


def parse_cluster(text: str) -> InitialCluster:
    """Parse ``name=url,name=url``. A repeated name adds a URL to that member; empty parts are ignored.

    The name is empty for a member that has been added, but not started: ``member add`` prints ``=url`` for it.

    Source: etcd ``client/pkg/types/urlsmap.go``, NewURLsMap.
    """
    members: dict[str, tuple[MemberURL, ...]] = {}
    parts = [part for part in text.split(",") if part.strip()]
    if text and not parts:
        raise ValueError("it has no members")
    for part in parts:
        name, equals, url = part.strip().partition("=")
        if not equals:
            raise ValueError(f"{part!r} is not name=url")
        members[name] = (*members.get(name, ()), parse_url(url))
    if members and not any(members):
        raise ValueError("no member has a name")
    given = [member_url for urls in members.values() for member_url in urls]
    for member_url in given:
        if given.count(member_url) > 1:
            raise ValueError(f"it contains {member_url} twice")
    return InitialCluster(members)


def is_host_name(text: str) -> bool:
    """Whether ``text`` is a valid DNS name."""
    return len(text) <= 253 and _HOST_NAME.fullmatch(text) is not None


def is_address(host: str) -> bool:
    """Whether ``host`` is an IP address, without brackets."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
