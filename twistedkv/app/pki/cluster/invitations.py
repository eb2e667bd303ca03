"""Issues invitations, and exchanges them for the certificates of a user or a new member.

An invitation is a certificate that is valid for an hour, and for a single call. Its record in the registry has the name
that its holder gets. The first redemption binds it to the holder's keys. The same keys can redeem it again, in case the
response was lost.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

from twistedkv.app.pki.cluster.peers import CertificatePeers
from twistedkv.app.pki.cluster.reconciler import CertificateReconciler
from twistedkv.app.pki.cluster.records import INVITATIONS, RegistryWriter, described, id_of
from twistedkv.app.pki.cluster.rotation import name_of
from twistedkv.app.pki.cluster.trust import TrustedAuthorities, invalid, refusal
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.signing import LEAF_DAYS, TEMPORARY, date_of, subject_names, subject_of
from twistedkv.config.addresses import is_local
from twistedkv.config.urls import MemberURL, parse_url
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.protocols.tls.certificates import key_id
from twistedkv.protocols.tls.issued import CLIENT_NAME, DER, INVITATION_NAME, INVITED, PEER_NAME, PEM, SERVER_NAME
from twistedkv.server.bootstrap.plan import lacks_key
from twistedkv.server.membership.names import InvitedNames
from twistedkv.server.membership.reconfiguration import Reconfiguration, parse_peer_urls
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.storage.keyring import Keyring

INVITATION_LIFE: Final = timedelta(hours=1)

# The common names of a member's certificates, in the order of its signing requests.
_MEMBER_NAMES: Final = (SERVER_NAME, PEER_NAME, CLIENT_NAME)
_MAX_NAME_BYTES: Final = 64  # RFC 5280, ub-common-name
_PUBLIC_KEY_BYTES: Final = 32  # The size of an Ed25519 public key.
_MAX_ENDPOINTS: Final = 3  # The maximum number of endpoints in a token.
_USED: Final = "this invitation was already used; ask for a new one, for a lost member with `tkv member replace`"


class InvitationIssuer:
    """Issues and redeems invitations on a member. The service has checked who the caller is.

    Args:
        client_urls, peer_urls: the URLs that this member advertises.
        keyring: None if this member does not encrypt its data.
        until_readable: waits until this member has applied all changes that were acknowledged before.
        clock_range: returns the range of the true time.
    """

    def __init__(
        self,
        *,
        client_urls: Sequence[MemberURL],
        peer_urls: Sequence[MemberURL],
        keyring: Keyring | None,
        membership: Membership,
        reconfiguration: Reconfiguration,
        until_readable: Callable[[], Awaitable[object]],
        registry: CertificateRegistry,
        writer: RegistryWriter,
        trust: TrustedAuthorities,
        certificate_peers: CertificatePeers,
        reconciler: CertificateReconciler,
        clock_range: Callable[[], ClockRange],
    ) -> None:
        self._own_client_urls = client_urls
        self._own_peer_urls = peer_urls
        self._keyring = keyring
        self._membership = membership
        self._reconfiguration = reconfiguration
        self._until_readable = until_readable
        self._registry = registry
        self._writer = writer
        self._trust = trust
        self._certificate_peers = certificate_peers
        self._reconciler = reconciler
        self._clock_range = clock_range
        self._names = InvitedNames(membership=membership, registry=registry)

    # --- inviting ------------------------------------------------------------------------------------

    async def invite(self, request: pb.InviteRequest) -> pb.Invitation:
        """Record an invitation, and return it. Its secret is missing, because only the caller has that."""
        _check_name(request.name)
        if len(request.public_key) != _PUBLIC_KEY_BYTES:
            raise invalid("an invitation needs an Ed25519 key")
        if request.ttl > (0 if request.is_member else LEAF_DAYS * 86_400):
            raise invalid(f"only the invitation of a user can have a TTL, of at most {LEAF_DAYS} days")
        if request.is_member:
            await self._prepare_for_member(request)
        await self._reconciler.begin()
        # An etcd member would accept the invitation as a client's certificate.
        await self._certificate_peers.check(self._certificate_peers.outsiders())
        if request.ttl:
            await self._certificate_peers.check(self._membership.listed(), needs_ttl=True)

        public_key = Ed25519PublicKey.from_public_bytes(request.public_key)
        # Only the clock counts here: an invitation that allowed for a wrong clock could be a valid secret for years.
        now, ttl = self._clock_range().now, timedelta(seconds=request.ttl)
        life = min(INVITATION_LIFE, ttl or INVITATION_LIFE)
        certificate = self._trust.issuer(for_client=True).invite(public_key, now, life)
        issued = described(certificate)
        issued.access_ends = int((now + ttl).timestamp()) if ttl else 0
        issued.name, issued.promotes = request.name, request.promotes
        issued.use = pb.Issued.MEMBER_INVITATION if request.is_member else pb.Issued.USER_INVITATION
        if self._registry.issued(issued.key) is not None:
            raise invalid("an invitation needs a new key")
        await self._writer.propose([pb.Record(issued=issued), *self._names.supersede(issued)])
        return pb.Invitation(
            name=request.name,
            is_member=request.is_member,
            endpoints=self._client_urls()[:_MAX_ENDPOINTS],
            pins=[bytes.fromhex(id_of(ca)) for ca in self._trust.authorities()],
            certificate=certificate.public_bytes(DER),
            access_ends=issued.access_ends,
        )

    async def _prepare_for_member(self, request: pb.InviteRequest) -> None:
        """Check that the name is free, and that a new member can reach this one."""
        await self._until_readable()
        members = self._membership.listed()
        self._names.check_unpublished(request.name)
        if not request.allows_loopback and self._is_only_local():
            raise refusal(
                "other machines cannot reach this member, which listens only on loopback; restart it with --address "
                "and its IP address, or use `tkv member invite NAME --local` for a member on this machine"
            )
        # A single member may have got its address only at a restart, so the cluster still has the old one.
        peer_urls = [str(url) for url in self._own_peer_urls]
        if len(members) == 1 and set(members[0].peer_urls) != set(peer_urls):
            await self._reconfiguration.update(members[0].id, peer_urls)

    def _is_only_local(self) -> bool:
        """Whether other machines can reach no peer URL, or no client URL at which to redeem the invitation."""
        client_urls = [parse_url(url) for url in self._client_urls()]
        return all(map(is_local, self._own_peer_urls)) or all(map(is_local, client_urls))

    # --- redeeming -----------------------------------------------------------------------------------

    async def redeem(self, presented: x509.Certificate, request: pb.RedeemRequest) -> pb.RedeemResponse:
        """Issue the certificates for an invitation. A member is also added to the cluster, as a learner.

        Args:
            presented: the invitation's certificate, with which the caller has connected.
        """
        await self._until_readable()
        self._trust.check_manageable()
        invitation = self._open_invitation(presented)
        is_member = invitation.use == pb.Issued.MEMBER_INVITATION
        keys = _proven_keys(request.requests, is_member=is_member)
        key_ids = [key_id(key) for key in keys]
        if invitation.redeemed_by not in ("", " ".join(key_ids)):
            raise refusal(_USED)
        self._check_not_revoked(key_ids)
        if is_member:
            self._check_encryption_key(request)

        # Signing comes first, so that an invalid request does not use the invitation up.
        certificates = self._for_member(keys, request) if is_member else [self._for_user(keys[0], invitation)]
        if not invitation.redeemed_by:
            await self._bind(invitation, key_ids, request.peer_urls)
        member = await self._add_member(request, key_ids[0], invitation.name) if is_member else None
        self._check_not_revoked([invitation.key, *key_ids])  # A key may have been revoked while this call was waiting.
        await self._record(invitation.key, certificates, member)

        response = pb.RedeemResponse(
            certificates=[certificate.public_bytes(PEM) for certificate in certificates],
            authorities=self._trust.authorities_pem(),
            client_urls=self._client_urls(),
        )
        if is_member:
            response.peer_urls.extend(url for voter in self._membership.voters() for url in voter.peer_urls)
            response.max_learners = self._membership.max_learners
        return response

    def _open_invitation(self, presented: x509.Certificate) -> pb.Issued:
        """The record of an invitation that is neither revoked nor expired."""
        invitation = self._registry.issued(id_of(presented))
        if invitation is None or invitation.is_revoked or invitation.use not in INVITATIONS:
            raise refusal("this invitation was revoked, or is for another cluster; ask for a new one")
        if invitation.expires <= self._clock_range().now.timestamp():
            raise refusal("this invitation has expired; ask for a new one")
        return invitation

    def _check_not_revoked(self, key_ids: Iterable[str]) -> None:
        if not self._registry.revoked.isdisjoint(key_ids):
            raise refusal(_USED)

    def _check_encryption_key(self, request: pb.RedeemRequest) -> None:
        """Refuse a new member that lacks the current encryption key.

        The current key may be any of the new member's keys, because during a rotation it need not be the first.
        """
        if self._keyring is None:
            return
        key, theirs = self._keyring.current, request.encryption_keys.split()
        if key not in theirs:
            raise refusal(f"{lacks_key(key, theirs)}; the invitation is still valid")

    def _for_user(self, key: CertificatePublicKeyTypes, invitation: pb.Issued) -> x509.Certificate:
        end = date_of(invitation.access_ends) if invitation.access_ends else None
        subject = subject_of(invitation.name, INVITED, *([TEMPORARY] if end else []))
        return self._trust.issuer(for_client=True).issue(subject, key, self._clock_range(), end=end)

    def _for_member(
        self, keys: Sequence[CertificatePublicKeyTypes], request: pb.RedeemRequest
    ) -> list[x509.Certificate]:
        if not all(parse_url(url).secure for url in parse_peer_urls(request.peer_urls)):
            raise invalid("the peer URLs of an invited member must begin with https://")
        try:
            hosts = subject_names(request.hosts)
        except ValueError as error:
            raise invalid(f"invalid host: {error}") from error
        certificates = []
        for name, key in zip(_MEMBER_NAMES, keys, strict=True):
            is_client = name == CLIENT_NAME
            issuer = self._trust.issuer(for_client=is_client)
            certificates.append(
                issuer.issue(subject_of(name), key, self._clock_range(), hosts=() if is_client else hosts)
            )
        return certificates

    async def _bind(self, invitation: pb.Issued, key_ids: Sequence[str], peer_urls: Sequence[str]) -> None:
        """Reserve the invitation for these keys. Of several callers at the same time, only one succeeds."""
        are_distinct = len(set(key_ids)) == len(key_ids)
        are_unknown = all(self._registry.issued(key) is None for key in key_ids)
        if not (are_distinct and are_unknown):  # The caller would take over somebody else's record.
            raise invalid("an invitation needs new keys")
        bound = pb.Record(issued=invitation)
        bound.issued.redeemed_by = " ".join(key_ids)
        await self._writer.propose(
            [bound, *self._names.claim(invitation, peer_urls, self._clock_range().now.timestamp())]
        )

    async def _add_member(self, request: pb.RedeemRequest, server_key_id: str, name: str) -> MemberInfo:
        """Add a learner, unless an administrator or an earlier attempt with the same keys has done so."""
        urls = parse_peer_urls(request.peer_urls)
        with_same_urls = [member for member in self._membership.listed() if set(member.peer_urls) == set(urls)]
        recorded = self._registry.issued(server_key_id)
        if recorded is not None:  # An earlier attempt has lost only its response.
            member = self._membership.members.get(recorded.member)
        elif with_same_urls:  # An earlier attempt may have ended between adding the learner and recording its keys.
            member = with_same_urls[0]
        else:  # The member may have been added for another address.
            member = self._membership.members.get(request.member)

        if member is None:
            added = await self._reconfiguration.add(urls, is_learner=True)
            member = added.member
        elif member.name:  # The member has been started.
            is_used = recorded is not None or member not in with_same_urls
            raise refusal(
                _USED
                if is_used
                else f"{name_of(member)} has the peer URL {urls[0]}; use another --address, or remove that member first"
            )
        elif member not in with_same_urls:
            await self._reconfiguration.update(member.id, urls)
        return MemberInfo(member.id, tuple(urls), name)

    async def _record(
        self, invitation_key: str, certificates: Sequence[x509.Certificate], member: MemberInfo | None
    ) -> None:
        issued = [described(certificate, member) for certificate in certificates]
        # A revocation cannot know the new keys yet. With the invitation's record in it, this entry fails after a
        # revocation.
        invitation = self._registry.issued(invitation_key)
        if invitation is not None:
            issued.insert(0, invitation)
        await self._writer.propose([pb.Record(issued=record) for record in issued])

    def _client_urls(self) -> list[str]:
        """The URLs with TLS of all voters, this member's first."""
        urls = [str(url) for url in self._own_client_urls]
        for voter in self._membership.voters():
            urls += voter.client_urls
        return [url for url in dict.fromkeys(urls) if url.startswith("https://")]


def _check_name(name: str) -> None:
    is_reserved = name in (*_MEMBER_NAMES, INVITATION_NAME)
    if is_reserved or not name.isprintable() or not 0 < len(name.encode()) <= _MAX_NAME_BYTES:
        raise invalid(f"no certificate can have the name {name!r}")


def _proven_keys(requests: Sequence[bytes], *, is_member: bool) -> list[CertificatePublicKeyTypes]:
    """The public keys in signing requests, whose signatures prove that the caller has the private ones."""
    count = len(_MEMBER_NAMES) if is_member else 1
    try:
        # One more request is enough to detect that there are too many.
        parsed = [x509.load_der_x509_csr(der) for der in requests[: count + 1]]
        if len(parsed) == count and all(csr.is_signature_valid for csr in parsed):
            return [csr.public_key() for csr in parsed]
    except (ValueError, UnsupportedAlgorithm) as error:
        raise invalid(f"invalid signing request: {error}") from error
    invited = "a member" if is_member else "a user"
    raise invalid(f"this invitation is for {invited}, and needs {count} signed requests")
