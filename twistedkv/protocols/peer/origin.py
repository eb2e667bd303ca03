"""Checks that a peer connects from an address that its certificate names.

Otherwise a stolen certificate could be used from anywhere. A certificate without names and addresses is accepted from
everywhere.

Source: etcd ``client/pkg/transport/listener_tls.go`` (checkCertSAN, isHostInDNS).
"""

import socket
from collections.abc import Callable, Sequence
from ipaddress import IPv6Address, ip_address
from typing import TYPE_CHECKING, cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.protocols.http import RequestRefusedError
from twistedkv.protocols.httpserver import HTTP1Connection, HTTP1Server
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.tls.certificates import alternative_names
from twistedkv.scheduling.reactor import Reactor

if TYPE_CHECKING:
    from cryptography import x509

BelongsTo = Callable[[str, Sequence[str]], bool]
"""Returns whether an address belongs to any of the given DNS names. May block."""

_log = Logger()


class PeerConnection(HTTP1Connection):
    """A connection from a peer.

    Args:
        is_new_refusal: returns whether to log the refusal of an address. It is None unless the peer's certificate must
            name its address (see ``TLSConfig.checks_origin``).
    """

    def __init__(self, server: HTTP1Server, peer: CallPeer, is_new_refusal: Callable[[str], bool] | None) -> None:
        super().__init__(server, peer)
        self._is_new_refusal = is_new_refusal

    def connectionMade(self) -> None:
        super().connectionMade()
        if self._is_new_refusal is not None and (certificate := self.transport.getPeerCertificate()) is not None:
            self.transport.pauseProducing()  # Otherwise the peer could send a whole snapshot during the DNS lookup.
            self.pauseProducing()  # Do not serve requests that have already arrived, either.
            origin = check_origin(certificate, self._peer.host, cast(Reactor, self._server.clock))
            origin.addCallback(self._admit, self._is_new_refusal).addErrback(self._not_checked)

    def _admit(self, allowed: bool, is_new_refusal: Callable[[str], bool]) -> None:
        if allowed:
            self.transport.resumeProducing()
            self.resumeProducing()
            return
        if is_new_refusal(self._peer.host):
            _log.warn(
                "refused the peer {host}: its certificate is for other addresses; add this one with `tkv "
                "certs create DIRECTORY --host {host}`, or set --peer-skip-client-san-verification",
                host=self._peer.host,
            )
        self.transport.abortConnection()

    def _not_checked(self, failure: Failure) -> None:
        _log.failure("cannot check the address of a peer", failure)
        self.transport.abortConnection()

    def _log_refusal(self, refusal: RequestRefusedError) -> None:
        _log.warn("invalid request from {peer}: {problem}", peer=self._peer.host, problem=refusal)


def check_origin(
    certificate: x509.Certificate, address: str, reactor: Reactor, belongs_to: BelongsTo | None = None
) -> Deferred[bool]:
    """Whether a peer with this certificate may connect from ``address``.

    DNS is only asked if the certificate has names, and not the address itself; a thread of the reactor does that.

    Args:
        belongs_to: asks DNS; :func:`belongs_to_name` by default.
    """
    given = ip_address(address)
    if isinstance(given, IPv6Address) and given.ipv4_mapped is not None:
        given = given.ipv4_mapped
    addresses, names = alternative_names(certificate)
    if given in addresses or not (addresses or names):
        return succeed(True)
    if not names:
        return succeed(False)
    return deferToThreadPool(reactor, reactor.getThreadPool(), belongs_to or belongs_to_name, str(given), names)


def belongs_to_name(address: str, names: Sequence[str]) -> bool:
    """Ask DNS for the names of ``address``, then for the addresses of ``names``. Blocks.

    A name such as ``*.example.com`` stands for all names that end like it, and has no addresses of its own.
    """
    endings = tuple(name[1:] for name in names if name.startswith("*."))
    whole = [name for name in names if not name.startswith("*.")]
    try:
        found, aliases, _ = socket.gethostbyaddr(address)
    except OSError:
        found, aliases = "", []
    for name in (name.rstrip(".") for name in (found, *aliases)):
        if name in whole or name.endswith(endings):
            return True
    return any(address in _addresses_of(name) for name in whole)


def _addresses_of(name: str) -> set[str]:
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)}
    except OSError, UnicodeError:  # A name that is too long for DNS cannot be encoded.
        return set()
