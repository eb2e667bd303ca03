"""Connects a whole ``Client`` to a member in the same process, for an embedding application and the console.

The calls pass through HTTP/2 and gRPC in memory, so they need no port or certificate, and are checked like any others.
``api/services/coordination/innercalls.py`` is different: it lets one gRPC service call another one directly.
"""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IStreamClientEndpoint
from zope.interface import implementer

from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.protocols.sockets.loopback import LoopbackEndpoint
from twistedkv.scheduling.reactor import Reactor

Accept = Callable[[], Coroutine[Any, Any, IProtocol]]


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnEndpoint(Endpoint):
    """The address of a member in this process.

    Attributes:
        accept: creates the member's end of a new connection. Raises ConnectionRefusedError with the reason if the
            member does not serve.
    """

    accept: Accept

    def dial(self, reactor: Reactor, timeout_s: float) -> IStreamClientEndpoint:
        return _OwnMember(reactor, self)


@implementer(IStreamClientEndpoint)
class _OwnMember:
    """Twisted's endpoint for an :class:`OwnEndpoint`."""

    def __init__(self, reactor: Reactor, endpoint: OwnEndpoint) -> None:
        self._reactor = reactor
        self._endpoint = endpoint

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> IProtocol:
        try:
            server = await self._endpoint.accept()
        except ConnectionRefusedError as error:
            raise ConnectError(self._endpoint, error.args[0]) from error
        return await LoopbackEndpoint(self._reactor, lambda: server).connect(factory)


def own_endpoint(name: str, accept: Accept) -> OwnEndpoint:
    """The address of the member in this process, which messages call ``name``."""
    return OwnEndpoint(f"member {name}", "localhost", 0, secure=False, socket=name, accept=accept)
