"""Servers that several tests of one process share.

trial has no fixtures for classes or modules, and with ``-j`` it distributes tests over processes. So a server is
started when the first test in a process needs it, and is stopped when the process ends. The tests use separate keys,
and restore everything else.
"""

import atexit
import json
import tempfile
from collections.abc import Sequence
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from tests.support.clients.etcdctlv2 import v2_index
from tests.support.clients.v2 import V2Client, V2Request, form
from tests.support.servers.launchers import production
from tests.support.servers.launchers.cluster import start_together, until
from tests.support.servers.launchers.processes import EtcdProcess, ServerProcess, TLSFiles, TwistedkvProcess

V2_OPTIONS: dict[type[ServerProcess], tuple[str, ...]] = {
    EtcdProcess: ("--enable-v2",),
    # It has the v2 API by default, but with authentication, that API's own users apply only with the option.
    TwistedkvProcess: ("--enable-v2",) if production.AUTHENTICATION in production.features else (),
}


class ServerPair(NamedTuple):
    """etcd and twistedkv, over mutual TLS. Before a comparison, their indexes have to be made equal."""

    etcd: ServerProcess
    twistedkv: ServerProcess
    first_v2_indexes: tuple[int, int]  # of each, before anybody wrote


@cache
def v2_server(kind: type[ServerProcess]) -> ServerProcess:
    """Return a server with etcd's v2 API, over mutual TLS."""
    return start_shared(kind)[0]


@cache
def v2_pair() -> ServerPair:
    """Return both servers with the v2 API."""
    etcd, twistedkv = start_shared(EtcdProcess, TwistedkvProcess, options=["--cors=*"])  # It is etcd's default.
    return ServerPair(etcd, twistedkv, (v2_index(etcd), v2_index(twistedkv)))


def start_shared(*kinds: type[ServerProcess], options: Sequence[str] = ()) -> list[ServerProcess]:
    """Start new servers with the v2 API, which are killed when this process ends."""
    scratch = tempfile.TemporaryDirectory(prefix="twistedkv-shared-")
    atexit.register(scratch.cleanup)  # runs after the servers were killed, because they are registered later
    tls = TLSFiles.make(Path(scratch.name, "tls"))
    servers = [kind(Path(scratch.name, str(n)), tls, (*V2_OPTIONS[kind], *options)) for n, kind in enumerate(kinds)]
    for server in servers:
        atexit.register(server.kill9)
        if isinstance(server, TwistedkvProcess):
            server.is_warm = True
    start_for_v2(servers)
    return servers


def start_for_v2(servers: Sequence[ServerProcess]) -> None:
    """Start servers, and wait until each has a cluster version. That is the last internal key to increase the index."""
    start_together(servers)
    until("the servers have a cluster version", lambda: all(map(_has_cluster_version, servers)))


def level_v2_indexes(servers: Sequence[ServerProcess]) -> None:
    """Make the results of further requests comparable.

    Remaining keys are deleted, so that none of them expires at different times. The keys for users and roles are
    created with the first of these, so both servers get a role, in case a test has created one on a single server. Then
    the server with the lower index gets writes until the indexes are equal.
    """
    for server in servers:
        with closing(V2Client(server)) as client:
            client.ask(V2Request("PUT", b"/v2/auth/roles/level", b'{"role":"level"}'))
            client.ask(V2Request("DELETE", b"/v2/auth/roles/level"))
            left = json.loads(client.ask(V2Request("GET", b"/v2/keys/")).body)["node"].get("nodes", [])
            for key in (*(node["key"] for node in left), "/_locks"):
                client.ask(V2Request("DELETE", f"/v2/keys{quote(key)}?recursive=true".encode()))
    indexes = {server: v2_index(server) for server in servers}
    for server, index in indexes.items():
        with closing(V2Client(server)) as client:
            for _ in range(index, max(indexes.values())):
                client.ask(form("PUT", b"/v2/keys/_level", b"value="))


def _has_cluster_version(server: ServerProcess) -> bool:
    with closing(V2Client(server)) as client:
        return json.loads(client.ask(V2Request("GET", b"/version")).body)["etcdcluster"] == "3.5.0"
