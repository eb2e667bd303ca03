"""The nodes of agents, as keys below ``consul/nodes/NODE/``, and their removal.

An instance names its node, so these keys are only needed to show a node without services. They are optional, because
the user of an agent may lack the permission for them. Both hold a :class:`HealthReport` of an instance without a
service: ``alive`` has the lease of the node's instances, and ``retained`` has that of their retained reports.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final
from urllib.parse import quote

from twistedkv.client.discovery.instances import SERVICES, WRONG_SHAPE, Instance
from twistedkv.client.discovery.statuses import STATUSES, HealthReport, read_statuses
from twistedkv.client.kv.txn import Key
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, RequestOp, TxnRequest
from twistedkv.scheduling.slices import in_slices

NODES: Final = b"consul/nodes/"
AGENTS: Final = b"consul/agents/"  # Below this prefix, each agent stores what only it may read.

_RETAINED: Final = b"/retained"
_MAX_DELETIONS: Final = 100  # One transaction stays below the default --max-txn-ops of 128.


def node_keys(node: str) -> tuple[bytes, bytes]:
    """The key that exists while a node is alive, and the retained one."""
    prefix = NODES + node.encode()
    return prefix + b"/alive", prefix + _RETAINED


def parse_node_report(key: bytes, value: bytes) -> HealthReport:
    """What a key of a node holds. Raises ValueError if it is malformed."""
    with suppress(ValueError, *WRONG_SHAPE):
        report = HealthReport.parse("", value)
        if report.instance.node:
            return replace(report, is_retained=key.endswith(_RETAINED))
    raise ValueError("it is not the status of a node")


def retained_key(instance: Instance, key: bytes) -> bytes:
    """The key of the retained report of an instance that is registered under ``key``."""
    return _retained_prefix(instance.service, instance.node) + key.removeprefix(SERVICES).partition(b"/")[2]


def retained_ranges(node: str, services: Iterable[str]) -> list[tuple[bytes, bytes]]:
    """The ranges with a node's retained reports of these services."""
    return [prefix_range(_retained_prefix(service, node)) for service in sorted(set(services))]


async def forget_node(channel: Channel, node: str) -> bool:
    """Delete the retained keys of a node, and return whether it is known. A running agent writes them again."""
    services = (status.instance.service for status in await read_statuses(channel) if status.instance.node == node)
    ranges, key = retained_ranges(node, services), Key(node_keys(node)[1])
    with suppress(PermissionDeniedError):  # This user may not see the keys of nodes at all.
        if (await channel.unary(TXN, TxnRequest(compare=[key.exists]))).succeeded:
            ranges.insert(0, (key.name, b""))
    deletions = [RequestOp(request_delete_range=DeleteRangeRequest(key=start, range_end=end)) for start, end in ranges]
    for batch in in_slices(deletions, _MAX_DELETIONS):
        await channel.unary(TXN, TxnRequest(success=batch))
    return bool(deletions)


def _retained_prefix(service: str, node: str) -> bytes:
    return STATUSES + f"{service}/+{quote(node, safe='')}+".encode()
