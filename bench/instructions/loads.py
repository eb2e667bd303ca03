"""The requests that are counted. Every response is checked, so that a member cannot get faster by being wrong."""

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from bench.instructions import DATA, KEYS, CountError
from bench.instructions.driver import Driver, start
from bench.instructions.stepped import Setup
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.protocols.grpc.client import GrpcClientConnection
from twistedkv.scheduling.slices import in_slices

VALUE_BYTES = 256
CONNECTIONS = 50  # Each connection has one request in flight.
SEQUENTIAL_PUTS = 1_000
WATCHERS = 10  # Each watcher watches all keys, on a connection of its own.
_WARM_UP = 200  # After this many requests, Python has specialised the bytecode.
_FILL_STREAMS = 10  # The number of streams on each connection while the store is filled.
_DEFERRED_S = 11  # After this time, the changes are in the database and in the backups.

_KEY_FILE = "keys"
_BACKUPS = "backups"

PUT = "Put, 50 connections x 1"
RANGE = "Range, 50 connections x 1"
SEQUENTIAL_PUT = "Put, one sequential client, until the response"
WATCH_EVENT = "Watch event, 10 connections x 1"

FEATURES = {
    "with encryption": Setup(options={"encryption-key-file": _KEY_FILE}),
    "with changes shipped to backups": Setup(options={"backup-dir": _BACKUPS}),
    "with each row's checksum computed twice": Setup(doubles_checksums=True),
}


@dataclass(frozen=True, slots=True)
class Cost:
    """What the member has executed for a number of operations."""

    by_function: Counter[str]
    operations: int

    @property
    def each(self) -> int:
        """The count for one operation."""
        return round(self.by_function.total() / self.operations)


def count_single(counts_bytecodes: bool = False) -> dict[str, Cost]:
    """Count each kind of operation on a single member with the default options."""
    with _clients(Setup(counts_bytecodes=counts_bytecodes)) as clients:
        put = clients.count_puts()
        ranges = clients.count_ranges()
        unwatched = clients.count_sequential_puts()
        watched = clients.count_watched_puts()
    events = watched.by_function.copy()
    events.subtract(unwatched.by_function)
    event = replace(watched, by_function=events, operations=watched.operations * WATCHERS)
    return {PUT: put, RANGE: ranges, SEQUENTIAL_PUT: unwatched, WATCH_EVENT: event}


def count_put(setup: Setup) -> Cost:
    """Count :data:`PUT` on a member with this setup."""
    with _clients(setup) as clients:
        return clients.count_puts()


@contextmanager
def _clients(setup: Setup) -> Iterator[_Clients]:
    """Start a member, and fill it."""
    with TemporaryDirectory(prefix="twistedkv-instructions-") as name:
        directory = Path(name)
        (directory / _BACKUPS).mkdir()
        (directory / _KEY_FILE).touch(mode=0o600)
        (directory / _KEY_FILE).write_text(f"{'A' * 43}=\n")  # 32 zeros
        with Driver(directory, setup) as driver:
            start([driver])
            clients = _Clients(driver, has_backups="backup-dir" in setup.options)
            clients.fill()
            yield clients


class _Clients:
    """Sends requests for random keys, and knows what the member must answer."""

    def __init__(self, driver: Driver, has_backups: bool) -> None:
        self._driver = driver
        self._has_backups = has_backups
        self._connections = [driver.connect() for _ in range(CONNECTIONS)]
        self._random = Random(0)
        self._keys = [b"bench/%08d" % number for number in range(KEYS)]
        self._values: dict[bytes, bytes] = {}
        self._revisions: set[int] = set()  # one for each Put that was answered
        self._in_flight = 0

    def fill(self) -> None:
        """Put every key once."""
        self._send(self._put, self._keys, self._connections * _FILL_STREAMS)
        self._finish_deferred_work()

    def count_puts(self) -> Cost:
        """Includes the work that the member defers: the database, its index by key, and the backups."""
        with self._driver.counting() as counts:
            self._send(self._put, self._some_keys(KEYS), self._connections)
            self._finish_deferred_work()
        return Cost(counts, KEYS)

    def count_ranges(self) -> Cost:
        """Linearizable reads of one key each."""
        return self._count(self._range, KEYS, self._connections)

    def count_sequential_puts(self) -> Cost:
        """No time passes, so nothing is written to the database."""
        return self._count(self._put, SEQUENTIAL_PUTS, self._connections[:1])

    def count_watched_puts(self) -> Cost:
        """The same Puts as in :meth:`count_sequential_puts`, and their events."""
        watchers = [_Watcher(connection, self._values) for connection in self._connections[-WATCHERS:]]
        self._driver.run_until(lambda: all(watcher.is_created for watcher in watchers))
        cost = self.count_sequential_puts()
        received = {watcher.events for watcher in watchers}
        expect("the numbers of events", received, {_WARM_UP + SEQUENTIAL_PUTS})
        return cost

    def _count(self, request: _Request, number: int, connections: Sequence[GrpcClientConnection]) -> Cost:
        self._send(request, self._some_keys(_WARM_UP), connections)
        with self._driver.counting() as counts:
            self._send(request, self._some_keys(number), connections)
        return Cost(counts, number)

    def _some_keys(self, number: int) -> list[bytes]:
        """Different keys, so that the order of concurrent Puts does not matter."""
        return self._random.sample(self._keys, number)

    def _send(self, request: _Request, keys: Sequence[bytes], connections: Sequence[GrpcClientConnection]) -> None:
        """Send one request on each connection, wait for all responses, and so on."""
        for some in in_slices(keys, len(connections)):
            for connection, key in zip(connections, some, strict=False):
                request(connection, key)
            self._in_flight = len(some)
            self._driver.run_until(lambda: not self._in_flight)

    def _put(self, connection: GrpcClientConnection, key: bytes) -> None:
        self._values[key] = self._random.randbytes(VALUE_BYTES)
        request = pb.PutRequest(key=key, value=self._values[key])
        connection.call("/etcdserverpb.KV/Put", request.SerializeToString(), self._on_put)

    def _on_put(self, code: int, text: str, message: bytes) -> None:
        expect("the status of a Put", (code, text), (0, ""))
        revision = pb.PutResponse.FromString(message).header.revision
        if revision in self._revisions:
            raise CountError(f"two Puts have the revision {revision}")
        self._revisions.add(revision)
        self._in_flight -= 1

    def _range(self, connection: GrpcClientConnection, key: bytes) -> None:
        request = pb.RangeRequest(key=key)
        connection.call("/etcdserverpb.KV/Range", request.SerializeToString(), partial(self._on_range, key))

    def _on_range(self, key: bytes, code: int, text: str, message: bytes) -> None:
        expect("the status of a Range", (code, text), (0, ""))
        found = {pair.key: pair.value for pair in pb.RangeResponse.FromString(message).kvs}
        expect("the result of a Range", found, {key: self._values[key]})
        self._in_flight -= 1

    def _finish_deferred_work(self) -> None:
        """Let time pass, and check that the work was done, because otherwise it would be missing in the count."""
        directory = self._driver.directory
        shipped_bytes = _bytes_in(directory / _BACKUPS)
        self._driver.step(_DEFERRED_S)
        for table in ("revisions", "key_revisions"):
            expect(f"the number of rows in {table}", count_rows(directory, table), len(self._revisions))
        if self._has_backups and _bytes_in(directory / _BACKUPS) < shipped_bytes + KEYS * VALUE_BYTES:
            raise CountError("the member has not shipped the changes to the backups")


_Request = Callable[[GrpcClientConnection, bytes], None]


class _Watcher:
    """Watches all keys, and compares the events with ``values``."""

    def __init__(self, connection: GrpcClientConnection, values: dict[bytes, bytes]) -> None:
        self.is_created = False
        self.events = 0
        self._values = values
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"bench/", range_end=b"bench0"))
        stream = connection.open_stream("/etcdserverpb.Watch/Watch", self._on_message, self._on_end)
        stream.send(request.SerializeToString())

    def _on_message(self, message: bytes) -> None:
        response = pb.WatchResponse.FromString(message)
        self.is_created |= response.created
        for event in response.events:
            expect("the value in an event", event.kv.value, self._values[event.kv.key])
            self.events += 1

    def _on_end(self, code: int, text: str) -> None:
        raise CountError(f"a watch has ended with status {code}: {text}")


def count_rows(directory: Path, table: str) -> int:
    """The number of rows in a table of the member in this directory."""
    with closing(sqlite3.connect(directory / DATA / "twistedkv.db")) as database:
        (rows,) = database.execute(f"SELECT count(*) FROM {table}").fetchone()
    return int(rows)


def _bytes_in(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


def expect(what: str, found: object, expected: object) -> None:
    """Raise :class:`CountError` unless the two values are equal."""
    if found != expected:
        raise CountError(f"{what} should be {expected!r}, not {found!r}")
