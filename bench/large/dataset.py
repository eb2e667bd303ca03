"""The base class of the data sets."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass
from functools import cache
from itertools import islice
from random import Random
from typing import Any, ClassVar

from google.protobuf.message import Message

from bench.large.client import Connections, expect
from bench.large.deployment import SERVERS, Deployment, Figures
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_end

MAX_VALUE_BYTES = 8_000_000
SMALL_VALUE_BYTES = 256  # on average
_OFFSETS = 1_000_003


@dataclass(frozen=True, slots=True)
class Row:
    """One line of a table."""

    name: str  # on the command line
    title: str  # with the figures of the full size
    run: Callable[[Any], None]  # a method of the data set, which measures once and checks the answer
    cpu_factor: int = 1  # the aim for twistedkv's CPU time, as a multiple of etcd's
    usual_servers: tuple[str, ...] = SERVERS  # the others take part only with --rows, to save time
    max_s: float | None = None  # if twistedkv takes longer, the run fails
    max_bytes: int | None = None  # likewise for its memory


class DataSet:
    """Data in one deployment, and the rows that are measured on it, in their order.

    Each row writes the data that it needs unless an earlier row has done so. So any selection of rows can run.

    Args:
        size: 1 for the full size.
    """

    name: ClassVar[str]
    rows: ClassVar[tuple[Row, ...]]
    servers: ClassVar[tuple[str, ...]] = SERVERS
    members: ClassVar[int] = 1
    needs_v2: ClassVar[bool] = False
    cache_bytes: ClassVar[int] = 512 << 20  # twistedkv's default; it is scaled like the data

    def __init__(self, deployment: Deployment, size: float) -> None:
        self.deployment = deployment
        self._size = size

    def run(self, row: Row, figures: Figures) -> None:
        """Measure a row into ``figures``."""
        self._row, self._figures = row, figures
        self.leader = self.deployment.leader()
        row.run(self)

    def scaled(self, number: int) -> int:
        """The number that stands for ``number`` at the size of this run."""
        return max(1, round(number * self._size))

    def measuring(self, *, writes: bool = False, starting: ServerProcess | None = None) -> AbstractContextManager[None]:
        """Measure the ``with`` block; see :meth:`Deployment.measuring`."""
        return self.deployment.measuring(self._row.name, self._figures, writes=writes, starting=starting)

    def call(self, request: Message) -> Any:
        """Make a call to the leader, and return the response."""
        return self.deployment.client(self.leader).call(request)

    def measure_range(self, prefix: bytes, **fields: Any) -> pb.RangeResponse:
        """Measure a range of all keys with this prefix."""
        with self.measuring():
            answer = self.deployment.client(self.leader).begin(range_of(prefix, **fields)).result()
        return pb.RangeResponse.FromString(answer)

    def measure_writes(self, requests: Iterable[Message], in_flight: int = 4) -> list[int]:
        """Like :meth:`load`, but measured."""
        with self.connections() as connections, self.measuring(writes=True):
            return connections.write(requests, in_flight)

    def restart(self) -> None:
        """Restart the only member, which then has nothing in memory that it does not load at its start."""
        self.deployment.stop(self.leader)
        self.leader.spawn()
        self.leader.wait_until_ready()

    def measure_compaction(self, key: bytes) -> None:
        """Measure a compaction of all history until its rows are deleted, and check that ``key`` is unchanged."""
        before = self.call(pb.RangeRequest(key=key))
        with self.measuring(writes=True):
            self.call(pb.CompactionRequest(revision=before.header.revision, physical=True))
        expect("the key after the compaction", list(self.call(pb.RangeRequest(key=key)).kvs), [before.kvs[0]])
        old = self.deployment.client(self.leader).begin(pb.RangeRequest(key=key, revision=before.header.revision - 1))
        expect("an old revision is refused", "has been compacted" in str(old.exception()), True)

    def connections(self, protocol: str = "h2") -> closing[Connections]:
        """New connections to the leader."""
        return closing(Connections(self.leader, protocol))

    def load(self, requests: Iterable[Message], in_flight: int = 4) -> list[int]:
        """Send writes, wait until they are in the database, and return the revision of each."""
        with self.connections() as connections:
            revisions = connections.write(requests, in_flight)
        self.deployment.settle(writes=True)
        return revisions


def range_of(prefix: bytes, **fields: Any) -> pb.RangeRequest:
    """A request for all keys with this prefix."""
    return pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), **fields)


def in_transactions(puts: Iterable[tuple[bytes, bytes, int]], size: int) -> Iterator[pb.TxnRequest]:
    """Transactions of ``size`` puts each. A put is a key, a value and a lease."""
    remaining = iter(puts)
    while some := list(islice(remaining, size)):
        request = pb.TxnRequest()
        add = request.success.add
        for key, value, lease in some:
            put = add().request_put
            put.key, put.value, put.lease = key, value, lease
        yield request


def small_value_of(number: int) -> bytes:
    """Like :func:`value_of`, with a size from 32 to 480 bytes."""
    return value_of(number, SMALL_VALUE_BYTES + number * 7919 % 449 - 224)


def value_of(number: int, size_bytes: int) -> bytes:
    """A value that can be calculated from its number, and that a database cannot compress."""
    offset = number * 7919 % _OFFSETS
    return _noise()[offset : offset + size_bytes]


@cache
def _noise() -> bytes:
    return Random(0).randbytes(_OFFSETS + MAX_VALUE_BYTES)
