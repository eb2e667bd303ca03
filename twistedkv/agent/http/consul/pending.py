"""Writes that outlast an outage of the cluster.

Consul's agent accepts registrations while its servers are down. Applications rely on that, because they register only
once, and some ignore an error.
"""

from __future__ import annotations

from collections import deque
from http import HTTPStatus
from typing import Final

from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.messages import say
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_temporary
from twistedkv.errors import KVError
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import TxnRequest

MAX_PENDING_WRITES: Final = 2000


class PendingWrites:
    """Sends transactions in order, and keeps them while the cluster is down. Each must be safe to repeat."""

    def __init__(self, channel: Channel, catalog: Catalog) -> None:
        self._channel = channel
        self._catalog = catalog
        self._requests: deque[TxnRequest] = deque()

    async def write(self, request: TxnRequest) -> None:
        """Send a transaction, or keep it for :meth:`flush`. Calls must not overlap.

        Raises:
            KVError: the cluster has rejected it.
            ConsulRequestError: too many are pending.
        """
        if self._catalog.is_current and not self._requests and await self._send(request):
            return
        if len(self._requests) >= MAX_PENDING_WRITES:
            reason = f"{MAX_PENDING_WRITES} changes are already waiting for the cluster"
            raise ConsulRequestError(f"No cluster leader: {reason}", HTTPStatus.INTERNAL_SERVER_ERROR)
        if not self._requests:
            say("the cluster cannot be reached; changes of services are lost if this agent stops before it is back")
        self._requests.append(request)

    async def flush(self) -> None:
        """Send the pending transactions, as far as the cluster is back."""
        while self._requests:
            try:
                if not await self._send(self._requests[0]):
                    return
            except KVError as error:
                say(f"the cluster has rejected a change of a service, so it is not stored: {error}")
            self._requests.popleft()
            if not self._requests:
                say("no more changes of services are waiting for the cluster")

    async def _send(self, request: TxnRequest) -> bool:
        try:
            await self._channel.unary(TXN, request)
        except KVError as error:
            if not is_temporary(error):
                raise
            return False
        return True
