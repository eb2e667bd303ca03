"""The addresses of the hosts that are checked."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from twisted.internet.defer import DeferredSemaphore
from twisted.python.failure import Failure

from twistedkv.client.discovery.checks.outcomes import FailedError, NoAnswerError
from twistedkv.client.discovery.checks.threads import in_thread
from twistedkv.client.discovery.checks.timing import within
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.reactor import Reactor

_FRESH_S: Final = 5.0


class Address(NamedTuple):
    """What a socket needs, except for the port."""

    family: int
    host: str
    rest: tuple[Any, ...] = ()  # the flow and the scope of IPv6


class UnknownHostError(FailedError):
    """The resolver says that there is no such name."""


def literal_address(host: str) -> Address | None:
    """None if ``host`` has to be looked up."""
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):
            socket.inet_pton(family, host)
            return Address(family, host)
    return None


def look_up(host: str) -> list[Address]:
    """All addresses of a host, the best first. Blocks."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        socket.socket().close()  # raises the true error if there are no descriptors; glibc then calls all names unknown
        is_temporary = error.errno in (socket.EAI_AGAIN, socket.EAI_FAIL, socket.EAI_MEMORY)
        kind = FailedError if is_temporary else UnknownHostError
        raise kind(f"cannot resolve {host}: {error.strerror}") from error
    return [Address(family, str(ip), tuple(rest)) for family, _, _, _, (ip, _, *rest) in found]


class HostName:
    """Looks up one name for all its checks. While the resolver fails or hangs, the last addresses are used.

    Args:
        threads: limits the lookups that run at a time.
    """

    def __init__(self, reactor: Reactor, host: str, threads: DeferredSemaphore) -> None:
        self._reactor = reactor
        self._host = host
        self._threads = threads
        literal = literal_address(host)
        self._is_literal = literal is not None
        self._addresses: Sequence[Address] = [literal] if literal else []
        self._fresh_until_s = -inf
        self._is_looking = False
        self._waiting: DeferredGroup[None] = DeferredGroup()

    async def addresses(self, timeout_s: float) -> Sequence[Address]:
        """Raises OSError if none are known."""
        if self._is_literal or self._reactor.seconds() < self._fresh_until_s:
            return self._addresses
        answered = self._waiting.add()
        if not self._is_looking:
            self._is_looking = True
            self._threads.run(in_thread, self._reactor, partial(look_up, self._host)).addBoth(self._take)
        try:
            await within(self._reactor, timeout_s / 4 if self._addresses else timeout_s, answered)
        except NoAnswerError as error:
            if not self._addresses:
                raise FailedError(f"cannot resolve {self._host}: {error}") from None
        except OSError:
            if not self._addresses:
                raise
        return self._addresses

    def doubt(self) -> None:
        """Look the name up before the next check, because the host may have moved."""
        self._fresh_until_s = -inf

    def _take(self, result: Sequence[Address] | Failure) -> None:
        self._is_looking = False
        if isinstance(result, Failure):
            if result.check(UnknownHostError):
                self._addresses = []
            self._waiting.fire(result)
            return
        if set(result) != set(self._addresses):  # a probe remembers the position of the one that works
            self._addresses = result
        self._fresh_until_s = self._reactor.seconds() + _FRESH_S
        self._waiting.fire(None)
