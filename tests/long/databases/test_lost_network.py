"""A standby takes over from a process that has lost its network, and clients that know both addresses continue.

PostgreSQL, the two processes and the clients are on machines of their own; see
:mod:`tests.support.servers.faults.network`.
"""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.support.clients.v3 import GrpcioClient
from tests.support.load.crash import FAST_ELECTION, Violation
from tests.support.load.writing import Writer, missing
from tests.support.security.pki import ensure_certificates
from tests.support.servers.cases.standby import StandbyProcess
from tests.support.servers.faults.network import NETWORKS, Machine, can_create_namespaces, run_in_new_network
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import UNSAFE, Server
from tests.support.servers.launchers.processes import TLSFiles
from twistedkv.client import BlockingClient, Key
from twistedkv.pb import rpc_pb2 as pb

TAKEOVER_S = 20.0  # A takeover takes 10 seconds, and somewhat longer on a busy machine.
PREFIX = b"w"
WRITERS = 4


class LostNetworkTests(SynchronousTestCase):
    def test_takeovers(self) -> None:
        """No acknowledged write is lost, a watch misses nothing, and a lock is held."""
        if not can_create_namespaces():
            raise SkipTest("only root can create network namespaces")
        self.assertLess(max(run_in_new_network(_lose_networks)), TAKEOVER_S)


def _lose_networks() -> list[float]:
    """Interrupt one connection after the other, and return how long each takeover took."""
    with ExitStack() as stack:
        member = RemoteMember(Path(stack.enter_context(TemporaryDirectory(prefix="twistedkv-"))))
        stack.callback(member.stop)
        member.start()
        clients = stack.enter_context(Clients(member))
        database = member.database

        process = member.active  # its link is down
        durations_s = [member.take_over(process.machine.unplug)]
        clients.check_watch()
        process.machine.plug_in()
        member.replace(process)

        member.standby.machine.cut_off(database)
        until("the standby notices", lambda: b"the database cannot be reached" in member.standby.get("/health")[1])
        member.standby.machine.reconnect(database)
        member.standby.wait_until_waiting()

        process = member.active  # clients still reach it, but it does not reach the database
        durations_s.append(member.take_over(lambda: process.machine.cut_off(database)))
        clients.check_watch()
        if _put(process) is not None:
            raise Violation("a process that was replaced has acknowledged a write")
        process.machine.reconnect(database)
        member.replace(process)
        clients.check()
        return durations_s


class RemoteProcess(StandbyProcess):
    """A process on another machine."""

    def __init__(self, machine: Machine, directory: Path, tls: TLSFiles, options: Sequence[str]) -> None:
        super().__init__(directory, tls, options)
        self.machine, self.host = machine, machine.address

    def spawn(self) -> None:
        self.machine.run(super().spawn)


class RemoteMember:
    """A member with a standby. Both processes and the database are on different machines."""

    def __init__(self, directory: Path) -> None:
        self.database, *others = map(Machine, (1, 2, 3))
        ensure_certificates(directory / "tls", [machine.address for machine in others])
        tls = TLSFiles.make(directory / "tls")
        url = f"postgresql://twistedkv@{self.database.address}/postgres?sslmode=disable"
        options = (*FAST_ELECTION, "--storage", url, "--log-in-storage", "--standby")
        self.active, self.standby = (RemoteProcess(each, directory / each.address, tls, options) for each in others)
        self._server = self.database.run(Server, f"{UNSAFE} -c listen_addresses={self.database.address}")

    def start(self) -> None:
        """Start both processes, and wait until one serves and the other one waits."""
        self._server.configure("pg_hba.conf", f"host all all {NETWORKS} trust")
        self.active.start()
        self.standby.spawn()
        self.standby.wait_until_waiting()

    def take_over(self, interrupt: Callable[[], None]) -> float:
        """Wait until the standby serves after an interruption, and return the time that this took."""
        began_s = time.monotonic()
        interrupt()
        self.standby.wait_until_ready()
        self.active, self.standby = self.standby, self.active
        return time.monotonic() - began_s

    def replace(self, process: RemoteProcess) -> None:
        """Wait for the end of a process that reaches the database again, and start it as the standby."""
        if (status := process.wait_for_end()) != 1:
            raise Violation(f"a process that was replaced has ended with status {status}")
        process.spawn()
        process.wait_until_waiting()

    def stop(self) -> None:
        """Kill both processes, and remove the database."""
        for each in (self.active, self.standby):
            each.kill9()
        self._server.remove()


class Clients:
    """Clients that write all the time, watch these keys, and hold a lock."""

    def __init__(self, member: RemoteMember) -> None:
        self._member = member
        both = (member.active, member.standby)
        tls = member.active.tls
        assert tls is not None
        self._kv = BlockingClient(
            *(each.endpoint for each in both),
            ca_file=str(tls.ca),
            cert_file=str(tls.client_cert),
            key_file=str(tls.client_key),
        )
        self._writers = [Writer(lambda: both, b"%b%d" % (PREFIX, number)) for number in range(WRITERS)]
        self._seen: list[int] = []  # the revisions that the watch has received

    def __enter__(self) -> Clients:
        with ExitStack() as stack:
            kv = stack.enter_context(self._kv)
            lease = stack.enter_context(kv.lease(ttl_s=30))
            self._lock = stack.enter_context(kv.lock("job", lease))
            self._changes = stack.enter_context(kv.watch(prefix=PREFIX))
            threading.Thread(target=self._watch, daemon=True).start()
            for writer in self._writers:
                writer.start()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        for writer in self._writers:
            writer.finish()
        self._stack.close()

    def _watch(self) -> None:
        for change in self._changes:
            self._seen.append(change.revision)

    def check_watch(self) -> None:
        """Wait until the watch has received a new write."""
        revision = _put(self._member.active)
        until("the watch continues", lambda: revision in self._seen)

    def check(self) -> None:
        """Check that nothing is lost."""
        for writer in self._writers:
            writer.finish()
        self.check_watch()
        acknowledged = {revision for writer in self._writers for revision in writer.acknowledged.values()}
        if lost := missing(self._writers, self._member.active, PREFIX):
            raise Violation(f"acknowledged writes are lost: {lost}")
        if unseen := acknowledged.difference(self._seen):
            raise Violation(f"the watch has missed revisions {sorted(unseen)}")
        if self._seen != sorted(set(self._seen)):
            raise Violation("the watch has received changes twice, or in the wrong order")
        if not self._kv.txn([self._lock.held], [Key("job").put("done")]):
            raise Violation("the lock was lost")


def _put(process: StandbyProcess) -> int | None:
    """Write a key to this process. Returns the revision, or None if the write was not acknowledged."""
    client = GrpcioClient(process)
    try:
        response = client.call(pb.PutRequest(key=PREFIX)).message
        return response.header.revision if isinstance(response, pb.PutResponse) else None
    finally:
        client.close()
