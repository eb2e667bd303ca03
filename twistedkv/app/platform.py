"""What a member takes from its machine: clocks, randomness, threads, disks, databases, buckets and sockets.

The services of a member get these from one :class:`Platform`; ARCHITECTURE.md names the exceptions. So the simulation
runs the same services, put together by the same code, on a subclass in which each of them can be slow, hang, fail or be
wrong.

Most imports are inside the methods, because a process that only prints its help should not load the whole server.
"""

import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random, SystemRandom
from threading import Event
from time import monotonic, process_time
from time import time as wall_time  # noqa: TID251 - all parts of a member get the wall clock from here
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from twistedkv.app.freeports import check_ports
from twistedkv.config.addresses import address_towards, own_addresses
from twistedkv.config.options import Config
from twistedkv.raft.config import RaftConfig
from twistedkv.scheduling.fairness import ContentionDetector
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.persistence.worker import StorageWorker
from twistedkv.storage.backend import Backend
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk, UnsafeDisk

if TYPE_CHECKING:
    from twistedkv.config.urls import MemberURL
    from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest, RedeemResponse
    from twistedkv.pb.diagnosis_pb2 import BackupVerification
    from twistedkv.protocols.peer.peers import Peers
    from twistedkv.protocols.peer.receiver import PeerObserver, PeerReceiver
    from twistedkv.protocols.tls.layer import ClientContext, ServerContext
    from twistedkv.server.auth.tokens import TokenProvider
    from twistedkv.server.backup.store import BackupStore
    from twistedkv.server.bootstrap.plan import BootstrapPlan
    from twistedkv.server.builder import MemberStorage
    from twistedkv.server.diagnosis.backupverifier import VerifyJob
    from twistedkv.server.member import Member
    from twistedkv.server.parts import HostEnvironment


# The limit for uncommitted proposals in a leader's log. Further proposals wait for a commit.
_MAX_UNCOMMITTED_BYTES: Final = 64 << 20
_MAX_INFLIGHT_BYTES: Final = 32 << 20  # The limit for unacknowledged appends to one follower.


class Platform:
    """A member's access to the real machine. Simulations replace it.

    Attributes:
        random: used for IDs and for the timing of elections. Keys, nonces and tokens do not come from here.
        contention: knows whether several clients use the member.
    """

    def __init__(self, reactor: Reactor) -> None:
        self.reactor = reactor
        self.random: Random = SystemRandom()
        self.contention = ContentionDetector(self.monotonic_s)

    # --- clocks --------------------------------------------------------------------------------------

    monotonic_s = staticmethod(monotonic)  # A clock for durations, which nobody can set.

    def wall_s(self) -> float:
        """The time of day in seconds since 1970. It can be wrong by years, and can jump in both directions."""
        return wall_time()

    def cpu_s(self) -> float:
        """The CPU time that this process has used."""
        return process_time()

    # --- threads -------------------------------------------------------------------------------------

    def new_worker(self, name: str) -> StorageWorker:
        """A thread for blocking calls that have to keep their order. The caller starts and stops it."""
        return StorageWorker(self.reactor, name)

    def in_thread[T](self, blocking: Callable[[], T], pool: ThreadPool | None = None) -> Deferred[T]:
        """Make a single blocking call on a thread of ``pool``, by default the reactor's."""
        return deferToThreadPool(self.reactor, pool or self.reactor.getThreadPool(), blocking)

    def new_slicer(self) -> Slicer:
        """Runs large work in slices on the reactor's thread.

        Each kind of work gets its own slicer, so that a long queue of one kind does not delay the others.
        """
        return Slicer(self.reactor, contention=self.contention)

    # --- storage -------------------------------------------------------------------------------------

    def database(self, config: Config) -> Backend:
        """The database of ``--storage``, not opened yet."""
        from twistedkv.app.data.urls import open_backend

        return open_backend(config.storage, config.storage_password_command)

    def wal_directory(self, config: Config, keyring: Keyring | None) -> WALDirectory:
        """The directory for the WAL."""
        disk = UnsafeDisk() if config.unsafe_no_fsync and not config.log_in_storage else Disk()
        return WALDirectory(
            config.wal_directory, disk, keyring, skip_corrupt_end=config.force_new_cluster, memory=config.memory
        )

    def backup_store(self, config: Config) -> BackupStore:
        """The directory or bucket of ``--backup-dir``."""
        from twistedkv.server.backup.archive import open_store

        return open_store(config.backup_dir)

    def run_verify_worker(self, job: VerifyJob, interrupted: Event) -> BackupVerification:
        """Verify the backups in another process; see :mod:`twistedkv.app.restore.verifyworker`. Blocks."""
        from twistedkv.app.restore.verifyworker import run_verify_worker

        return run_verify_worker(job, interrupted)

    # --- network -------------------------------------------------------------------------------------

    def host_name(self) -> str:
        """The name of this machine."""
        return socket.gethostname()

    def own_addresses(self, wildcard: str) -> list[str]:
        """See :func:`twistedkv.config.addresses.own_addresses`."""
        return own_addresses(wildcard)

    def address_towards(self, urls: Sequence[str]) -> str:
        """See :func:`twistedkv.config.addresses.address_towards`."""
        return address_towards(urls)

    def redeem(self, invitation: Invitation, request: RedeemRequest, scratch: Path) -> Awaitable[RedeemResponse]:
        """Call Redeem on a member that the invitation names; see :func:`twistedkv.client.invitations.redeem`."""
        from twistedkv.client.invitations import redeem

        return redeem(invitation, request, scratch, self.reactor)

    def check_ports(self, config: Config) -> None:
        """See :func:`twistedkv.app.freeports.check_ports`."""
        check_ports(config)

    async def bootstrap_or_join(self, config: Config, client_tls: ClientContext | None) -> BootstrapPlan:
        """Ask the other members for this member's identity; see ``server/bootstrap/firststart.py``."""
        from twistedkv.server.bootstrap.firststart import bootstrap_or_join

        discover = None
        if config.discovery_token:
            from twistedkv.app.data.discovery import register  # Only this needs the client library.

            discover = partial(register, config, self.reactor)
        return await bootstrap_or_join(config, self.reactor, client_tls, discover=discover)

    async def responder_at(self, url: MemberURL, client_tls: ClientContext | None) -> tuple[int, int] | None:
        """See :func:`twistedkv.server.diagnosis.links.responder_at`."""
        from twistedkv.protocols.peer.client import PeerDialer
        from twistedkv.server.diagnosis.links import responder_at

        return await responder_at(PeerDialer(self.reactor, client_tls), url)

    def peers(
        self,
        config: Config,
        *,
        member_id: int,
        cluster_id: int,
        server_tls: ServerContext | None,
        client_tls: ClientContext | None,
        receiver: PeerReceiver,
        observer: PeerObserver | None,
        accepts_any_member: bool = False,
    ) -> Peers:
        """The connections to the other members, and the port for them; it is not open yet."""
        from twistedkv.protocols.peer.peers import Peers
        from twistedkv.state.cluster.versions import WAL_VERSION

        return Peers(
            reactor=self.reactor,
            me=member_id,
            cluster_id=cluster_id,
            version=WAL_VERSION,
            own_urls=[str(url) for url in config.initial_advertise_peer_urls],
            server_tls=server_tls,
            client_tls=client_tls,
            receiver=receiver,
            observer=observer,
            wall_s=self.wall_s,
            ignores_hashes=not config.compact_hash_check,
            election_timeout_ms=config.election_timeout_ms,
            accepts_any_member=accepts_any_member,
        )

    # --- Raft ----------------------------------------------------------------------------------------

    def raft_config(self, config: Config, member_id: int) -> RaftConfig:
        """The parameters of Raft."""
        from twistedkv.raft.state import MAX_BACKLOG_BYTES
        from twistedkv.server.core.raftdriver import DEFER_MS

        return RaftConfig(
            id=member_id,
            random=Random(self.random.getrandbits(64)),
            election_ticks=config.election_timeout_ms // config.heartbeat_interval_ms,
            pre_vote=config.pre_vote,
            answers_commits=False,  # This saves about a fifth of the cost of a single put.
            commits_alone=True,
            forgets_leader=config.replica,
            busy_rounds=config.heartbeat_interval_ms // DEFER_MS,  # At a lower rate, deferring would save nothing.
            max_deferred_entries=config.snapshot_catchup_entries,
            max_uncommitted_bytes=_MAX_UNCOMMITTED_BYTES,
            max_inflight_bytes=config.memory.scaled(_MAX_INFLIGHT_BYTES),
            max_backlog_bytes=config.memory.scaled(MAX_BACKLOG_BYTES),
        )

    def build_member(self, host: HostEnvironment, storage: MemberStorage, tokens: TokenProvider) -> Member:
        """See :func:`twistedkv.server.builder.build_member`."""
        from twistedkv.server.builder import build_member

        return build_member(host, storage, self.raft_config(host.config, storage.member_id), tokens)
