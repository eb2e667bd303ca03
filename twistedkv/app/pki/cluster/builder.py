"""Builds a member's certificate management. No other module in this package knows the whole member."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from random import Random
from typing import Any

from twistedkv.api.services.auth import DeleteUser
from twistedkv.api.services.builder import response_headers
from twistedkv.app.pki.cluster.clients import SeenClients
from twistedkv.app.pki.cluster.invitations import InvitationIssuer
from twistedkv.app.pki.cluster.joining import become_voter
from twistedkv.app.pki.cluster.owncertificates import OwnCertificates, ProgressReporter
from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.peers import CertificatePeers
from twistedkv.app.pki.cluster.reconciler import CertificateReconciler
from twistedkv.app.pki.cluster.records import RegistryWriter
from twistedkv.app.pki.cluster.revocation import KeyRevoker, RevocationConfirmer
from twistedkv.app.pki.cluster.rotator import CARotator
from twistedkv.app.pki.cluster.service import CertificateService
from twistedkv.app.pki.cluster.trust import TrustedAuthorities
from twistedkv.app.pki.files.clock import clock_range_at
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.options import why_not_managed
from twistedkv.app.pki.files.signing import date_of
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.protocols.tls.layer import ReloadingContext, ServerContext
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration


@dataclass(frozen=True, slots=True)
class ManagedCertificates:
    """The parts of a member's certificate management that the caller has to start, serve and call."""

    reconciler: CertificateReconciler  # Start the reconciler when the member has caught up with the log.
    certificate_peers: CertificatePeers  # This answers requests on the peer port.
    confirmer: RevocationConfirmer  # This also answers requests on the peer port.
    methods: list[ServerMethod]  # The methods that the client ports serve.
    delete_user: DeleteUser  # The Auth service deletes users with this.
    become_voter: Callable[[], Awaitable[None]]  # A member that has joined by invitation calls this.


def build_certificates(
    member: Member,
    *,
    reconfiguration: Reconfiguration,
    random: Random,
    contexts: Sequence[ReloadingContext[Any]],
    seen: SeenClients,
    connected_clients: Callable[[], Iterable[bytes]],
    go_clients: Callable[[], Iterable[bytes]],
    renew: Callable[[], None],
    share: Callable[[], Awaitable[None]],
) -> ManagedCertificates:
    """Build the parts that manage the certificates of ``member`` with its cluster. Starts nothing, and reads no file.

    Args:
        random: generates the names of CAs.
        contexts: all of the member's TLS contexts.
        seen: collects the certificate of each connection to the client ports.
        connected_clients: returns the certificates of the open connections, in DER.
        go_clients: like ``connected_clients``, but only for the connections of Go programs.
        renew: renews the member's certificates that are due.
        share: copies the CA to the database of a standby, if there is one.
    """
    config = member.config
    member_id = member.cluster.member_id
    membership = member.cluster.membership
    registry = member.state.applier.registry
    until_readable = member.requests.reads.until_readable
    wall_s = member.host.wall_s

    def now() -> datetime:
        return date_of(wall_s())

    def clock_range() -> ClockRange:
        return clock_range_at(config, wall_s())

    files = OwnFiles(config)
    writer = RegistryWriter(applier=member.state.applier, proposer=member.requests.proposer, random=random)
    trust = TrustedAuthorities(registry=registry, files=files, excluded_because=why_not_managed(config))
    certificate_peers = CertificatePeers(
        member_id=member_id,
        membership=membership,
        peers=member.cluster.peers,
        registry=registry,
        files=files,
        trust=trust,
    )
    own = OwnCertificates(
        registry=registry,
        files=files,
        trust=trust,
        certificate_peers=certificate_peers,
        contexts=contexts,
        is_member=lambda: member_id in membership.members,
        renew=renew,
        share=share,
        clock_range=clock_range,
    )
    reporter = ProgressReporter(
        member_id=member_id,
        membership=membership,
        registry=registry,
        writer=writer,
        files=files,
        trust=trust,
        certificate_peers=certificate_peers,
        seen=seen,
        connected_clients=connected_clients,
        go_clients=go_clients,
        now=now,
    )
    rotator = CARotator(
        membership=membership,
        registry=registry,
        writer=writer,
        files=files,
        trust=trust,
        certificate_peers=certificate_peers,
        random=random,
        clock_range=clock_range,
        promote=reconfiguration.promote_here,
    )
    reconciler = CertificateReconciler(
        clock=member.reactor,
        wall_s=wall_s,
        is_leader=lambda: member.is_leader,
        until_readable=until_readable,
        registry=registry,
        files=files,
        trust=trust,
        certificate_peers=certificate_peers,
        own=own,
        reporter=reporter,
        rotator=rotator,
    )
    invitations = InvitationIssuer(
        client_urls=config.advertise_client_urls,
        peer_urls=config.initial_advertise_peer_urls,
        keyring=member.state.database.keyring,
        membership=membership,
        reconfiguration=reconfiguration,
        until_readable=until_readable,
        registry=registry,
        writer=writer,
        trust=trust,
        certificate_peers=certificate_peers,
        reconciler=reconciler,
        clock_range=clock_range,
    )
    enforcers = [context.enforcement for context in contexts if isinstance(context, ServerContext)]
    revoker = KeyRevoker(
        membership=membership,
        registry=registry,
        writer=writer,
        trust=trust,
        reporter=reporter,
        enforcers=enforcers,
        until_readable=until_readable,
    )
    confirmer = RevocationConfirmer(
        clock=member.reactor,
        member_id=member_id,
        applier=member.state.applier,
        when_applied=member.requests.apply_wait.when_applied,
        peers=member.cluster.peers,
        trust=trust,
        own=own,
        enforcers=enforcers,
        is_stopped=lambda: member.stopped,
        pause=reconciler.pause,
    )
    service = CertificateService(
        headers=response_headers(member),
        membership=membership,
        until_readable=until_readable,
        registry=registry,
        writer=writer,
        trust=trust,
        certificate_peers=certificate_peers,
        reporter=reporter,
        reconciler=reconciler,
        invitations=invitations,
        revoker=revoker,
        confirmer=confirmer,
        now=now,
        clock_range=clock_range,
    )
    promotion = partial(
        become_voter,
        clock=member.reactor,
        is_waiting=lambda: member.is_learner and not member.stopped,
        promote=partial(reconfiguration.promote, member_id, lambda: not member.stopped),
        until_readable=until_readable,
    )
    return ManagedCertificates(
        reconciler=reconciler,
        certificate_peers=certificate_peers,
        confirmer=confirmer,
        methods=service.methods(),
        delete_user=revoker.delete_user,
        become_voter=promotion,
    )
