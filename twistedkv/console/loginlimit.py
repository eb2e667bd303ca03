"""Limits attempts to guess a password."""

from collections import deque
from ipaddress import IPv4Address, IPv6Address, ip_address
from math import ceil
from typing import Final

from twisted.internet.interfaces import IReactorTime

from twistedkv.errors import Code, RPCError

MAX_FAILURES: Final = 5  # One address may have this many failed attempts within PERIOD_S.
PERIOD_S: Final = 60.0
MAX_ADDRESSES: Final = 10_000  # Beyond this number, the oldest address is forgotten.


class AttemptLimiter:
    """Counts the failed attempts of each address. Attempts in progress count as failed, as many can run at once."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._failures: dict[str, deque[float]] = {}  # The times of each address's failures, oldest first.

    def begin(self, host: str) -> None:
        """Count an attempt.

        Raises:
            RPCError: there were too many failed attempts.
        """
        now_s = self._clock.seconds()
        failures = self._failures.setdefault(_client_of(host), deque())
        while failures and failures[0] <= now_s - PERIOD_S:
            failures.popleft()
        if len(failures) >= MAX_FAILURES:
            wait_s = ceil(failures[0] + PERIOD_S - now_s)
            raise RPCError(Code.RESOURCE_EXHAUSTED, f"too many failed attempts; try again in {wait_s} s")
        failures.append(now_s)
        if len(self._failures) > MAX_ADDRESSES:
            del self._failures[next(iter(self._failures))]

    def forget(self, host: str) -> None:
        """Do not count the latest attempt, because its password was not wrong."""
        failures = self._failures.get(_client_of(host))
        if failures:
            failures.pop()


def _client_of(host: str) -> str:
    """The key under which attempts are counted: an IPv4 address, or the /64 network of an IPv6 address."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return host  # The host is empty for a Unix socket.
    if isinstance(address, IPv4Address):
        return host
    return str(address.ipv4_mapped or IPv6Address(int(address) >> 64 << 64))
