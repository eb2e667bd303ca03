"""The addresses of instances that are registered by host name.

A CNAME alone is not enough: dnsmasq does not follow it, nor do glibc and HAProxy. The names are looked up as any
program on this machine would do it, and only when a query needs them.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from threading import Thread
from typing import Final

from twisted.internet.defer import Deferred, DeferredList, DeferredSemaphore
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.python.failure import Failure

from twistedkv.agent.dns.wire import Address
from twistedkv.agent.messages import say
from twistedkv.scheduling.deferreds import DeferredGroup

FRESH_S: Final = 5.0  # getaddrinfo does not tell the TTL
MAX_WAIT_S: Final = 2.0  # glibc gives up on a server after five seconds
MAX_LOOK_UPS: Final = 16
MAX_NAMES: Final = 10_000
MAX_WAITING_QUERIES: Final = 1000

_NO_SUCH_NAME: Final = (socket.EAI_NONAME, socket.EAI_NODATA)

LookUp = Callable[[str], Deferred[Sequence[Address]]]  # fails with socket.gaierror


def look_up_in_thread(reactor: IReactorFromThreads, name: str) -> Deferred[Sequence[Address]]:
    """Call ``getaddrinfo``. In the reactor's pool, a hung call would delay the exit and new connections."""
    result: Deferred[Sequence[Address]] = Deferred()

    def look_up() -> None:
        try:
            found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
            addresses = [ip_address(host) for *_, (host, *_) in found]
        except (OSError, ValueError):
            reactor.callFromThread(result.errback, Failure())
        else:
            reactor.callFromThread(result.callback, addresses)

    Thread(target=look_up, name=f"look up {name}", daemon=True).start()
    return result


@dataclass(slots=True)
class _Host:
    """A host name.

    Attributes:
        checked_s: when its last look-up ended.
        is_looked_up: whether a look-up is queued or running.
        is_slow: whether its last look-up took too long, so that queries do not wait for the next one.
        has_failed: whether its last look-up failed, which has been reported.
    """

    addresses: Sequence[Address] = ()
    checked_s: float = float("-inf")
    is_looked_up: bool = False
    is_slow: bool = False
    has_failed: bool = False
    waiting: DeferredGroup[None] = field(default_factory=DeferredGroup)


class Hosts:
    """Remembers the addresses of host names, also while the resolver is down."""

    def __init__(self, clock: IReactorTime, look_up: LookUp) -> None:
        self._clock = clock
        self._look_up = look_up
        self._slots = DeferredSemaphore(MAX_LOOK_UPS)
        self._hosts: dict[str, _Host] = {}  # the one that was looked up longest ago is first
        self._waiting_queries = 0

    def addresses(self, name: str) -> Sequence[Address]:
        """The last known addresses. Starts a look-up if they are old."""
        host = self._hosts.get(name) or _Host()
        is_fresh = 0 <= self._clock.seconds() - host.checked_s < FRESH_S
        if not (is_fresh or host.is_looked_up) and self._make_room_for(name):
            self._hosts[name] = host
            self._start(name, host)
        return host.addresses

    def when_known(self, names: Iterable[str]) -> Deferred[object] | None:
        """Fires when the look-ups of these names have ended, or after ``MAX_WAIT_S``. None means not to wait."""
        hosts = filter(None, map(self._hosts.get, names))
        awaited = [each for each in hosts if each.is_looked_up and not each.is_slow]
        if not awaited or self._waiting_queries >= MAX_WAITING_QUERIES:
            return None

        def ended(_: object) -> object:
            self._waiting_queries -= 1
            return None

        self._waiting_queries += 1
        return DeferredList([each.waiting.add() for each in awaited]).addCallback(ended)

    def _make_room_for(self, name: str) -> bool:
        self._hosts.pop(name, None)
        if len(self._hosts) >= MAX_NAMES:
            oldest = next(iter(self._hosts))
            if self._hosts[oldest].is_looked_up:  # forgetting it would let the queue of look-ups grow
                return False
            del self._hosts[oldest]
        return True

    def _start(self, name: str, host: _Host) -> None:
        def too_slow() -> None:
            host.is_slow = True
            host.waiting.fire(None)

        def ended(result: Sequence[Address] | Failure) -> None:
            host.is_looked_up, host.checked_s = False, self._clock.seconds()
            if deadline.active():
                deadline.cancel()
                host.is_slow = False
            if isinstance(result, Failure):
                _failed(name, host, result.value)
            else:
                host.addresses, host.has_failed = sorted(set(result), key=lambda each: each.packed), False
            host.waiting.fire(None)

        host.is_looked_up = True
        deadline = self._clock.callLater(MAX_WAIT_S, too_slow)
        self._slots.run(self._look_up, name).addBoth(ended)


def _failed(name: str, host: _Host, error: BaseException | None) -> None:
    if isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME:
        host.addresses = ()
    if not host.has_failed:
        outcome = "keeping its last addresses" if host.addresses else "answers in DNS lack its addresses"
        say(f"cannot look up the instance {name}: {getattr(error, 'strerror', None) or error}; {outcome}")
    host.has_failed = True
