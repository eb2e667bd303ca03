"""Cached lookups of host names, for health checks and for the agent's DNS server."""

import socket
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from math import inf
from typing import Final

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.python.failure import Failure

from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.threads import in_thread

FRESH_S: Final = 5.0  # A result is reused for this long, because getaddrinfo does not report the TTL.

_NO_SUCH_NAME: Final = (socket.EAI_NONAME, socket.EAI_NODATA)

Addresses = Sequence[IPv4Address | IPv6Address]
LookUp = Callable[[str], Deferred[Addresses]]  # The Deferred fails with socket.gaierror.


def look_up_blocking(name: str) -> Addresses:
    """Return all addresses of a host, the preferred one first."""
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except socket.gaierror:
        # If no descriptors are left, glibc reports every name as unknown. This raises the true error in that case.
        socket.socket().close()
        raise
    # A link-local IPv6 address needs its scope, which follows the port and the flow.
    return [ip_address(f"{ip!s}%{rest[-1]!s}" if any(rest[2:]) else ip) for *_, (ip, *rest) in found]


def look_up_in_thread(reactor: IReactorFromThreads, name: str) -> Deferred[Addresses]:
    """Look up a host without blocking the reactor."""
    return in_thread(reactor, partial(look_up_blocking, name))


class CachedHost:
    """The last known addresses of a host name. They are kept while the resolver fails or hangs.

    Args:
        semaphore: limits the lookups that run at a time.

    Attributes:
        error: why the last lookup failed; None if it succeeded.
        is_looking_up: whether a lookup is queued or running.
        waiting: fired at the end of each lookup.
    """

    def __init__(self, clock: IReactorTime, name: str, look_up: LookUp, semaphore: DeferredSemaphore) -> None:
        self.name = name
        self.addresses: Addresses = ()
        self.error: BaseException | None = None
        self.is_looking_up = False
        self.waiting: DeferredGroup[None] = DeferredGroup()
        self._clock = clock
        self._look_up = look_up
        self._semaphore = semaphore
        self._looked_up_s = -inf

    @property
    def needs_refresh(self) -> bool:
        """Whether the last result has expired, and no lookup is in progress."""
        return not (self.is_looking_up or 0 <= self._clock.seconds() - self._looked_up_s < FRESH_S)

    def refresh(self) -> Deferred[None]:
        """Start a lookup. Fires when it has ended, also if it has failed."""
        self.is_looking_up = True
        return self._semaphore.run(self._look_up, self.name).addBoth(self._store)

    def expire(self) -> None:
        """Treat the last result as expired, for example because the host may have moved."""
        self._looked_up_s = -inf

    def _store(self, result: Addresses | Failure) -> None:
        self.is_looking_up, self._looked_up_s = False, self._clock.seconds()
        self.error = result.value if isinstance(result, Failure) else None
        if isinstance(result, Failure):
            if isinstance(self.error, socket.gaierror) and self.error.errno in _NO_SUCH_NAME:
                self.addresses = ()
        # The same addresses keep their order, because a probe remembers the position of the address that works.
        elif set(result) != set(self.addresses):
            self.addresses = result
        self.waiting.fire(None)
