"""Lowers the member's limits and intervals, so that a short run with small values reaches them."""

from functools import partial

from twisted.python.monkey import MonkeyPatcher

from twistedkv.api.rest.watching import polls, streams
from twistedkv.api.services import reader
from twistedkv.app.member import ports
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.sockets import loopback
from twistedkv.raft import state as raft
from twistedkv.server.backup import backlog as shipping_backlog
from twistedkv.server.backup import shipper
from twistedkv.server.core import proposals, readmemory, writequeues
from twistedkv.server.persistence import database
from twistedkv.server.tasks import scrub
from twistedkv.server.watch import backlog as watch_backlog
from twistedkv.server.watch import hub
from twistedkv.state.v2 import history
from twistedkv.storage.mvcc import recentrevisions

MESSAGE_BYTES = 5_000  # The limit for the size of the entries in one append.


def lowered_limits() -> MonkeyPatcher:
    """A context in which the limits are those of the simulation."""
    return MonkeyPatcher(
        # A client that does not read is noticed at once.
        (loopback, "MAX_UNREAD_BYTES", 200),
        (
            ports,
            "HTTP2Limits",
            partial(HTTP2Limits, send_buffer_bytes=200, request_bytes=3_000, write_response_bytes=6_000),
        ),
        # Reads and watches.
        (readmemory, "TINY_READ_BYTES", 500),
        (readmemory, "TINY_READS_BYTES", 25_000),
        (readmemory, "SMALL_READ_BYTES", 5_000),
        (readmemory, "SMALL_READS_BYTES", 25_000),
        (readmemory, "LARGE_READS_BYTES", 30_000),
        (readmemory, "CONNECTION_BYTES", 24_000),
        (recentrevisions, "DELETED_RUNS", 5),
        (watch_backlog, "BACKLOG_BYTES", 4_000),
        (hub, "MAX_SHARED_WATCHES", 2),
        (hub, "MAX_SEPARATE_FEEDS", 1),
        # The HTTP API: room for two long polls, and most changes with a large value are encoded in slices.
        (polls, "_POLL_BYTES", hub.MAX_WATCH_BYTES * 2 // 5),
        (streams, "_SMALL_BYTES", 200),
        (streams, "HEARTBEAT_S", 1.5),
        # Changes on their way.
        (proposals, "MAX_BATCH_BYTES", 4_000),
        (raft, "MAX_BACKLOG_BYTES", 20_000),
        (database, "BACKLOG_BYTES", 10_000),
        (database, "BACKLOG_ROWS", 60),
        (history, "MAX_HISTORY_BYTES", 8_000),
        (writequeues, "LOG_BYTES", 30_000),
        # Clients take turns as soon as two writes are under way.
        (writequeues, "SHARED_LOG_BYTES", 8_000),
        (writequeues, "SMALL_BYTES", 4_500),
        (writequeues, "MAX_HELD_BYTES", 30_000),
        (reader, "CLIENT_QUERIES", 1),
        # Background work.
        (shipping_backlog, "MAX_BYTES", 60_000),
        (shipper, "SEGMENT_BYTES", 10_000),
        (shipper, "EVERY_S", 1.5),
        (shipper, "STEP_IN_S", 1.0),
        (scrub, "PAUSE_S", 3.0),
    )
