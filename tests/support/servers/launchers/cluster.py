"""Clusters of server processes, of one kind or mixed."""

import json
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from tests.support.clients.etcdctl import etcdctl_path
from tests.support.clients.v3 import GrpcioClient
from tests.support.etcd import REFERENCE
from tests.support.servers.faults.tcpproxy import Network
from tests.support.servers.launchers.processes import (
    HANG_S,
    EtcdProcess,
    ServerFailed,
    ServerProcess,
    TLSFiles,
    TwistedkvProcess,
)
from twistedkv.pb.rpc_pb2 import AuthenticateRequest, HashKVRequest, StatusRequest

Make = Callable[..., ServerProcess]
CTL_TIMEOUT_S = HANG_S
PATIENCE_S = HANG_S
STEADY_LEADER = ("--election-timeout", "10000")  # With these options, a pause of the machine causes no election.
_CALL_TIMEOUT_S = 30.0
_PAUSES_S = (0.05, 0.5)  # The first and the longest pause between two queries.


class ClusterOfProcesses:
    """Members that form a cluster, and others that join it, with mutual TLS between them and to clients.

    Args:
        directory: of everything they keep.
        kinds: of the founding members, :class:`EtcdProcess` or :class:`TwistedkvProcess`; their names are m1, m2 …
        options: of every member.
        secure: without it all is plaintext.
        tls: certificates of another cluster, instead of new ones.
        network: stands in front of every member's peer port.
    """

    def __init__(
        self,
        directory: Path,
        kinds: Sequence[Make],
        options: Sequence[str] = (),
        *,
        secure: bool = True,
        tls: TLSFiles | None = None,
        network: Network | None = None,
    ) -> None:
        self.directory = directory
        self.options = tuple(options)
        self.tls = (tls or TLSFiles.make(directory / "pki")) if secure else None
        self.network = network
        self.user = ""  # "name:password" for etcdctl
        self.etcdctl_version: str | None = None  # the one on the PATH, until the cluster gets a member of etcd
        self.members: list[ServerProcess] = []
        for kind in kinds:
            self.make(kind)
        together = ",".join(f"{each.name}={reached_by(each)}" for each in self.members)
        for each in self.members:
            each.initial_cluster = together

    def make(self, kind: Make) -> ServerProcess:
        """Create the process of another member, which the caller has to add to the cluster."""
        name = f"m{len(self.members) + 1}"
        made = kind(self.directory / name, self.tls, self.options, name=name, peer_tls=self.tls)
        if self.network is not None:
            made.advertised_peer_url = self.network.front(made)
        if isinstance(made, EtcdProcess):
            self.etcdctl_version = REFERENCE
        self.members.append(made)
        return made

    def start(self) -> None:
        """Start the initial members and wait until they are ready."""
        start_together(self.members)

    def kill_all(self) -> None:
        """Kill all members. Can be called twice."""
        for each in self.members:
            each.kill9()

    def add(self, kind: Make, *, learner: bool = False) -> ServerProcess:
        """Add a member with etcdctl and create its process, which the caller has to start."""
        made = self.make(kind)
        arguments = ["member", "add", made.name, f"--peer-urls={reached_by(made)}", *(["--learner"] if learner else [])]
        try:
            said = self.ctl(*arguments, members=[each for each in self.members[:-1] if each.running])
        except ServerFailed:
            self.members.remove(made)
            raise
        made.initial_cluster = next(
            line.partition("=")[2].strip('"') for line in said.splitlines() if line.startswith("ETCD_INITIAL_CLUSTER=")
        )
        made.cluster_state = "existing"
        return made

    def add_when_allowed(self, kind: Make, *, learner: bool = False) -> ServerProcess:
        """Repeat :meth:`add` until it succeeds. Strict checks refuse it for five seconds after the last change."""
        until("a member is added", lambda: bool(self.add(kind, learner=learner)))
        return self.members[-1]

    def join(self, kind: Make, *, learner: bool = False) -> ServerProcess:
        """Add a member as soon as that is allowed, start it, and wait until it is ready."""
        added = self.add_when_allowed(kind, learner=learner)
        added.start()
        return added

    def join_replica(self, *options: str) -> ServerProcess:
        """Like :meth:`join`, for a replica with further options."""
        added = self.add_when_allowed(TwistedkvProcess, learner=True)
        added.options += ("--replica", *options)
        added.start()
        return added

    def remove(self, member: ServerProcess) -> None:
        """Remove a running member from the cluster as soon as that is allowed, and kill it."""
        member_id = f"{self.id_of(member):x}"
        rest = [each for each in self.members if each.running and each is not member]
        until("a member is removed", lambda: bool(self.ctl("member", "remove", member_id, members=rest)))
        member.kill9()

    def make_leader(self, member: ServerProcess) -> None:
        """Transfer the leadership to this member, and wait until it leads."""

        def leads() -> bool:
            leader = self.leader()
            if leader is not member:
                self.ctl("move-leader", f"{self.id_of(member):x}", members=[leader])
            return leader is member

        until(f"{member.name} leads", leads)

    def ctl(self, *arguments: str, members: Sequence[ServerProcess] | None = None) -> str:
        """Run etcdctl, and return its output.

        Raises:
            ServerFailed: it ended with an error.
        """
        asked = self.members if members is None else members
        command = [etcdctl_path(self.etcdctl_version), "--endpoints", ",".join(each.endpoint for each in asked)]
        command += ["--dial-timeout", "60s", "--command-timeout", "30s"]  # a busy machine exceeds the defaults
        if self.tls is not None:
            command += ["--cacert", str(self.tls.ca), "--cert", str(self.tls.client_cert)]
            command += ["--key", str(self.tls.client_key)]
        if self.user:
            command += ["--user", self.user]
        done = subprocess.run(
            [*command, *arguments], capture_output=True, text=True, check=False, timeout=CTL_TIMEOUT_S
        )
        if done.returncode:
            raise ServerFailed(f"etcdctl {' '.join(arguments)}: {done.stderr}")
        return done.stdout

    def ctl_json(self, *arguments: str, members: Sequence[ServerProcess] | None = None) -> Any:
        """Run etcdctl with JSON output, and return the parsed result."""
        return json.loads(self.ctl(*arguments, "-w", "json", members=members))

    def status(self, member: ServerProcess) -> Any:
        """Return the status of one member, in the form of the JSON of ``etcdctl endpoint status``."""
        return self._ask(member, StatusRequest())

    def id_of(self, member: ServerProcess) -> int:
        """Return the id of a running member."""
        found: int = self.status(member)["header"]["member_id"]
        return found

    def leader(self) -> ServerProcess:
        """Return the leader, according to the members' status.

        Raises:
            ServerFailed: no member says that it leads.
        """
        running = [each for each in self.members if each.running]
        statuses = {each.name: self.status(each) for each in running}
        for each in running:
            status = statuses[each.name]
            if status.get("leader") == status["header"]["member_id"]:
                return each
        raise ServerFailed(f"nobody leads: {statuses}")

    def hashes(self, members: Sequence[ServerProcess] | None = None) -> set[int]:
        """Return the members' results of HashKV for one revision: a single element if all members are equal.

        Raises:
            ServerFailed: one does not have that revision yet, or does not answer.
        """
        asked = [each for each in self.members if each.running] if members is None else members
        revision = self.status(asked[0])["header"]["revision"]
        return {self._ask(each, HashKVRequest(revision=revision))["hash"] for each in asked}

    def wait_until_equal(self, members: Sequence[ServerProcess] | None = None) -> None:
        """Wait until these members, by default all running ones, have the same history.

        Raises:
            AssertionError: they have not in time.
        """
        until("the members have equal hashes", lambda: len(self.hashes(members)) == 1)

    def _ask(self, member: ServerProcess, request: Message) -> Any:
        """Make a call as :attr:`user`, and return the fields of the response. etcdctl would need four times the CPU.

        Raises:
            ServerFailed: the call failed.
        """
        with closing(GrpcioClient(member)) as client:
            client.waits_for_connection = True
            if self.user:
                name, _, password = self.user.partition(":")
                login = client.call(AuthenticateRequest(name=name, password=password), _CALL_TIMEOUT_S)
                client.token = login.message.token if login.message else ""  # authentication may be disabled
            reply = client.call(request, _CALL_TIMEOUT_S)
        if reply.message is None:
            raise ServerFailed(f"{type(request).__name__} to {member.name}: {reply.text}")
        return _fields(reply.message)


def _fields(value: Any) -> Any:
    """A message as nested dictionaries, without the fields that have their default values."""
    if isinstance(value, Message):
        return {field.name: _fields(each) for field, each in value.ListFields()}
    return value if isinstance(value, int | str) else list(value)


def reached_by(member: ServerProcess) -> str:
    """The peer URL that other members use."""
    return member.advertised_peer_url or member.peer_url


def start_together(members: Sequence[ServerProcess]) -> None:
    """Start several members at the same time, since none may be ready without the others, and wait until all are
    ready."""
    for each in members:
        each.spawn()
    for each in members:
        each.wait_until_ready()


def successor_of(etcd: ServerProcess) -> TwistedkvProcess:
    """Create a member that imports the data of a stopped etcd at its first start, and has its options and addresses."""
    options = (*etcd.options, "--import-etcd", str(etcd.directory / "data"))
    ours = TwistedkvProcess(etcd.directory / "ours", etcd.tls, options, name=etcd.name, peer_tls=etcd.peer_tls)
    ours.port, ours.peer_port, ours.initial_cluster = etcd.port, etcd.peer_port, etcd.initial_cluster
    return ours


def until(what: str, condition: Callable[[], bool], patience_s: float = PATIENCE_S) -> None:
    """Repeat a check with pauses until it succeeds. If a server does not respond, the check is repeated as well.

    Raises:
        AssertionError: it is not so in time; the text says ``what``.
    """
    bell = threading.Event()  # never set: waiting for it is the pause
    pause_s, longest_s = _PAUSES_S
    deadline_s = time.monotonic() + patience_s
    problem: object = "it is not so"
    while True:
        try:
            if condition():
                return
        except (ServerFailed, OSError) as error:
            problem = error
        if time.monotonic() > deadline_s:
            raise AssertionError(f"{what}, after {patience_s} s: {problem}")
        bell.wait(pause_s)
        pause_s = min(1.3 * pause_s, longest_s)
