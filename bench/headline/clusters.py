"""The servers that are compared, and their clusters."""

import base64
import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import Message

from bench.etcd import TwoPortEtcdProcess
from bench.headline.delays import delay_packets, delay_syncs
from bench.headline.generators import KEY, VALUE, LoadFailed
from bench.kine import KineProcess
from tests import ROOT
from tests.support.clients.v3 import GrpcioClient
from tests.support.released.program import PREVIOUS, EarlierProcess
from tests.support.security.pki import ensure_certificates
from tests.support.servers.faults.network import Machine
from tests.support.servers.launchers.cluster import ClusterOfProcesses
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.pb import auth_pb2, rpc_pb2
from twistedkv.protocols.tls.issued import CLIENT_NAME

_QUOTA: Final = f"--quota-backend-bytes={8 << 30}"
_BUSY_LOOP: Final = "import os\nwhile os.getppid() == {}: sum(range(100_000))"  # It ends with the benchmark.

Option = Callable[[Path], str]  # may create files in the directory that it gets


def _encryption(directory: Path) -> str:
    path = directory / "keys"
    path.touch(mode=0o600)
    path.write_bytes(base64.b64encode(secrets.token_bytes(32)))
    return f"--encryption-key-file={path}"


def _shipping(directory: Path) -> str:
    path = directory / "backups"
    path.mkdir()
    return f"--backup-dir={path}"


class CompiledProcess(TwistedkvProcess):
    """twistedkv from the copy that ``python -m tools.compiling copy`` makes."""

    def wait_until_ready(self) -> None:
        super().wait_until_ready()
        if "(compiled)" not in self.log_since():
            raise LoadFailed("the member is not compiled; run `make bench-compiled`")

    def _environment(self) -> dict[str, str]:
        path = f"{ROOT / 'build/compiled'}:{ROOT / 'tap'}"
        # Without PYTHONSAFEPATH, Python would find the plain package in the working directory first.
        return {**super()._environment(), "PYTHONPATH": path, "PYTHONSAFEPATH": "1"}


@dataclass(frozen=True, slots=True)
class Server:
    """A program and its options."""

    name: str
    kind: type[ServerProcess]
    options: tuple[Option, ...] = ()


KINE: Final = Server("kine", KineProcess)  # It forms no cluster, so only the table of storages can use it.
SERVERS: Final = {
    server.name: server
    for server in (
        Server("etcd", TwoPortEtcdProcess),
        Server("twistedkv", TwistedkvProcess),
        Server("encryption", TwistedkvProcess, (_encryption,)),
        Server("shipping", TwistedkvProcess, (_shipping,)),
        Server("compiled", CompiledProcess),
        KINE,
        Server(PREVIOUS, EarlierProcess),
    )
}


@dataclass(frozen=True, slots=True)
class Setup:
    """How a cluster is run. All connections use TLS."""

    members: int
    demands_certificate: bool = True  # of clients
    is_production: bool = False  # Clients are a user without the role root, and twistedkv has encryption and backups.
    round_trip_ms: float = 0  # With more than 0, each member has a machine, so the process needs a network of its own.
    sync_ms: float = 0  # on those machines; 0: that of the real disk
    busy_processes: int = 0  # They compete for the cores with the members and the load generator.


class Cluster(ClusterOfProcesses):
    """The members of a setup."""

    def __init__(self, directory: Path, setup: Setup, server: Server) -> None:
        self._setup = setup
        self._distant_s: dict[str, float] = {}
        self._machines = [Machine(number + 1) for number in range(setup.members)] if setup.round_trip_ms else []
        ensure_certificates(directory / "pki", [machine.address for machine in self._machines])
        options = set(server.options)
        if setup.is_production and issubclass(server.kind, TwistedkvProcess):
            options |= {_encryption, _shipping}
        kinds = [partial(self._make_member, server.kind)] * setup.members
        super().__init__(directory, kinds, [_QUOTA, *(option(directory) for option in options)])

    def start(self) -> None:
        """Start the members, and write the key that the generators read."""
        if self._machines:
            self._start_on_machines()
        else:
            super().start()
        if self._setup.is_production:
            _enable_authentication(self.leader())
        put(self.leader())

    def followers(self) -> list[ServerProcess]:
        """The members other than the leader."""
        leader = self.leader()
        return [member for member in self.members if member is not leader]

    def check_leader(self, member: ServerProcess) -> None:
        """Raise :class:`LoadFailed` unless this member is still the leader."""
        if self.leader() is not member:
            raise LoadFailed("the cluster has elected another leader")

    def cut_off(self, member: ServerProcess) -> None:
        """Drop all packets between a member and the others."""
        own = self._machines[self.members.index(member)]
        for other in self._machines:
            if other is not own:
                own.cut_off(other)

    def move_away(self, member: ServerProcess, round_trip_ms: float) -> None:
        """Lengthen the round trip between a member and the others."""
        self._distant_s[member.peer_host] = round_trip_ms / 1000

    def _make_member(self, kind: type[ServerProcess], *args: Any, **kwargs: Any) -> ServerProcess:
        member = kind(*args, **kwargs)
        member.demands_certificate = self._setup.demands_certificate
        if self._machines:
            member.host = member.peer_host = self._machines[len(self.members)].address
        return member

    def _start_on_machines(self) -> None:
        delay_packets(self._setup.round_trip_ms / 1000, self._distant_s)
        for machine, member in zip(self._machines, self.members, strict=True):
            if self._setup.sync_ms:
                machine.run(delay_syncs, self._setup.sync_ms / 1000)
            machine.run(member.spawn)
        for member in self.members:
            member.wait_until_ready()


@contextmanager
def started_cluster(setup: Setup, server: Server) -> Iterator[Cluster]:
    """A new cluster, which is removed afterwards."""
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        cluster = Cluster(Path(scratch), setup, server)
        stack.callback(cluster.kill_all)
        cluster.start()
        for _ in range(setup.busy_processes):
            busy = stack.enter_context(subprocess.Popen([sys.executable, "-c", _BUSY_LOOP.format(os.getpid())]))
            stack.callback(busy.kill)
        yield cluster


def put(member: ServerProcess) -> int:
    """Write the key that is read, and return the revision."""
    return _call(member, rpc_pb2.PutRequest(key=KEY, value=VALUE)).header.revision


def _enable_authentication(member: ServerProcess) -> None:
    """Make the clients' certificate a user who may read and write all keys."""
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"\0", range_end=b"\0")
    _call(member, rpc_pb2.AuthRoleAddRequest(name="application"))
    _call(member, rpc_pb2.AuthRoleGrantPermissionRequest(name="application", perm=permission))
    for user, role in (("root", "root"), (CLIENT_NAME, "application")):
        _call(member, rpc_pb2.AuthUserAddRequest(name=user, options=auth_pb2.UserAddOptions(no_password=True)))
        _call(member, rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))
    _call(member, rpc_pb2.AuthEnableRequest())


def _call(member: ServerProcess, request: Message) -> Any:
    with closing(GrpcioClient(member)) as client:
        result = client.call(request)
    if result.message is None:
        raise LoadFailed(f"the server refuses {type(request).__name__}: {result.text}")
    return result.message
