"""Creates the services of a member, from its storage to its client ports, and starts them in order.

This module only connects the services. They are described in their own modules, and stop in reverse order.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial

from prometheus_client.registry import Collector
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.api.audit import Audit
from twistedkv.api.v2.stats import V2Stats
from twistedkv.app.data.lastindex import LastIndex
from twistedkv.app.data.opening import StorageService
from twistedkv.app.data.urls import record_storage, recorded_since_s
from twistedkv.app.healing.state import Healing
from twistedkv.app.member.api import ClientPortsService
from twistedkv.app.member.auditfile import AuditLogService
from twistedkv.app.member.certificates import CertificatesService
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.member.raft import LeadershipService, PeerPortService, RaftService
from twistedkv.app.pki.cluster.builder import build_certificates
from twistedkv.app.pki.cluster.clients import SeenClients
from twistedkv.app.pki.files.expiry import CertificateDates
from twistedkv.app.pki.files.options import tls_for_clients, tls_for_peers, why_not_managed
from twistedkv.app.platform import Platform
from twistedkv.app.tree import OrderedMultiService
from twistedkv.config.options import EXTENSIVE, Config
from twistedkv.protocols.peer.peers import Peers
from twistedkv.protocols.peer.receiver import Receiver
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.server.auth.tokens import open_tokens
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.metrics.peers import PeerMetrics
from twistedkv.server.metrics.v2 import V2Metrics
from twistedkv.server.parts import Host
from twistedkv.server.tasks.background import BackgroundTasks, data_tasks, peer_site
from twistedkv.server.tasks.collector import MemberMetrics

_log = Logger()


async def start_member(
    tree: OrderedMultiService,
    config: Config,
    platform: Platform,
    healing: Healing,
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
    reactor, monotonic, wall_time = platform.reactor, platform.monotonic_s, platform.wall_s
    write_batch, metrics = WriteBatch(reactor, platform.new_slicer()), Metrics(extensive=config.metrics == EXTENSIVE)
    if process_metrics is not None:
        metrics.include(process_metrics)
    client_tls = ServerContext(tls_for_clients(config), reactor)
    certificates: CertificatesService = tree.getServiceNamed("certificates")
    seen = SeenClients(is_enabled=not why_not_managed(config))
    ports = ClientPorts(config, reactor, write_batch, client_tls, wall_time, on_client=seen.saw)

    # Wait until no other process serves this member.
    preloader = None
    if config.standby:
        from twistedkv.app.member.standby import StandbyService  # imports SQLAlchemy

        standby = StandbyService(config, reactor, ports, metrics, on_waiting, certificates.share_authority)
        tree.add("standby", standby)
        await tree.start_children()
        preloader = standby.preloader
        await certificates.share_authority()  # the other process may have replaced the CA

    # Check the key files before a cluster is founded, because the next start would ignore the options for the cluster.
    tokens = open_tokens(config.auth_token, config.auth_token_ttl_s, monotonic, wall_time)
    peer_server_tls, peer_client_tls = _peer_contexts(config, reactor)
    contexts = [context for context in (client_tls, peer_server_tls, peer_client_tls) if context is not None]
    for context in contexts:
        if context is not client_tls or any(url.secure for url in config.all_client_urls):
            context.current()

    # Open the database and the WAL, and build the member from their contents.
    storage = StorageService(config, platform, healing, peer_server_tls, peer_client_tls, preloader, while_loading)
    tree.add("storage", storage)
    await tree.start_children()
    contents = storage.contents
    peer_metrics = PeerMetrics(contents.member_id, monotonic)
    peers: Peers  # created by connect(), which build_member() calls

    def connect(receiver: Receiver) -> Peers:
        nonlocal peers
        peers = platform.peers(
            config,
            member_id=contents.member_id,
            cluster_id=contents.cluster_id,
            server_tls=peer_server_tls,
            client_tls=peer_client_tls,
            receiver=receiver,
            observer=peer_metrics,
        )
        return peers

    host = Host(
        config=config,
        reactor=reactor,
        write_batch=write_batch,
        metrics=metrics,
        worker=storage.worker,
        wal_worker=storage.wal_worker,
        connect=connect,
        on_failure=on_failure,
        monotonic_s=monotonic,
        wall_s=wall_time,
        slicer=platform.new_slicer(),
        random=platform.random,
    )
    member = platform.build_member(host, contents, tokens)
    applier, reconfiguration = member.state.applier, Reconfiguration(member, wall_time)
    statistics = V2Stats(member, config.name, peer_metrics.stats)
    statistics.start()  # only adds a listener to the member, so there is nothing to stop

    # Join the cluster, and catch up with its log.
    tree.add("certificate-expiry", dates := CertificateDates(_certificate_files(config), reactor, wall_time, contexts))
    managed = build_certificates(
        member,
        reconfiguration=reconfiguration,
        random=platform.random,
        contexts=contexts,
        seen=seen,
        connected_clients=ports.certificates,
        renew=certificates.renew,
        share=certificates.share_authority,
    )
    site = peer_site(member, reconfiguration)
    managed.others.serve(site)
    tree.add("peer-port", PeerPortService(config, peers, site.answer, storage.remotes))
    if config.log_in_storage:
        last_index = LastIndex(config.data_dir, lambda: applier.applied_index, storage.worker, reactor)
        last_index.warn_if_older(contents.recovered.last_index)
        tree.add("last-index", last_index)
    tree.add("raft", RaftService(member, on_stopping=storage.limit_waiting))
    tree.add("tasks", tasks := BackgroundTasks(member))
    await tree.start_children()
    await tasks.become_ready()
    healing.caught_up(applier.store.revision)
    tree.add("certificate-register", managed.keeper)
    await tree.start_children()
    if config.join and not config.replica:
        await managed.become_voter()

    # Serve clients.
    v2_metrics = V2Metrics(applier.v2.counters, applier.v2.hub)
    for collector in (dates, managed.keeper, peer_metrics, MemberMetrics(member, reconfiguration), v2_metrics):
        metrics.include(collector)
    audit = find_authors = None
    if config.audit_log:
        audit_log = AuditLogService(config.audit_log, platform.new_worker("audit"), reactor)
        tree.add("audit-log", audit_log)
        audit = Audit(metrics, applier, audit_log.write, wall_time)
        find_authors = partial(audit_log.find_authors, created_s=recorded_since_s(config.data_dir) or wall_time())
    encryption, shipping, backup = data_tasks(member, new_worker=platform.new_worker, new_place=platform.backup_place)
    if encryption is not None:
        tree.add("encryption", encryption)
        metrics.include(encryption)
    if shipping is not None:  # before the ports, so that it stops after the last write
        tree.add("shipping", shipping)
        metrics.include(shipping)
    clients = ClientPortsService(
        member,
        platform,
        ports,
        reconfiguration=reconfiguration,
        statistics=statistics,
        tokens=tokens,
        audit=audit,
        find_authors=find_authors,
        certificates=managed.methods,
    )
    tree.add("client-ports", clients)
    tree.add("leadership", LeadershipService(member))  # after the ports, so that clients are served during a transfer
    if backup is not None:
        tree.add("backup", backup)
        metrics.include(backup)
    await tree.start_children()
    await storage.worker.run(record_storage, config.data_dir, config.storage)  # not if the first start fails
    _log.info("ready to serve client requests")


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
