"""Resolves and caches the addresses of instances that are registered by host name.

A CNAME alone is not enough: dnsmasq does not follow it, nor do glibc and HAProxy. The names are looked up as any
program on this machine would do it, and only when a query needs them.
"""

from collections.abc import Iterable
from typing import Final

from twisted.internet.defer import Deferred, DeferredList, DeferredSemaphore
from twisted.internet.interfaces import IReactorTime

from twistedkv.agent.messages import say
from twistedkv.client.discovery.hostcache import Addresses, CachedHost, LookUp

# A query waits at most this long for a lookup; glibc would give up on a server only after five seconds.
MAX_WAIT_S: Final = 2.0
MAX_LOOK_UPS: Final = 16
MAX_NAMES: Final = 10_000
MAX_WAITING_QUERIES: Final = 1000


class _Host(CachedHost):
    is_slow = False  # Whether the last lookup took too long. If so, queries do not wait for the next one.


class HostResolver:
    """Remembers the addresses of host names, also while the resolver is down."""

    def __init__(self, clock: IReactorTime, look_up: LookUp) -> None:
        self._clock = clock
        self._look_up = look_up
        self._slots = DeferredSemaphore(MAX_LOOK_UPS)
        self._hosts: dict[str, _Host] = {}  # The host that was looked up longest ago comes first.
        self._waiting_queries = 0

    def addresses(self, name: str) -> Addresses:
        """The last known addresses. Starts a lookup if they are old."""
        host = self._hosts.get(name) or _Host(self._clock, name, self._look_up_sorted, self._slots)
        if host.needs_refresh and self._make_room_for(name):
            self._hosts[name] = host
            self._refresh(host)
        return host.addresses

    def when_known(self, names: Iterable[str]) -> Deferred[object] | None:
        """Fires when the lookups of these names have ended, or after ``MAX_WAIT_S``. None means not to wait."""
        hosts = filter(None, map(self._hosts.get, names))
        awaited = [host for host in hosts if host.is_looking_up and not host.is_slow]
        if not awaited or self._waiting_queries >= MAX_WAITING_QUERIES:
            return None

        def ended(_: object) -> object:
            self._waiting_queries -= 1
            return None

        self._waiting_queries += 1
        return DeferredList([host.waiting.add() for host in awaited]).addCallback(ended)

    def _make_room_for(self, name: str) -> bool:
        self._hosts.pop(name, None)
        if len(self._hosts) >= MAX_NAMES:
            oldest = next(iter(self._hosts))
            if self._hosts[oldest].is_looking_up:  # Forgetting this host would let the queue of lookups grow.
                return False
            del self._hosts[oldest]
        return True

    def _look_up_sorted(self, name: str) -> Deferred[Addresses]:
        return self._look_up(name).addCallback(lambda found: sorted(set(found), key=lambda address: address.packed))

    def _refresh(self, host: _Host) -> None:
        def too_slow() -> None:
            host.is_slow = True
            host.waiting.fire(None)

        def ended(_: None) -> None:
            if deadline.active():
                deadline.cancel()
                host.is_slow = False
            if host.error is not None and not had_failed:
                reason = getattr(host.error, "strerror", None) or host.error
                outcome = "keeping its last addresses" if host.addresses else "answers in DNS lack its addresses"
                say(f"cannot look up the instance {host.name}: {reason}; {outcome}")

        had_failed = host.error is not None
        deadline = self._clock.callLater(MAX_WAIT_S, too_slow)
        host.refresh().addCallback(ended)
