"""A member's buffers stay within their limits, whatever it waits for and whoever does not read."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from tests.simulation.checks.truth import Violation
from tests.simulation.limits import MESSAGE_BYTES
from twistedkv.raft import state as raft
from twistedkv.raft.log import payload_bytes
from twistedkv.server.core import proposals, readmemory, writequeues
from twistedkv.server.member import Member
from twistedkv.server.persistence import database
from twistedkv.server.watch import backlog as watch_backlog
from twistedkv.server.watch import hub
from twistedkv.state.v2 import history

_ENTRY_BYTES = 4_000  # The size of the largest entry that a simulated client creates.
# A read reserves no memory for its HTTP headers, but they count while the response is unread. This allows for the
# headers of the dozen reads that fit into a pool.
_HEADERS_BYTES = 12 * 300


class _Buffer(NamedTuple):
    name: str
    size_bytes: int
    limit_bytes: int  # with the last item, which may exceed the limit proper


def check_buffers(process: Any) -> None:
    """Measure the buffers of a running member.

    Raises:
        Violation: one is too large.
    """
    for buffer in _buffers(process, process.member):
        process.machine.world.note_size(buffer.name, buffer.size_bytes)
        if buffer.size_bytes > buffer.limit_bytes:
            raise Violation(
                f"{process.machine.name} holds {buffer.size_bytes} bytes of {buffer.name}; "
                f"the limit is {buffer.limit_bytes}"
            )


def _buffers(process: Any, member: Member) -> Iterator[_Buffer]:
    applier, log, memory = member.state.applier, member.wal.node.log, member.requests.read_memory

    first = max(applier.applied_index, log.compacted, process.first_log_end) + 1
    unapplied_bytes = payload_bytes(log.slice(first, log.last_index)) if first <= log.last_index else 0
    last_append_bytes = proposals.MAX_BATCH_BYTES + MESSAGE_BYTES + _ENTRY_BYTES
    yield _Buffer("unapplied entries", unapplied_bytes, raft.MAX_BACKLOG_BYTES + last_append_bytes)

    # A v2 event has the new and the previous value, and its node has the new one again.
    yield _Buffer("unwritten changes", member.state.database.backlog_bytes, database.BACKLOG_BYTES + 3 * _ENTRY_BYTES)

    nodes = [node for event in applier.v2.hub.history.events for node in (event.node, event.previous) if node]
    yield _Buffer("v2 events", sum(len(node.value or "") for node in nodes), history.MAX_HISTORY_BYTES)

    yield _Buffer("queued writes", member.requests.proposer.write_queues.held_bytes, writequeues.MAX_HELD_BYTES)

    yield _Buffer("tiny reads", memory.tiny.held_bytes, readmemory.TINY_READS_BYTES + _HEADERS_BYTES)
    yield _Buffer("small reads", memory.small.held_bytes, readmemory.SMALL_READS_BYTES + _HEADERS_BYTES)
    yield _Buffer("large reads", memory.large.held_bytes, readmemory.LARGE_READS_BYTES + _HEADERS_BYTES)
    yield _Buffer("unread events", member.requests.hub.delivery.backlog.held_bytes, watch_backlog.BACKLOG_BYTES)

    yield _Buffer("watches and long polls", member.requests.hub.watch_bytes, hub.MAX_WATCH_BYTES)

    shipper = process.service.namedServices.get("shipping")
    if shipper is not None:
        yield _Buffer("unshipped changes", shipper.backlog.size_bytes, shipper.backlog.limit_bytes)
