"""Revokes keys for ``tkv certs revoke`` and for the deletion of a user, and finds out which members refuse them.

Nothing here waits for the reconciler once the registry exists, because a step of the reconciler may hang.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from cryptography import x509
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IReactorTime

from twistedkv.app.pki.cluster.owncertificates import OwnCertificates, ProgressReporter
from twistedkv.app.pki.cluster.records import RegistryWriter, described, for_one_entry, id_of, in_fixed_order
from twistedkv.app.pki.cluster.rotation import name_of
from twistedkv.app.pki.cluster.trust import TrustedAuthorities, invalid, refusal
from twistedkv.app.pki.files.signing import is_signed_by
from twistedkv.errors import KVError, StoppedError
from twistedkv.pb.certificates_pb2 import Confirmation, Issued, RevokeRequest
from twistedkv.protocols.http import ERROR_TEXT, CompleteResponse, error_text
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.tls.issued import CA_NAME, CLIENT_NAME, key_id_in
from twistedkv.protocols.tls.refusals import ConnectionOrigin, RevocationEnforcer
from twistedkv.scheduling.deferreds import all_of
from twistedkv.server.auth.earlycalls import WhenApplied
from twistedkv.server.peersite import PeerRequest, PeerSite
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.certificates import CertificateRegistry, RegistryChangedError, revocation
from twistedkv.state.cluster.members import MemberInfo, Membership

# This path is on the peer port. The body of a request is a log index, in decimal.
CONFIRM_PATH: Final = "/twistedkv/certificates/revoked"
CONFIRM_S: Final = 10.0  # How long a member has to confirm.

_RETRY_S: Final = 0.5
_MIN_ID: Final = 8  # The minimum length of a prefix that selects a key by its ID.
_MAX_INDEX_DIGITS: Final = 20
_USES_OF_USERS: Final = (Issued.CLIENT, Issued.USER_INVITATION)

# The outcome for each HTTP status of a member's answer. After any other status, the member is asked again.
_OUTCOMES: Final = {
    200: Confirmation.CONFIRMED,
    404: Confirmation.EARLIER_RELEASE,
    409: Confirmation.NOT_FOLLOWING,
}


@dataclass(kw_only=True, eq=False)
class KeyRevoker:
    """Decides which keys a request means, and revokes them in the registry.

    Args:
        enforcers: close the connections with revoked keys on the member's ports.
        until_readable: waits until this member has applied all changes that were acknowledged before.
    """

    membership: Membership
    registry: CertificateRegistry
    writer: RegistryWriter
    trust: TrustedAuthorities
    reporter: ProgressReporter
    enforcers: Sequence[RevocationEnforcer]
    until_readable: Callable[[], Awaitable[object]]

    async def revoke(self, request: RevokeRequest) -> list[Issued]:
        """Revoke what :meth:`selected` returns. Returns those records, also the ones that were revoked before."""
        return await self._revoke_all(partial(self.selected, request))

    async def delete_user(
        self, name: str, caller: CallPeer, check: Callable[[], None], delete: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        """See :class:`~twistedkv.api.services.auth.DeleteUser`.

        The revocation comes first in the log, so no member ever has the valid certificate of a deleted user. It is an
        entry of its own, because members of earlier releases must apply the deletion in the same way.
        """
        await self.until_readable()  # Another member may just have invited the user.
        of_user = partial(self._of_user, name)
        with self.sparing(caller, of_user()):
            if of_user():
                check()  # A deletion that is refused must not revoke anything.
                await self._revoke_all(of_user)
            response = await delete()
            await self._revoke_all(of_user)  # An invitation may have been recorded between the two entries.
        return response

    @contextmanager
    def sparing(self, caller: CallPeer, issued: Sequence[Issued]) -> Iterator[None]:
        """Keep the caller's connection open for the response if its own key is about to be revoked.

        That happens only once for a key. Otherwise its holder could stay connected by repeating the call.
        """
        own_key = key_id_in(caller.certificate)
        with ExitStack() as stack:
            if any(record.key == own_key and not record.is_revoked for record in issued):
                for enforcer in self.enforcers:
                    stack.enter_context(
                        enforcer.sparing(ConnectionOrigin(caller.host, caller.port, caller.certificate))
                    )
            yield

    async def _revoke_all(self, select: Callable[[], list[Issued]]) -> list[Issued]:
        while True:  # More records may match after each entry, for example if an invitation was redeemed meanwhile.
            selected = select()
            left = in_fixed_order(issued for issued in selected if not issued.is_revoked)
            if not left:
                return selected
            # A renewal has changed a record. Try again, so that its key does not escape the revocation.
            with suppress(RegistryChangedError):
                await self.writer.propose([revocation(issued) for issued in for_one_entry(left)])

    # --- what a revocation names ---------------------------------------------------------------------

    def selected(self, request: RevokeRequest) -> list[Issued]:
        """The records that the request names, whether they are revoked or not.

        Raises:
            RPCError: there are none, or they must not be revoked.
        """
        known = self._known()
        if request.certificate:
            found = [self._by_certificate(request.certificate, known)]
        else:
            with_name = [issued for issued in known.values() if issued.name == request.name]
            if with_name:
                return self._without_members(with_name)
            found = _by_id(request.name, known)
        for issued in found:
            self._check_dispensable(issued)
        return found

    def _known(self) -> dict[str, Issued]:
        """The records by key, with those that this member has not yet written."""
        unrecorded = self.reporter.unrecorded() if self.trust.is_managed else []
        return {issued.key: issued for issued in (*unrecorded, *self.registry.all_issued())}

    def _of_user(self, name: str) -> list[Issued]:
        # The administrators' certificates have this name, and do not depend on a user of that name.
        if name == CLIENT_NAME:
            return []
        with_name = [issued for issued in self._known().values() if issued.name == name]
        return [issued for issued in with_name if issued.use in _USES_OF_USERS and not issued.member]

    def _without_members(self, with_name: list[Issued]) -> list[Issued]:
        """Leave out the keys of current members. A name never selects them, because a user may have the same name."""
        members = self.membership.members
        others = [issued for issued in with_name if issued.member not in members and not self._member_using(issued)]
        # If only the member's used invitation is left, the member was meant.
        if len(others) < len(with_name) and all(issued.redeemed_by for issued in others):
            raise refusal(
                f"{with_name[0].name} is a member, and `tkv member remove` revokes its certificates; to revoke only "
                "its client.crt, give that file or its ID from `tkv certs list`"
            )
        return others

    def _by_certificate(self, content: bytes, known: dict[str, Issued]) -> Issued:
        try:
            certificate = x509.load_der_x509_certificate(content)
            given = described(certificate)
        except ValueError as error:
            raise invalid("this is not a certificate") from error
        authorities = self.trust.authorities()
        if any(given.key == id_of(ca) for ca in authorities):
            raise refusal("this is the certificate of the CA; `tkv certs rotate-ca` replaces it")
        if given.key in known:
            return known[given.key]
        if given.issuer.startswith(CA_NAME) and not any(is_signed_by(certificate, ca) for ca in authorities):
            raise refusal("this certificate is from another cluster, or from a CA that was replaced")
        return given

    def _check_dispensable(self, issued: Issued) -> None:
        """Refuse the server or peer key that a member uses.

        Without its peer key, the member would be cut off before it could report a new one. And clients do not check
        whether a server's key is revoked, so they would go on accepting it.
        """
        member = self._member_using(issued)
        if member is not None and issued.use in (Issued.SERVER, Issued.PEER):
            file = "server.key" if issued.use == Issued.SERVER else "peer.key"
            raise refusal(
                f"{name_of(member)} uses this key; stop it, delete its pki/{file}, start it, and try again, or run "
                "`tkv member remove`; if others may have read its disk, also run `tkv certs rotate-ca`"
            )

    def _member_using(self, issued: Issued) -> MemberInfo | None:
        """A current member that uses this key, or that has got it and has not reported yet."""
        for member in self.membership.listed():
            is_joining = issued.member == member.id and not self.registry.has_reported(member.id)
            if is_joining or issued.key in self.registry.progress(member.id).keys:
                return member
        return None


def _by_id(beginning: str, known: dict[str, Issued]) -> list[Issued]:
    is_id = len(beginning) >= _MIN_ID
    found = [issued for key, issued in known.items() if is_id and key.startswith(beginning.lower())]
    if not found:
        raise refusal(f"no member has seen a certificate of {beginning!r}; see `tkv certs list`, or name its file")
    return found


@dataclass(kw_only=True, eq=False)
class RevocationConfirmer:
    """Asks all members to enforce the revocations at once, and does so when another member asks.

    Args:
        enforcers: close the connections with revoked keys on the member's ports.
        is_stopped: whether the member has stopped.
        pause: waits for the given number of seconds, and fails as soon as the member stops.
    """

    clock: IReactorTime
    member_id: int
    applier: Applier
    when_applied: WhenApplied
    peers: PeerTransport
    trust: TrustedAuthorities
    own: OwnCertificates
    enforcers: Sequence[RevocationEnforcer]
    is_stopped: Callable[[], bool]
    pause: Callable[[float], Awaitable[None]]

    def serve(self, site: PeerSite) -> None:
        """Answer the other members' requests to enforce the revocations."""
        site.add("POST", CONFIRM_PATH, self._answer)

    async def collect(self) -> list[Confirmation]:
        """Whether each member enforces the revocations that this one has applied. Takes up to :data:`CONFIRM_S`.

        A member that has never started is left out, because it catches up with the log before it serves clients.
        """
        members = [member for member in self.applier.membership.listed() if member.name or member.id == self.member_id]
        index = self.applier.applied_index
        outcomes = await all_of([Deferred.fromCoroutine(self._outcome(member.id, index)) for member in members])
        return [
            Confirmation(member=name_of(member), outcome=outcome, client_urls=member.client_urls)
            for member, outcome in zip(members, outcomes, strict=True)
        ]

    async def _outcome(self, member_id: int, index: int) -> Confirmation.Outcome:
        if member_id == self.member_id:
            await self._enforce()
            return Confirmation.CONFIRMED
        end_s = self.clock.seconds() + CONFIRM_S
        while True:
            outcome = await self._ask(member_id, index, end_s - self.clock.seconds())
            if outcome != Confirmation.NO_ANSWER or self.clock.seconds() + 2 * _RETRY_S >= end_s:
                return outcome
            await self.pause(_RETRY_S)

    async def _ask(self, member_id: int, index: int, timeout_s: float) -> Confirmation.Outcome:
        try:
            reply = await self.peers.ask(
                member_id, "POST", CONFIRM_PATH, b"%d" % index, timeout_s=max(timeout_s, _RETRY_S)
            )
        except CancelledError:
            raise
        except ConnectionRefusedError:
            return Confirmation.PORT_CLOSED
        except Exception:  # This covers any other network error.
            return Confirmation.NO_ANSWER
        return _OUTCOMES.get(reply.status, Confirmation.NO_ANSWER)

    async def _answer(self, request: PeerRequest) -> CompleteResponse:
        if not request.body.isdigit() or len(request.body) > _MAX_INDEX_DIGITS:
            return error_text(400, "invalid index")
        applied: Deferred[None] = Deferred()
        self.when_applied(int(request.body), partial(applied.callback, None), applied.errback)
        try:
            await applied
            await self._enforce()
        except KVError as error:
            return error_text(503, error.text)
        if self.trust.excluded_because:  # The ports of such a member may not close connections.
            return error_text(409, self.trust.excluded_because)
        return CompleteResponse(200, ERROR_TEXT, b"")

    async def _enforce(self) -> None:
        self.own.refuse_revoked()
        for enforcer in self.enforcers:
            await enforcer.run()
        if self.is_stopped():  # Stopping has interrupted the check, and open calls may still be answered.
            raise StoppedError
