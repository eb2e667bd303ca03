"""Writes that outlast an outage of the cluster.

Consul's agent accepts registrations while its servers are down. Applications rely on that, because they register only
once, and some ignore an error.
"""

from collections.abc import Iterator
from http import HTTPStatus
from itertools import count, islice
from typing import Final

from twisted.internet.defer import Deferred

from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.registration.restoreguard import RestoreGuard
from twistedkv.agent.messages import say
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_temporary
from twistedkv.errors import KVError, TooManyOpsError
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import TxnRequest
from twistedkv.scheduling.deferreds import all_of

MAX_PENDING_WRITES: Final = 2000


class PendingWrites:
    """Sends transactions, and keeps them while the cluster is down.

    Each must be safe to repeat, and may only put or delete single keys. The changes of a key keep their order.
    """

    def __init__(self, channel: Channel, catalog: Catalog, guard: RestoreGuard) -> None:
        self._guard = guard
        self._channel = channel
        self._catalog = catalog
        self._requests: dict[int, TxnRequest] = {}  # The pending transactions by number, oldest first.
        self._numbers = count()

    async def write(self, request: TxnRequest) -> None:
        """Send a transaction, or keep it for :meth:`flush`. Calls that change the same key must not overlap.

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
        self._requests[next(self._numbers)] = request

    async def flush(self) -> None:
        """Send the pending transactions, as far as the cluster is back. Unrelated ones are sent concurrently."""
        numbers = list(islice(self._requests, 1))  # The first one shows whether the cluster is back.
        while numbers and all(await all_of([Deferred.fromCoroutine(self._flush_one(number)) for number in numbers])):
            numbers = list(self._independent())

    def _independent(self) -> Iterator[int]:
        """The pending transactions that change no key of an earlier one."""
        earlier: set[bytes] = set()
        for number, request in self._requests.items():
            keys = set(_changed_keys(request))
            if earlier.isdisjoint(keys):
                yield number
            earlier |= keys

    async def _flush_one(self, number: int) -> bool:
        """Returns False if the transaction is still pending."""
        try:
            if not await self._send(self._requests[number]):
                return False
        except KVError as error:
            say(f"the cluster has rejected a change of a service, so it is not stored: {error}")
        del self._requests[number]
        if not self._requests:
            say("no more changes of services are waiting for the cluster")
        return True

    async def _send(self, request: TxnRequest) -> bool:
        keys = sorted(set(_changed_keys(request)))
        reads = [Key(key).get() for key in keys]  # The guard needs the outcome, which can depend on conditions.
        reading = TxnRequest(compare=request.compare, success=[*request.success, *reads], failure=request.failure)
        reading.failure.extend(reads if request.compare else ())
        try:
            try:
                response = await self._channel.unary(TXN, reading)
            except TooManyOpsError:
                await self._channel.unary(TXN, request)
                response = await self._channel.unary(TXN, TxnRequest(success=reads))
        except KVError as error:
            if not is_temporary(error):
                raise
            return False
        found = {pair.key: pair for result in response.responses for pair in result.response_range.kvs}
        for key in keys:
            self._guard.record(key, found.get(key), response.header.revision)
        return True


def _changed_keys(request: TxnRequest) -> Iterator[bytes]:
    """The keys that a transaction may change. Deletions in its second branch only check permissions."""
    yield from (operation.request_put.key for operation in request.failure if operation.HasField("request_put"))
    for operation in request.success:
        if operation.HasField("request_txn"):
            yield from _changed_keys(operation.request_txn)
        else:
            yield operation.request_put.key or operation.request_delete_range.key
