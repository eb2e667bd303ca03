"""``python -m bench.interfaces``: each operation through each interface, with 10 keys and with many, beside a peer.

Each interface gets new servers without TLS, which take turns. A row shows the round with the median time. CPU time is
that of the client and all servers, and includes decoding the answer. A wrong answer ends the benchmark.
"""

import argparse
import inspect
import resource
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

from bench.databases import DATABASE_SERVERS, DatabaseServer
from bench.interfaces import drivers
from bench.interfaces.drivers import Driver, Folder
from bench.large.usage import cpu_s
from bench.services import row
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess, ServerProcess, TwistedkvProcess
from twistedkv.client import BlockingClient, Key

_SMALL_KEYS, _LARGE_KEYS = 10, 20_000
_V2_KEYS = 1000  # The v2 API keeps no more events. bench.large lists and deletes larger directories.
_VALUE_BYTES, _VALUE_WEIGHTS = (16, 100, 1000, 10_000), (40, 50, 9, 1)


class Interface(NamedTuple):
    driver: type[Driver]
    peer_name: str = ""
    peer: type[Driver] | None = None
    peer_server: type[ServerProcess] = Etcd37Process


INTERFACES = {
    "kv": Interface(drivers.Rest, "etcd's gateway", drivers.Gateway),
    "gateway": Interface(drivers.Gateway, "etcd's gateway", drivers.Gateway),
    "v2": Interface(drivers.V2, "etcd 3.5", drivers.V2, EtcdProcess),
    "tkv": Interface(drivers.Tkv, "etcdctl", drivers.Etcdctl),
    "blocking": Interface(drivers.Blocking, "grpcio", drivers.Grpcio),
    "client": Interface(drivers.Awaiting, "grpcio", drivers.Grpcio),
    "agent": Interface(drivers.Agent, "Consul", drivers.Consul, ServerProcess),
    "console": Interface(drivers.Console),
}
# The expected answer of each operation, in the order in which they run. For tkv, "write" is an import.
OPERATIONS: dict[str, Callable[[Folder], object]] = {
    "write": lambda folder: True,
    "list": lambda folder: sorted(dict(folder.pairs + folder.changes).items()),
    "old": lambda folder: sorted(folder.pairs),
    "replay": lambda folder: folder.pairs + folder.changes,
    "tree": lambda folder: sorted({f"{key.rpartition('/')[0]}/" for key, _ in folder.pairs}),
    "search": lambda folder: [folder.wanted[0]],
    "changes": lambda folder: folder.busy_key,
    "key_history": lambda folder: 1 + len(folder.changes),
    "prefix_history": lambda folder: True,
    "export": lambda folder: sorted(dict(folder.pairs + folder.changes).items()),
    "delete": lambda folder: len(folder.pairs),
    "lock": lambda folder: True,
}


def make_folder(prefix: str, keys: int) -> Folder:
    """Keys in 25 folders, in random order and with values of mixed sizes."""
    random = Random(prefix)
    sizes = random.choices(_VALUE_BYTES, _VALUE_WEIGHTS, k=keys)
    names = (f"{prefix}{random.randrange(25):02}/{random.randbytes(8).hex()}" for _ in sizes)
    return Folder(prefix, [(name, random.randbytes(size // 2).hex()) for name, size in zip(names, sizes, strict=True)])


def run_round(
    driver: Driver, folder: Folder, wanted: list[str], database: DatabaseServer | None
) -> Iterator[tuple[str, float, float]]:
    """Yield each operation with its seconds and its CPU seconds."""

    def cpu_now_s() -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        servers_s = sum(map(cpu_s, driver.pids)) + (database.cpu_s() if database else 0)
        return time.process_time() + children.ru_utime + children.ru_stime + servers_s

    def measure(name: str) -> tuple[str, float, float]:
        began_cpu_s, began_s = cpu_now_s(), time.perf_counter()
        answer = getattr(driver, name)(folder)
        if inspect.iscoroutine(answer):
            answer = driver.runner.run(answer)
        figures = name, time.perf_counter() - began_s, cpu_now_s() - began_cpu_s
        assert answer == OPERATIONS[name](folder), f"{type(driver).__name__}.{name} has given a wrong answer"
        return figures

    if isinstance(driver, drivers.V2 | drivers.Agent):
        yield measure("write")
    else:
        with BlockingClient(driver.server.endpoint) as client:
            folder.first_revision = client.txn().revision + 1
            if hasattr(driver, "write"):
                yield measure("write")
                if isinstance(driver, drivers.Tkv):  # An import writes its keys in sorted order.
                    folder.pairs.sort()
            else:
                for batch in folder.batches:
                    client.txn(then=[Key(key).put(value) for key, value in batch])
            folder.written_revision = client.txn().revision
            folder.changes = [(folder.busy_key, str(number)) for number in range(2 + len(folder.pairs) // 100)]
            for key, value in folder.changes:
                client.put(key, value)
    yield from (measure(name) for name in wanted if name != "write" and hasattr(driver, name))


def compare(name: str, wanted: list[str], large_keys: int, rounds: int, database: DatabaseServer | None) -> None:
    """Print the rows of an interface."""
    interface = INTERFACES[name]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        options = ("--storage", stack.enter_context(database.database())) if database else ()
        servers = [(interface.driver, TwistedkvProcess(directory / "ours", options=options))]
        if interface.peer:
            options = ("--enable-v2",) if name == "v2" else ()
            servers.append((interface.peer, interface.peer_server(directory / "peer", options=options)))
        sides = []
        for driver, server in servers:
            server.directory.mkdir()
            stack.callback(server.kill9)
            if driver is not drivers.Consul:  # Its driver starts it, and only needs the directory.
                server.start()
            sides.append(driver(stack, server))
        for keys in (_SMALL_KEYS, min(large_keys, _V2_KEYS) if name == "v2" else large_keys):
            operations = [each for each in wanted if each != "lock" or keys == _SMALL_KEYS]
            figures: dict[str, list[list[list[float]]]] = defaultdict(lambda: [[], []])
            for number in range(rounds + 2 if keys == _SMALL_KEYS else rounds):
                for side, driver in enumerate(sides):
                    folder = make_folder(f"bench/{keys}-{number}/", keys)
                    for operation, *times in run_round(driver, folder, operations, None if side else database):
                        figures[operation][side].append(times)
            for operation in filter(figures.__contains__, operations):
                ours, *peers = (sorted(times)[len(times) // 2] for times in figures[operation] if times)
                cells = [f"{each:.4f}" for each in ours]
                for theirs in peers:
                    cells += [interface.peer_name, *(f"{each:.4f}" for each in theirs)]
                    cells += [f"{our / their:.2f}" for our, their in zip(ours, theirs, strict=True)]
                row(f"{name}-{operation.replace('_', '-')}", f"{keys:,}", *cells, *[""] * (7 - len(cells)))


def main(arguments: list[str]) -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.interfaces", description=__doc__)
    parser.add_argument("--rows", help=f"comma list of interfaces ({', '.join(INTERFACES)}), operations or rows")
    parser.add_argument("--size", type=float, default=1, help=f"of the large input; 1 is {_LARGE_KEYS:,} keys")
    parser.add_argument("--rounds", type=int, default=1, help="of the large input (1); the small one gets two more")
    parser.add_argument("--storage", choices=["sqlite", *DATABASE_SERVERS], default="sqlite")
    options = parser.parse_args(arguments)
    asked = set(options.rows.replace("-", "_").split(",") if options.rows else INTERFACES)
    wanted: dict[str, list[str]] = defaultdict(list)
    unknown = set(asked)
    for name, interface in INTERFACES.items():
        for operation in OPERATIONS:
            if hasattr(interface.driver, operation) and (names := asked & {name, operation, f"{name}_{operation}"}):
                wanted[name].append(operation)
                unknown -= names
    if unknown:
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    if options.rounds < 1 or options.size * _LARGE_KEYS <= _SMALL_KEYS:
        parser.error(f"there must be at least one round, and more than {_SMALL_KEYS} keys")
    with ExitStack() as stack:
        kind = DATABASE_SERVERS.get(options.storage)
        database = stack.enter_context(closing(kind())) if kind else None
        row("row", "keys", "s", "CPU s", "peer", "its s", "its CPU s", "ratio", "CPU ratio")
        row("---", *["---:"] * 3, "---", *["---:"] * 4)
        for name, operations in wanted.items():
            compare(name, operations, int(options.size * _LARGE_KEYS), options.rounds, database)


if __name__ == "__main__":
    main(sys.argv[1:])
