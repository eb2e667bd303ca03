"""Chooses real ports for a member whose URLs have port 0, and checks that its other ports are free."""

import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from errno import EAFNOSUPPORT

from twisted.internet.error import CannotListenError

from twistedkv.config.addresses import is_wildcard
from twistedkv.config.options import Config
from twistedkv.config.urls import InitialCluster, MemberURL


@contextmanager
def real_ports(config: Config) -> Iterator[Config]:
    """Replace port 0 by free ports, in the URLs to listen on and in those to advertise.

    The ports are known before the member listens on them, because a new cluster begins with the peer URLs. Inside the
    block, no other process gets them.

    Raises:
        OSError: this machine does not have the address.
    """
    with ExitStack() as reserved:

        def choose(urls: Iterable[MemberURL]) -> tuple[MemberURL, ...]:
            return tuple(url._replace(port=_reserve(url.host, reserved)) if _has_no_port(url) else url for url in urls)

        clients, peers = choose(config.listen_client_urls), choose(config.listen_peer_urls)
        advertised_to_peers = _with_ports_of(peers, config.initial_advertise_peer_urls)
        cluster = InitialCluster(config.initial_cluster)
        if any(map(_has_no_port, cluster.get(config.name, ()))):
            cluster[config.name] = advertised_to_peers
        yield replace(
            config,
            listen_client_urls=clients,
            listen_client_http_urls=choose(config.listen_client_http_urls),
            listen_metrics_urls=choose(config.listen_metrics_urls),
            listen_peer_urls=peers,
            advertise_client_urls=_with_ports_of(clients, config.advertise_client_urls),
            initial_advertise_peer_urls=advertised_to_peers,
            initial_cluster=cluster,
        )


def check_ports(config: Config) -> None:
    """Check that the member will be able to listen on its URLs.

    Raises:
        CannotListenError: a port is in use, or this machine does not have the address.
    """
    kinds = ((config.listen_peer_urls, config.shares_peer_port), (config.all_client_urls, config.socket_reuse_port))
    ports = {(url.host, url.port): is_shared for urls, is_shared in kinds for url in urls if not url.is_socket}
    for (host, port), is_shared in ports.items():
        try:
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, is_shared)
                probe.bind((host, port))
        except OSError as error:
            if error.errno == EAFNOSUPPORT and is_wildcard(host):
                continue  # Without IPv6, the member listens on all IPv4 addresses.
            raise CannotListenError(host, port, error) from error


def _has_no_port(url: MemberURL) -> bool:
    return not (url.port or url.is_socket)


def _with_ports_of(listened: Sequence[MemberURL], advertised: Sequence[MemberURL]) -> tuple[MemberURL, ...]:
    """Replace port 0 in each advertised URL by the port of the URL to listen on at the same position."""
    ports = [url.port for url in listened if not url.is_socket]
    return tuple(
        url._replace(port=ports[min(index, len(ports) - 1)]) if ports and _has_no_port(url) else url
        for index, url in enumerate(advertised)
    )


def _reserve(host: str, reserved: ExitStack) -> int:
    """Bind a socket to a free port. The member can still listen on it, because both sockets have SO_REUSEADDR."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    bound = reserved.enter_context(socket.socket(family))
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    bound.bind((host, 0))
    port: int = bound.getsockname()[1]
    return port
