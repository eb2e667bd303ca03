"""1,000 blocking queries for keys, on ``tkv service serve`` and on Consul. Run by ``python -m bench.blocking``.

Each of 100 prefixes has ten keys and ten queries, each on its own connection. A write changes one key, and the next
write follows when the ten queries have their answers and have been sent again. Any other answer ends the benchmark.
"""

import json
import select
import statistics
import subprocess
import sys
import tempfile
import time
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from bench.services import row
from tests.support.clients.twistedkvctl import environment_at
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.consul import consul_settings, program
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, TwistedkvProcess, cpu_seconds_of, free_ports
from tests.support.servers.launchers.serving import HOST, request

_PREFIXES, _QUERIES_EACH, _KEYS_EACH = 100, 10, 10
_WRITES = 2000
_SETTLE_S, _IDLE_S = 3, 30


def put(writer: HTTPConnection, key: str, value: bytes) -> None:
    """Write a key."""
    writer.request("PUT", f"/v1/kv/{key}", value)
    assert json.load(writer.getresponse()) is True


def answer(query: HTTPConnection, prefix: str) -> bytes:
    """Read the answer to a query, and send the next query. Return the value of the first key."""
    response = query.getresponse()
    entries = json.load(response)
    assert len(entries) == _KEYS_EACH
    query.request("GET", f"/v1/kv/{prefix}?recurse&wait=10m&index={response.headers['X-Consul-Index']}")
    return b64decode(entries[0]["Value"])


def measure(port: int, pids: Sequence[int]) -> Iterator[list[float]]:
    """Yield each process's CPU ms per write, its idle CPU share in percent, and the ms until each write's answers."""

    def cpu_since(before: Sequence[float]) -> list[float]:
        return [cpu_seconds_of(pid) - earlier for pid, earlier in zip(pids, before, strict=True)]

    with ExitStack() as stack:

        def connect() -> HTTPConnection:
            return stack.enter_context(closing(HTTPConnection(HOST, port, timeout=HANG_S)))

        writer, readable = connect(), stack.enter_context(select.epoll())
        queries = {f"config/{number}/": [connect() for _ in range(_QUERIES_EACH)] for number in range(_PREFIXES)}
        for prefix, own in queries.items():
            for number in range(_KEYS_EACH):
                put(writer, f"{prefix}{number}", bytes(100))
            for query in own:
                query.request("GET", f"/v1/kv/{prefix}?recurse")
                answer(query, prefix)
                readable.register(query.sock, select.EPOLLIN)
        assert not readable.poll(_SETTLE_S), "a query ended without a write"

        prefixes, delays_ms, before = list(queries), [], list(map(cpu_seconds_of, pids))
        for number in range(_WRITES):
            prefix, value, began_s = prefixes[number % _PREFIXES], b"%100d" % number, time.monotonic()
            put(writer, f"{prefix}0", value)
            assert all(answer(query, prefix) == value for query in queries[prefix])
            delays_ms.append(1000 * (time.monotonic() - began_s))
            assert not readable.poll(0), "a write woke a query for another prefix"
        yield [1000 * cpu_s / _WRITES for cpu_s in cpu_since(before)]

        assert not readable.poll(_SETTLE_S), "a query ended without a write"
        before = list(map(cpu_seconds_of, pids))
        assert not readable.poll(_IDLE_S), "a query ended without a write"
        yield [100 * cpu_s / _IDLE_S for cpu_s in cpu_since(before)]
        yield delays_ms


def main() -> None:
    """Print a table."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server = TwistedkvProcess(directory / "member", TLSFiles.make(directory / "tls"))
        stack.callback(server.kill9)
        server.start()

        def start(port: int, *command: str) -> int:
            environment = environment_at(directory, server)
            process = subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
            until("it serves keys", lambda: request(port, "/v1/kv/config/?keys").status == 404)
            return process.pid

        port, http, serf, raft = free_ports(4)
        serve = ("service", "serve", f"--http={HOST}:{port}", "--consul-kv=config/")
        agent = start(port, sys.executable, "-m", "twistedkv.cli", *serve)
        *ours, our_delays_ms = measure(port, (agent, server.pid))

        # Without -dev, Consul also syncs each write to disk.
        settings = consul_settings(HOST, http, serf, raft) | {"limits": {"http_max_conns_per_client": 2000}}
        (directory / "consul.json").write_text(json.dumps(settings | {"performance": {"raft_multiplier": 1}}))
        options = ("-server", "-bootstrap", "-data-dir=consul", "-config-file=consul.json")
        *theirs, their_delays_ms = measure(http, [start(http, program("consul"), "agent", *options)])

    row("what", "agent", "member", "both", "Consul")
    row("---", *["---:"] * 4)
    for name, our, their in zip(("CPU per write, ms", "CPU while idle, % of a core"), ours, theirs, strict=True):
        row(name, *(f"{each:.2f}" for each in (*our, sum(our), *their)))
    medians = (f"{statistics.median(each):.1f}" for each in (our_delays_ms, their_delays_ms))
    row("from a write to its ten answers, median ms", "", "", *medians)


if __name__ == "__main__":
    main()
