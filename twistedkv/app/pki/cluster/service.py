"""The Certificates service, which only twistedkv has: invitations, renewals, revocations and a new CA.

A caller gets a certificate only with the name in its invitation or in its current certificate. The other methods need
an administrator's certificate as well as the root role, because any client can make itself root while authentication is
disabled.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from cryptography import x509
from google.protobuf.message import Message

from twistedkv.app.pki.cluster.invitations import InvitationIssuer
from twistedkv.app.pki.cluster.owncertificates import ProgressReporter
from twistedkv.app.pki.cluster.peers import CertificatePeers
from twistedkv.app.pki.cluster.reconciler import CertificateReconciler
from twistedkv.app.pki.cluster.records import RegistryWriter, id_of
from twistedkv.app.pki.cluster.revocation import KeyRevoker, RevocationConfirmer
from twistedkv.app.pki.cluster.rotation import name_of, notes_on_old_programs, waiting_for, with_restarts
from twistedkv.app.pki.cluster.trust import TrustedAuthorities, invalid, refusal
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.signing import TEMPORARY, is_due, is_signed_by
from twistedkv.errors import Code, RPCError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.pb.methods import ADOPT, INVITE, LIST_CERTIFICATES, REDEEM, RENEW, REVOKE, ROTATE
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.protocols.tls.issued import CLIENT_NAME, DER, INVITATION_NAME, PEER_NAME, PEM, SERVER_NAME, key_id_in
from twistedkv.server.replies import ResponseHeaders, replying
from twistedkv.state.auth.store import ROOT
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.members import Membership


@dataclass(kw_only=True, eq=False)
class CertificateService:
    """Implements the Certificates service.

    Args:
        until_readable: waits until this member has applied all changes that were acknowledged before.
    """

    headers: ResponseHeaders
    membership: Membership
    until_readable: Callable[[], Awaitable[object]]
    registry: CertificateRegistry
    writer: RegistryWriter
    trust: TrustedAuthorities
    certificate_peers: CertificatePeers
    reporter: ProgressReporter
    reconciler: CertificateReconciler
    invitations: InvitationIssuer
    revoker: KeyRevoker
    confirmer: RevocationConfirmer
    now: Callable[[], datetime]
    clock_range: Callable[[], ClockRange]

    def methods(self) -> list[ServerMethod]:
        """The methods of this service, for the method table."""
        serving = partial(replying, to_the_end=True)
        return [
            ServerMethod(INVITE, serving(self._invite)),
            ServerMethod(REDEEM, serving(self._redeem)),
            ServerMethod(RENEW, serving(self._renew)),
            ServerMethod(LIST_CERTIFICATES, serving(self._list)),
            ServerMethod(REVOKE, serving(self._revoke)),
            ServerMethod(ROTATE, serving(self._rotate)),
            ServerMethod(ADOPT, serving(self._adopt)),
        ]

    # --- for the holder of an invitation or a certificate --------------------------------------------

    async def _redeem(self, call: Call) -> bytes:
        request = pb.RedeemRequest.FromString(call.message)
        if call.peer.common_name != INVITATION_NAME:
            raise RPCError(Code.PERMISSION_DENIED, "twistedkv: this call needs the certificate of an invitation")
        presented = x509.load_der_x509_certificate(call.peer.certificate)
        return self._encoded(await self.invitations.redeem(presented, request))

    async def _renew(self, call: Call) -> bytes:
        """Issue the caller's certificate again. The registry learns of the new one when the caller connects with it."""
        request = pb.RenewRequest.FromString(call.message)
        await self.until_readable()
        self.trust.check_manageable()
        if not call.peer.certificate or call.peer.common_name in (SERVER_NAME, PEER_NAME, INVITATION_NAME):
            raise RPCError(Code.PERMISSION_DENIED, "twistedkv: only the certificate of a client can be renewed")
        old = x509.load_der_x509_certificate(call.peer.certificate)
        issuer = self.trust.issuer(for_client=True)
        now = self.now()
        if id_of(old) in self.registry.revoked or old.not_valid_after_utc <= now:
            raise refusal("this certificate was revoked or has expired; ask for a new invitation")
        if not any(is_signed_by(old, ca) for ca in self.trust.authorities()):
            raise refusal("this certificate is not from the cluster's own CA; renew it where it was issued")
        response = pb.RenewResponse(authorities=self.trust.authorities_pem())
        end = old.not_valid_after_utc if TEMPORARY in old.subject else None
        if request.is_forced or (end is None and is_due(old, now)) or not is_signed_by(old, issuer.certificate):
            new = issuer.issue(old.subject, old.public_key(), self.clock_range(), end=end)
            response.certificate = new.public_bytes(PEM)
        return self._encoded(response)

    # --- for administrators --------------------------------------------------------------------------

    async def _invite(self, call: Call) -> bytes:
        request = pb.InviteRequest.FromString(call.message)
        self._check_administrator(call)
        invitation = await self.invitations.invite(request)
        return self._encoded(pb.InviteResponse(invitation=invitation))

    async def _list(self, call: Call) -> bytes:
        self._check_administrator(call)
        await self.until_readable()
        recorded = self.registry.all_issued() if self.trust.is_managed else []
        latest = {issued.key: issued for issued in (*recorded, *self.reporter.unrecorded())}
        return self._status(latest.values())

    async def _revoke(self, call: Call) -> bytes:
        request = pb.RevokeRequest.FromString(call.message)
        self._check_administrator(call)
        await self.until_readable()
        if not self.trust.is_managed:
            await self.reconciler.begin()
        with self.revoker.sparing(call.peer, self.revoker.selected(request)):
            revoked = await self.revoker.revoke(request)
            return self._status(revoked, await self.confirmer.collect())

    async def _rotate(self, call: Call) -> bytes:
        request = pb.RotateRequest.FromString(call.message)
        self._check_administrator(call)
        await self.reconciler.begin()
        if request.are_restarted:
            if self.registry.authority.stage == pb.STEADY:
                raise refusal("the CA is not being replaced; run the command without --restarted to begin that")
            await self.writer.propose(
                [with_restarts(self.registry, self.membership.listed(), self.clock_range().reached)]
            )
        elif not request.finishes and not request.is_forced:
            # Members that do not follow the registry would never trust the new CA.
            await self.certificate_peers.check(self.certificate_peers.outsiders())
            await self.reconciler.rotate()
        elif self.registry.authority.stage != pb.STEADY:
            record = pb.Record(authority=self.registry.authority)
            record.authority.finishes = True
            record.authority.is_forced |= request.is_forced
            await self.writer.propose([record])
        return self._status(())

    async def _adopt(self, call: Call) -> bytes:
        request = pb.AdoptRequest.FromString(call.message)
        self._check_administrator(call)
        try:
            await self.reconciler.begin(request.private_key)
        except ValueError as error:
            raise invalid(f"the CA cannot be used: {error}") from error
        return self._status(())

    def _check_administrator(self, call: Call) -> None:
        self.trust.check_manageable()
        if key_id_in(call.peer.certificate) in self.registry.revoked:  # The caller's connection is about to be closed.
            raise RPCError(Code.PERMISSION_DENIED, "twistedkv: this certificate was revoked")
        if call.peer.user != ROOT and call.peer.common_name not in (CLIENT_NAME, ROOT):
            raise RPCError(
                Code.PERMISSION_DENIED,
                "twistedkv: this needs an administrator's certificate; run the command on a member's machine, or log "
                "in with an invitation from `tkv user invite root`",
            )

    # --- responses -----------------------------------------------------------------------------------

    def _status(self, issued: Iterable[pb.Issued], confirmations: Iterable[pb.Confirmation] = ()) -> bytes:
        response = pb.RegisterResponse(issued=issued, confirmations=confirmations)
        if self.trust.is_managed:
            reached = self.clock_range().reached
            awaited = waiting_for(self.registry, self.membership.listed(), self.certificate_peers.connected(), reached)
            response.authority.CopyFrom(self.registry.authority)
            response.waiting_for.extend(awaited)
            response.notes.extend(notes_on_old_programs(self.registry, reached))
            response.outsiders.extend(name_of(member) for member in self.certificate_peers.outsiders())
        else:
            response.authority.certificates.extend(ca.public_bytes(DER) for ca in self.trust.authorities())
        return self._encoded(response)

    def _encoded(self, response: Message) -> bytes:
        return self.headers.at(0) + response.SerializeToString()
