"""Releases the keys of a session that has ended.

The end of a lease only deletes keys. So an agent then does the rest in one transaction: it deletes the key or raises
its index, and starts the lock delay. Until then nobody can acquire the key. Any number of agents may try at once.
"""

from collections.abc import Sequence
from math import ceil
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.client.kv.grants import grant_lease
from twistedkv.client.kv.txn import Key, Outcome
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.comparing import REPEATABLE_TXN
from twistedkv.keyspace.consulkeys import ATTRIBUTES, LOCKS, KeyAttributes
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, PutRequest, RequestOp, TxnRequest
from twistedkv.scheduling.deferreds import all_of
from twistedkv.scheduling.slices import in_slices

MAX_LOCK_DELAY_S: Final = 60  # Consul, too, shortens a longer delay.
_CONCURRENT_RELEASES: Final = 100


async def release_due(channel: Channel, keys: Sequence[bytes]) -> None:
    """Release those of these keys whose release is due."""
    for batch in in_slices(keys, _CONCURRENT_RELEASES):
        await all_of([Deferred.fromCoroutine(_release(channel, key)) for key in batch])


async def _release(channel: Channel, key: bytes) -> None:
    target, record, lock = Key(key), Key(ATTRIBUTES + key), Key(LOCKS + key)
    found = Outcome(await channel.unary(REPEATABLE_TXN, TxnRequest(compare=[lock.is_missing], success=[record.get()])))
    stored = next(iter(found.found), None)
    if stored is None or not (attributes := KeyAttributes.parse(stored.value)).behavior:
        return
    request = TxnRequest(compare=[lock.is_missing, record.mod_revision == stored.mod_revision])
    if attributes.behavior == "delete":
        request.success.extend([target.delete(), record.delete()])
    else:
        touch = RequestOp(request_put=PutRequest(key=key, ignore_value=True, ignore_lease=True))
        request.success.add(request_txn=TxnRequest(compare=[target.exists], success=[touch]))
        request.success.append(record.put(KeyAttributes(attributes.flags, attributes.lock_index).encoded()))
    delay_s = min(attributes.lock_delay_ns / 1e9, MAX_LOCK_DELAY_S)
    if delay_s >= 1:
        granted, _ = await grant_lease(channel, LeaseGrantRequest(TTL=ceil(delay_s)))
        request.success.add(request_put=PutRequest(key=lock.name, lease=granted.ID))
    elif delay_s > 0:  # No lease is that short. Patroni's delay is one millisecond.
        await deferLater(channel.reactor, delay_s)
    await channel.unary(REPEATABLE_TXN, request)
