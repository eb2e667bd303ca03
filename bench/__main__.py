"""``python -m bench``: one table of real etcd and twistedkv, measured in turns on this machine.

Each pass starts both servers, fills them, and runs every row on one and then on the other, so that a machine that gets
slower or faster meanwhile does so for both. The next pass begins with the other server, and the one whose turn it is
not is suspended. Both get the same certificates and the same load from the same client. With ``--members 3`` a server
is a cluster, the load goes to its leader, and the CPU time is that of all members. The rows with users have servers of
their own, and so have those about the v2 API, which compare with etcd 3.5, the last to have it. etcd has no
HTTP API like ours, so in those rows it gets the same load through its gateway, or its v2 API for long polls. The table
goes to standard output as Markdown, progress to standard error.
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from itertools import groupby, product
from pathlib import Path

from bench.etcd import TwoPortEtcdProcess
from bench.load import Job, Result, allow_open_files, run_in_process
from bench.report import Figures, machine, tables
from tests.support.clients.library import client_of
from tests.support.clients.users import PASSWORD, enable_users
from tests.support.etcd import REFERENCE
from tests.support.servers.launchers.cluster import ClusterOfProcesses
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.shared import V2_OPTIONS
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.methods import AUTHENTICATE, ROLE_ADD, ROLE_GRANT_PERMISSION, USER_ADD, USER_GRANT_ROLE
from twistedkv.pb.rpc_pb2 import (
    AuthenticateRequest,
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
)

VALUE_BYTES = 256
V2_KEYS = 10_000  # At most this many keys are created below /v2/keys.
# A thousand long polls need a thousand connections at both ends, and often only 1,024 files are allowed.
_OPEN_FILES = 4096
_SERVERS: dict[str, type[ServerProcess]] = {"etcd": TwoPortEtcdProcess, "twistedkv": TwistedkvProcess}


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table."""

    name: str  # on the command line
    title: str
    method: str
    connections: int
    streams: int
    api: str = "grpc"  # see Job
    puts: int = 0  # see Job
    keys: int | None = None  # what it is about at most; all that are filled in
    user: str = ""  # authentication is enabled, and names the user by "token" or "certificate"
    in_turn: bool = False  # see Job; all keys are filled in for each pass, so that no cache holds all request heads
    on_etcd: str = ""  # the row that etcd runs instead, because it does not have this API

    def on(self, server: str) -> Row:
        """The load that a server gets for this row."""
        if server != "etcd" or not self.on_etcd:
            return self
        return replace(_ROW[self.on_etcd], keys=self.keys, in_turn=self.in_turn)

    @property
    def needs_v2(self) -> bool:
        """Whether etcd must have the v2 API."""
        return self.on("etcd").api == "v2"


ROWS = (
    Row("put-50x1", "Put, 50 connections x 1", "put", 50, 1),
    Row("put-10x20", "Put, 10 connections x 20", "put", 10, 20),
    Row("range-50x1", "Range, 50 connections x 1", "range", 50, 1),
    Row("range-10x20", "Range, 10 connections x 20", "range", 10, 20),
    Row("gateway-put", "Gateway put, 50 connections x 1", "put", 50, 1, api="gateway"),
    Row("gateway-range", "Gateway range, 50 connections x 1", "range", 50, 1, api="gateway"),
    Row("gateway-put-h2", "Gateway put over HTTP/2, 10 connections x 20", "put", 10, 20, api="gateway-h2"),
    Row("gateway-range-h2", "Gateway range over HTTP/2, 10 connections x 20", "range", 10, 20, api="gateway-h2"),
    Row("put-1x1", "Put, one sequential client", "put", 1, 1),
    Row("range-1x1", "Range, one sequential client", "range", 1, 1),
    Row("txn-50x1", "Txn (compare, put), 50 connections x 1", "txn", 50, 1),
    Row("txn-10x20", "Txn (compare, put), 10 connections x 20", "txn", 10, 20),
    Row("scan-10x1", "Range of 1,000 keys, 10 connections x 1", "scan", 10, 1),
    Row("keepalive-50", "Lease keepalives, 50 streams", "keepalive", 50, 1),
    Row("fanout-1000", "Watch: one put to 1,000 watchers, events", "fanout", 10, 100, puts=1),
    Row("fanout-100", "Watch: 10 puts at once to 100 watchers, events", "fanout", 10, 10, puts=10),
    Row("v2-set", "v2 set, 50 connections x 1", "set", 50, 1, api="v2"),
    Row("v2-get", "v2 get, 50 connections x 1", "get", 50, 1, api="v2"),
    Row("v2-get-hot", "v2 get of one key, 50 connections x 1", "get", 50, 1, api="v2", keys=1),
    Row("v2-fanout", "v2 wait: one set to 1,000 long polls, events", "fanout", 1000, 1, api="v2", puts=1),
    Row(
        "http-fanout",
        "HTTP wait: one PUT to 1,000 long polls, events",
        "fanout",
        1000,
        1,
        api="http",
        puts=1,
        on_etcd="v2-fanout",
    ),
    Row("gateway-put-all", "Gateway put, each key in turn", "put", 50, 1, api="gateway", in_turn=True),
    Row("http-put", "HTTP PUT, each key in turn", "put", 50, 1, api="http", in_turn=True, on_etcd="gateway-put"),
    Row(
        "http-put-hot",
        "HTTP PUT, 1,000 keys in turn",
        "put",
        50,
        1,
        api="http",
        keys=1000,
        in_turn=True,
        on_etcd="gateway-put",
    ),
    Row("gateway-range-all", "Gateway range, each key in turn", "range", 50, 1, api="gateway", in_turn=True),
    Row("http-get", "HTTP GET, each key in turn", "get", 50, 1, api="http", in_turn=True, on_etcd="gateway-range"),
    Row(
        "http-get-hot",
        "HTTP GET, 1,000 keys in turn",
        "get",
        50,
        1,
        api="http",
        keys=1000,
        in_turn=True,
        on_etcd="gateway-range",
    ),
    Row("put-token", "Put by a user with a token, 50 connections x 1", "put", 50, 1, user="token"),
    Row("range-token", "Range by a user with a token, 50 connections x 1", "range", 50, 1, user="token"),
    Row("put-certificate", "Put by the user of a certificate, 50 connections x 1", "put", 50, 1, user="certificate"),
    Row(
        "range-certificate",
        "Range by the user of a certificate, 50 connections x 1",
        "range",
        50,
        1,
        user="certificate",
    ),
)
_ROW = {row.name: row for row in ROWS}


@dataclass(slots=True)
class Target:
    """A running server, or the leader of a cluster, with its keys."""

    name: str
    server: ServerProcess
    members: Sequence[ServerProcess]
    keys: int
    token: str = ""  # of a user, if authentication is enabled

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the members only inside the ``with`` block, so that they do no late work in the other server's turn."""
        for member in self.members:
            member.resume()
        yield
        for member in self.members:
            member.pause()


class Bench:
    """All passes.

    Args:
        rows: what to measure.
        names: of the servers, in the order of their turns.
        seconds: of load for each row and pass.
        passes: turns of each server.
        keys: that the first pass fills in, and whose memory is measured; later passes fill in a tenth, except for
            the rows that ask for each key in turn.
        plaintext: measure without TLS.
        members: of each cluster.
    """

    def __init__(
        self,
        rows: Sequence[Row],
        names: Sequence[str],
        seconds: float,
        passes: int,
        keys: int,
        plaintext: bool,
        members: int = 1,
    ) -> None:
        self._rows = rows
        self._names = names
        self._seconds = seconds
        self._passes = passes
        self._keys = keys
        self._plaintext = plaintext
        self._members = members
        self.figures = {(name, row.name): Figures() for name in names for row in rows}
        self.rss_bytes: dict[str, int] = {}

    def run(self) -> None:
        """Run all measurements."""
        for turn, rows in product(range(self._passes), self._by_server()):
            with tempfile.TemporaryDirectory() as scratch, ExitStack() as running:
                targets = []
                for name in self._names:
                    cluster = self._cluster(name, Path(scratch) / name, rows)
                    running.callback(cluster.kill_all)
                    cluster.start()
                    targets.append(self._fill(name, cluster, turn, rows))
                for row, target in product(rows, targets[::-1] if turn % 2 else targets):
                    self._measure(row, target)

    def _by_server(self) -> list[list[Row]]:
        """The rows for each server. Those with users are separate, because older servers are slower with them."""
        return [list(rows) for _, rows in groupby(self._rows, lambda row: (row.user, row.needs_v2, row.in_turn))]

    def _cluster(self, name: str, directory: Path, rows: Sequence[Row]) -> ClusterOfProcesses:
        kind, options = _SERVERS[name], ()
        if rows[0].needs_v2 and name == "etcd":
            kind, options = EtcdProcess, V2_OPTIONS[EtcdProcess]
        return ClusterOfProcesses(directory, [kind] * self._members, options, secure=not self._plaintext)

    def _fill(self, name: str, cluster: ClusterOfProcesses, turn: int, rows: Sequence[Row]) -> Target:
        """Write the keys that the rows need."""
        keys = self._keys if turn == 0 or rows[0].in_turn else max(1, self._keys // 10)
        target = Target(name, cluster.leader(), cluster.members, keys)
        _say(f"{name}, pass {turn + 1}: {keys} keys")
        with target.running():
            self._load(target, _ROW["put-10x20"], 0)
            if turn == 0:
                self.rss_bytes.setdefault(name, target.server.rss_bytes())
            if rows[0].user:
                target.token = asyncio.run(_enable_users(target.server))
            if rows[0].needs_v2:
                target.keys = min(keys, V2_KEYS)
                self._load(target, _ROW["v2-set"], 0)
        return target

    def _measure(self, row: Row, target: Target) -> None:
        with target.running():
            result = self._load(target, row.on(target.name), self._seconds)
        self.figures[target.name, row.name].add(result)
        rate = (result.events or len(result.latencies_us)) / result.seconds
        busy = result.client_cpu_s / result.seconds
        _say(f"  {row.title}: {target.name} {rate:,.0f}/s, the load generator {busy:.0%} of a core")

    def _load(self, target: Target, row: Row, seconds: float) -> Result:
        server = target.server
        tls = server.tls
        job = Job(
            host="127.0.0.1",
            port=server.port if row.api == "grpc" else server.http_port,
            server_pids=[each.pid for each in target.members],
            tls=(str(tls.ca), str(tls.client_cert), str(tls.client_key)) if tls else None,
            api=row.api,
            method=row.method,
            connections=row.connections,
            streams=row.streams,
            keys=min(target.keys, row.keys or target.keys),
            value_bytes=VALUE_BYTES,
            seconds=seconds,
            puts=row.puts,
            token=target.token if row.user == "token" else "",
            in_turn=row.in_turn,
        )
        try:
            return run_in_process(job)
        except subprocess.CalledProcessError as error:
            raise RuntimeError(f"the load {row.name} failed; {server.label} logged:\n{server.log_tail()}") from error


async def _enable_users(server: ServerProcess) -> str:
    """Enable authentication, with users who may only access the benchmark's keys, and return a token.

    One of them has the common name of the clients' certificate.
    """
    async with client_of(server) as kv:
        await enable_users(kv)
    async with client_of(server, user="root", password=PASSWORD) as kv:
        await kv.call(ROLE_ADD, AuthRoleAddRequest(name="bench"))
        every_key = Permission(permType=Permission.READWRITE, key=b"bench/", range_end=b"bench0")
        await kv.call(ROLE_GRANT_PERMISSION, AuthRoleGrantPermissionRequest(name="bench", perm=every_key))
        for name in ("ann", "twistedkv-client"):
            await kv.call(USER_ADD, AuthUserAddRequest(name=name, password=PASSWORD))
            await kv.call(USER_GRANT_ROLE, AuthUserGrantRoleRequest(user=name, role="bench"))
        return (await kv.call(AUTHENTICATE, AuthenticateRequest(name="ann", password=PASSWORD))).token


def describe(bench: Bench, names: Sequence[str], keys: int, plaintext: bool, members: int) -> str:
    """Describe the machine, the versions and the memory use."""
    busy = [each.client_cpu_s / each.seconds for each in bench.figures.values() if each.seconds]
    sizes = ", ".join(f"{name} {bench.rss_bytes[name] / 2**20:,.0f} MiB" for name in names)
    return "\n".join(
        [
            f"{machine()}; etcd {REFERENCE} for the v2 API; "
            f"{members} member{'s' if members > 1 else ''} of each, "
            f"{'plaintext' if plaintext else 'mutual TLS'}, values of {VALUE_BYTES} bytes, "
            "linearizable reads (v2 gets without quorum, as is their default), every write synced to disk. "
            "Rates count requests, or events for watches and long polls.",
            f"Resident memory after {keys:,} keys of {VALUE_BYTES} bytes: {sizes}. "
            f"The load generator took up to {max(busy, default=0):.0%} of one core.",
        ]
    )


def main(arguments: list[str]) -> int:
    """Run the measurements and print the table; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench", description="etcd and twistedkv side by side.")
    names = [row.name for row in ROWS]
    parser.add_argument("--rows", default=",".join(names), help=f"comma list of {', '.join(names)}")
    parser.add_argument("--servers", default="etcd,twistedkv", help="comma list, in the order of their turns")
    parser.add_argument("--seconds", type=float, default=1.0, help="of load for each row and pass")
    parser.add_argument("--passes", type=int, default=3, help="turns of each server")
    parser.add_argument("--keys", type=int, default=20_000, help="to fill in first")
    parser.add_argument("--plaintext", action="store_true", help="without TLS")
    parser.add_argument("--members", type=int, default=1, help="of each server's cluster")
    chosen = parser.parse_args(arguments)
    wanted, servers = chosen.rows.split(","), chosen.servers.split(",")
    for name in [*(set(wanted) - set(names)), *(set(servers) - set(_SERVERS))]:
        parser.error(f"there is no {name!r}; rows: {', '.join(names)}; servers: {', '.join(_SERVERS)}")
    rows = [row for row in ROWS if row.name in wanted]
    allow_open_files(_OPEN_FILES)
    members = chosen.members
    bench = Bench(rows, servers, chosen.seconds, chosen.passes, chosen.keys, chosen.plaintext, members)
    bench.run()
    description = describe(bench, servers, chosen.keys, chosen.plaintext, members)
    results = {row.title: {name: bench.figures[name, row.name] for name in servers} for row in rows}
    sys.stdout.write(f"{tables(results)}\n\n{description}\n")
    return 0


def _say(text: str) -> None:
    sys.stderr.write(text + "\n")
    sys.stderr.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
