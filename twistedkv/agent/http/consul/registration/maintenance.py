"""The transactions that disable and enable one instance, although others may share its address.

``tkv service disable`` disables a whole address. A request through Consul's API writes a value that names its instance,
into the same key if the address is not shared, because release 1.1 knows only that key.
"""

from bisect import bisect_left
from datetime import UTC, datetime
from itertools import islice, takewhile

from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.instances import Instance
from twistedkv.client.discovery.statuses import Maintenance, maintenance_keys
from twistedkv.client.kv.txn import Key
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.rpc_pb2 import RequestOp, TxnRequest


def is_alone(catalog: Catalog, instance: Instance) -> bool:
    """Whether the catalog has no other live instance of the service at an instance's address."""
    statuses = catalog.statuses(instance.service)
    first = bisect_left(statuses, instance.address, key=lambda status: status.instance.address)
    there = takewhile(lambda status: status.instance.address == instance.address, islice(statuses, first, None))
    live = (status for status in there if status.is_registered and not status.is_node_down)
    return all(status.instance.identity == instance.identity for status in live)


def disabling(catalog: Catalog, instance: Instance, reason: str) -> TxnRequest:
    """The transaction that begins an instance's maintenance."""
    of_address, own = map(Key, maintenance_keys(instance))
    value = _maintenance(instance, reason).encoded()
    if is_alone(catalog, instance):
        return TxnRequest(compare=[of_address.is_missing], success=[of_address.put(value)], failure=[own.put(value)])
    return TxnRequest(compare=[own.is_missing], success=[own.put(value)])


def enabling(catalog: Catalog, instance: Instance, *, is_explicit: bool) -> list[RequestOp]:
    """The operations that end an instance's maintenance. Only an explicit request ends that of a shared address."""
    of_address, own = map(Key, maintenance_keys(instance))
    status = catalog.status(instance.identity)
    is_general = status is not None and status.maintenance is not None and not status.maintenance.node
    if is_general and (is_explicit or is_alone(catalog, instance)):
        return [own.delete(), of_address.delete()]
    # The server decides whose key it is, because the catalog may not show an earlier request yet.
    start, end = prefix_range(_maintenance(instance, "").owner_prefix)
    if_own = TxnRequest(compare=[of_address.value > start, of_address.value < end], success=[of_address.delete()])
    return [own.delete(), RequestOp(request_txn=if_own)]


def _maintenance(instance: Instance, reason: str) -> Maintenance:
    return Maintenance(instance.service, instance.address, reason, datetime.now(UTC), instance.node, instance.id)
