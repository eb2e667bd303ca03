"""Creates the services of a member, from its storage to its client ports, and starts them in order.

This module only connects the services. They are described in their own modules, and stop in reverse order.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from prometheus_client.registry import Collector
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.api.audit import AuditRecorder
from twistedkv.api.v2.stats import V2Stats
from twistedkv.app.data.lastindex import LastIndex
from twistedkv.app.data.service import StorageService
from twistedkv.app.data.urls import record_storage
from twistedkv.app.member.api import ClientPortsService
from twistedkv.app.member.auditfile import AuditLogService
from twistedkv.app.member.exposure import PortExposure
from twistedkv.app.member.leaderless import LeaderlessService
from twistedkv.app.member.lostfiles import LostFilesCheck
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.member.probes import CHECK_INTERVAL_S, ProbesService
from twistedkv.app.member.raft import LeadershipService, PeerPortService, RaftService
from twistedkv.app.pki.cluster.builder import ManagedCertificates, build_certificates
from twistedkv.app.pki.cluster.clients import SeenClients
from twistedkv.app.pki.cluster.joining import asks_for_vote, remember_address, remember_replica
from twistedkv.app.pki.files.expiry import CertificateDates
from twistedkv.app.pki.files.options import tls_for_clients, tls_for_peers, why_not_managed
from twistedkv.app.pki.renewal import CertificatesService
from twistedkv.app.platform import Platform
from twistedkv.app.repair.state import RepairTracker
from twistedkv.app.tree import OrderedMultiService
from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.config.options import EXTENSIVE, Config
from twistedkv.protocols.peer.peers import Peers
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.scheduling.deferreds import shielded
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.server.auth.tokens import TokenProvider, open_tokens
from twistedkv.server.backup.automatic import AutoBackup
from twistedkv.server.backup.shipper import LogShipper
from twistedkv.server.diagnosis.backupverifier import BackupVerifier
from twistedkv.server.member import Member
from twistedkv.server.membership.address import PeerAddress
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.metrics.peers import PeerMetrics
from twistedkv.server.metrics.v2 import V2Metrics
from twistedkv.server.parts import HostEnvironment
from twistedkv.server.tasks.background import BackgroundTasks, data_tasks, peer_site
from twistedkv.server.tasks.collector import MemberMetrics
from twistedkv.server.tasks.encryption import KeyChanger

if TYPE_CHECKING:
    from twistedkv.app.data.preloader import KeyPreloader

_log = Logger()


async def start_member(
    tree: OrderedMultiService,
    config: Config,
    platform: Platform,
    repair: RepairTracker,
    on_waiting: Callable[[], None],
    on_failure: Callable[[BaseException], None],
    while_loading: Callable[[], AbstractContextManager[None]] = nullcontext,
    process_metrics: Collector | None = None,
) -> None:
    """Add the services of a member to ``tree``, and start them. Returns when clients can connect.

    If this fails or is cancelled, the caller has to stop the services that were added.

    Args:
        config: the options, with all certificate files set.
        on_waiting: called if this process has to wait as a standby.
        on_failure: called if a fatal error stops Raft.
        while_loading: returns a context manager that is active while all keys are loaded.
        process_metrics: served with the member's metrics.
    """
    assembly = _Assembly(tree, config, platform, repair, process_metrics)
    preloader = await assembly.wait_as_standby(on_waiting) if config.standby else None
    assembly.load_key_files()
    await assembly.open_storage(preloader, while_loading)
    assembly.build_member(on_failure)
    assembly.add_certificates()
    await assembly.catch_up(on_failure)
    await assembly.start_reconciler()
    assembly.include_metrics()
    tree.getServiceNamed("certificates").remember_authority()
    await assembly.serve_clients()
    _log.info("ready to serve client requests")


class _Assembly:
    """The steps of :func:`start_member` in their order, and the parts that each step leaves for the later ones."""

    # load_key_files() sets these attributes.
    _tokens: TokenProvider
    _peer_server_tls: ServerContext | None
    _peer_client_tls: ClientContext | None
    # open_storage() sets this attribute.
    _storage: StorageService
    # build_member() sets these attributes.
    _peer_metrics: PeerMetrics
    _peers: Peers
    _member: Member
    _reconfiguration: Reconfiguration
    _v2_stats: V2Stats
    # add_certificates() sets these attributes.
    _dates: CertificateDates
    _managed: ManagedCertificates

    def __init__(
        self,
        tree: OrderedMultiService,
        config: Config,
        platform: Platform,
        repair: RepairTracker,
        process_metrics: Collector | None,
    ) -> None:
        self._tree = tree
        self._config = config
        self._platform = platform
        self._repair = repair
        self._reactor = platform.reactor
        self._write_batch = WriteBatch(self._reactor, platform.new_slicer())
        self._metrics = Metrics(extensive=config.metrics == EXTENSIVE)
        if process_metrics is not None:
            self._metrics.include(process_metrics)
        self._client_tls = ServerContext(tls_for_clients(config), self._reactor)
        self._certificates: CertificatesService = tree.getServiceNamed("certificates")
        self._seen = SeenClients(is_enabled=not why_not_managed(config))
        self._memory = MemoryAccount(config.memory)
        self._ports = ClientPorts(
            config,
            self._reactor,
            self._write_batch,
            self._client_tls,
            platform.wall_s,
            memory=self._memory,
            on_client=self._seen.saw,
        )
        self._metrics.include(self._ports)

    async def wait_as_standby(self, on_waiting: Callable[[], None]) -> KeyPreloader | None:
        """Wait until no other process serves this member. Returns the keys that were loaded meanwhile, if any."""
        from twistedkv.app.member.standby import StandbyService  # This import is deferred, because it loads SQLAlchemy.

        share_authority = self._certificates.share_authority
        standby = StandbyService(self._config, self._reactor, self._ports, self._metrics, on_waiting, share_authority)
        self._tree.add("standby", standby)
        await self._tree.start_children()
        await share_authority()  # The other process may have replaced the CA.
        return standby.preloader

    def load_key_files(self) -> None:
        """Check the key files before the bootstrap, because the next start would ignore the cluster options."""
        config, platform = self._config, self._platform
        self._tokens = open_tokens(
            config.auth_token, config.auth_token_ttl_s, platform.monotonic_s, platform.wall_s, self._memory
        )
        self._peer_server_tls, self._peer_client_tls = _peer_contexts(config, self._reactor)
        for context in self._tls_contexts():
            if context is not self._client_tls or any(url.secure for url in config.all_client_urls):
                context.current()

    async def open_storage(
        self, preloader: KeyPreloader | None, while_loading: Callable[[], AbstractContextManager[None]]
    ) -> None:
        """Open the database and the WAL."""
        server_tls, client_tls = self._peer_server_tls, self._peer_client_tls
        # The storage checks that the ports are free, but a repair opens the metrics port before that.
        config = replace(self._config, listen_metrics_urls=())
        if self._config.listen_metrics_urls and preloader is None:  # A standby is already listening on its ports.
            only_metrics = replace(self._config, listen_peer_urls=(), listen_client_urls=(), listen_client_http_urls=())
            self._platform.check_ports(only_metrics)
        self._storage = StorageService(
            config, self._platform, self._repair, server_tls, client_tls, preloader, while_loading
        )
        with self._answering_probes():
            self._tree.add("storage", self._storage)
            await self._tree.start_children()

    def build_member(self, on_failure: Callable[[BaseException], None]) -> None:
        """Build the member from the contents of its storage."""
        platform, contents = self._platform, self._storage.contents
        self._peer_metrics = PeerMetrics(contents.member_id, platform.monotonic_s)
        host = HostEnvironment(
            config=self._config,
            reactor=self._reactor,
            write_batch=self._write_batch,
            metrics=self._metrics,
            worker=self._storage.worker,
            wal_worker=self._storage.wal_worker,
            connect=self._create_peers,
            on_failure=on_failure,
            monotonic_s=platform.monotonic_s,
            wall_s=platform.wall_s,
            slicer=platform.new_slicer(),
            random=platform.random,
            memory=self._memory,
        )
        self._member = platform.build_member(host, contents, self._tokens)
        self._reconfiguration = Reconfiguration(self._member, platform.wall_s)
        self._v2_stats = V2Stats(self._member, self._config.name, self._peer_metrics.stats)
        self._v2_stats.start()  # This only adds a listener to the member, so there is nothing to stop.

    def add_certificates(self) -> None:
        """Watch the expiry of the certificates, and build the parts that manage them."""
        contexts = self._tls_contexts()
        files = _certificate_files(self._config)
        self._dates = CertificateDates(
            files, self._reactor, self._platform.wall_s, contexts, self._ports.certificates, self._client_tls
        )
        self._tree.add("certificate-expiry", self._dates)
        self._managed = build_certificates(
            self._member,
            reconfiguration=self._reconfiguration,
            random=self._platform.random,
            contexts=contexts,
            seen=self._seen,
            connected_clients=self._ports.certificates,
            go_clients=self._ports.go_certificates,
            renew=self._certificates.renew,
            share=self._certificates.share_authority,
        )

    async def catch_up(self, on_failure: Callable[[BaseException], None]) -> None:
        """Join the cluster, and catch up with its log."""
        tree, config, member, storage = self._tree, self._config, self._member, self._storage
        applier = member.state.applier
        address = PeerAddress(member, self._reconfiguration, self._peers.is_dialled)
        await address.check_not_cloned(partial(self._platform.responder_at, client_tls=self._peer_client_tls))
        site = peer_site(member, self._reconfiguration)
        self._managed.certificate_peers.serve(site)
        self._managed.confirmer.serve(site)
        tree.add("peer-port", PeerPortService(config, self._peers, site.answer, storage.remotes))
        if config.log_in_storage:
            tree.add("last-index", LastIndex(config.data_dir, storage.contents, applier, storage.worker, self._reactor))
        storage.contents.recovered.entries.clear()  # Otherwise they would stay in memory after Raft has dropped them.
        tree.add("raft", RaftService(member, on_stopping=storage.limit_waiting))
        tasks = BackgroundTasks(member)
        tree.add("tasks", tasks)
        if config.initial_corrupt_check:
            tasks.getServiceNamed("corruption-check").hold_entries()
        tree.add("lost-files", LostFilesCheck(member))
        leaderless = LeaderlessService(member, self._ports, MemberMetrics(member, self._reconfiguration), on_failure)
        tree.add("leaderless", leaderless)
        remember_replica(config, member.cluster.membership.members.get(member.cluster.member_id))
        await tree.start_children()
        address.explain()
        with leaderless.watching():
            await tasks.become_ready()
        await address.wait_for_former_peers()
        await address.settle()
        remember_address(config)
        self._repair.caught_up(applier.store.revision)

    async def start_reconciler(self) -> None:
        """Start the certificate reconciler. A member that has joined by invitation then becomes a voter."""
        self._tree.add("certificate-register", self._managed.reconciler)
        await self._tree.start_children()
        if asks_for_vote(self._config):
            await self._managed.become_voter()

    def include_metrics(self) -> None:
        """Serve the metrics of the parts that exist so far."""
        v2 = self._member.state.applier.v2
        v2_metrics = V2Metrics(v2.counters, v2.hub)
        member_metrics = MemberMetrics(self._member, self._reconfiguration)
        for collector in (self._dates, self._managed.reconciler, self._peer_metrics, member_metrics, v2_metrics):
            self._metrics.include(collector)

    async def serve_clients(self) -> None:
        """Open the client ports, and start the services that accompany the clients' requests."""
        tree, config, member, platform = self._tree, self._config, self._member, self._platform
        audit = self._add_audit_log() if config.audit_log else None
        encryption, shipping, backup, trust = data_tasks(
            member, new_worker=platform.new_worker, new_store=platform.backup_store
        )
        self._add_data_task("encryption", encryption)
        # The shipper starts before the ports, so that it stops after the last write.
        self._add_data_task("shipping", shipping)
        if trust is not None:
            tree.add("trust-backup", trust)
        verifier = self._add_backup_verifier() if config.backup_dir else None
        exposure = PortExposure(config, member.state.applier.auth)
        exposure.start()
        self._metrics.include(exposure)
        clients = ClientPortsService(
            member,
            platform,
            self._ports,
            reconfiguration=self._reconfiguration,
            v2_stats=self._v2_stats,
            tokens=self._tokens,
            audit=audit,
            certificates=self._managed.methods,
            verifier=verifier,
            delete_user=self._managed.delete_user,
            is_stopping=lambda: not tree.running,
        )
        tree.add("client-ports", clients)
        # This service stops before the ports, so that clients are served during a leadership transfer.
        tree.add("leadership", LeadershipService(member, platform.cpu_s, self._ports.queued_handshakes))
        self._add_data_task("backup", backup)
        await tree.start_children()
        # The storage is recorded last, so that a first start that fails does not record it. Clients can already
        # write, so a stop must not cancel the call while it waits for the storage thread.
        await shielded(self._storage.worker.run(record_storage, config.data_dir, config.storage))

    def _answering_probes(self) -> AbstractContextManager[None]:
        """Return a context manager that opens the probe endpoints if a repair begins inside its block.

        A slow start opens them, too. The probes are then answered until the member serves clients.
        """
        if not self._config.listen_metrics_urls:
            return nullcontext()
        probes = ProbesService(self._repair, self._ports, self._metrics, self._reactor)
        self._tree.add("probes", probes)
        return PeriodicCall(self._reactor, CHECK_INTERVAL_S, probes.open_if_repairing)

    def _tls_contexts(self) -> list[ServerContext | ClientContext]:
        contexts = (self._client_tls, self._peer_server_tls, self._peer_client_tls)
        return [context for context in contexts if context is not None]

    def _create_peers(self, receiver: PeerReceiver) -> Peers:
        """Create the peer connections. Called while the member is built, because each needs the other."""
        self._peers = self._platform.peers(
            self._config,
            member_id=self._storage.contents.member_id,
            cluster_id=self._storage.contents.cluster_id,
            server_tls=self._peer_server_tls,
            client_tls=self._peer_client_tls,
            receiver=receiver,
            observer=self._peer_metrics,
        )
        return self._peers

    def _add_audit_log(self) -> AuditRecorder:
        config, wall_s = self._config, self._platform.wall_s
        audit_log = AuditLogService(config.audit_log, self._platform.new_worker("audit"), self._reactor)
        self._memory.add(Part.WRITES, lambda: audit_log.unwritten_bytes)
        self._tree.add("audit-log", audit_log)
        self._metrics.include(audit_log)
        return AuditRecorder(self._metrics, self._member.state.applier, audit_log.write, wall_s)

    def _add_backup_verifier(self) -> BackupVerifier:
        verifier = BackupVerifier(
            config=self._config,
            applier=self._member.state.applier,
            quota=self._member.requests.quota,
            clock=self._reactor,
            worker=self._platform.new_worker("rehearsals"),
            run_verify_worker=self._platform.run_verify_worker,
        )
        self._tree.add("rehearsals", verifier)
        return verifier

    def _add_data_task(self, name: str, task: KeyChanger | LogShipper | AutoBackup | None) -> None:
        """Add a task and its metrics, unless the options have turned it off."""
        if task is not None:
            self._tree.add(name, task)
            self._metrics.include(task)


def _certificate_files(config: Config) -> tuple[str, ...]:
    peers = (config.peer_cert_file, config.peer_trusted_ca_file, config.peer_client_cert_file)
    return (config.cert_file, config.trusted_ca_file, *peers)


def _peer_contexts(config: Config, reactor: IReactorTime) -> tuple[ServerContext | None, ClientContext | None]:
    """The TLS contexts for connections between members; None without a peer certificate."""
    if not config.peer_cert_file:
        return None, None
    tls, alpn = tls_for_peers(config), ("http/1.1",)
    as_client = tls
    if config.peer_client_cert_file:
        as_client = replace(tls, cert_file=config.peer_client_cert_file, key_file=config.peer_client_key_file)
    verify = not (config.peer_auto_tls and not config.peer_trusted_ca_file)
    return ServerContext(tls, reactor, alpn), ClientContext(as_client, reactor, alpn, verify)
