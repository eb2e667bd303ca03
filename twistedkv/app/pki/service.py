"""The Certificates service, which only twistedkv has: invitations, renewals, revocations and a new CA.

A caller gets a certificate only with the name in its invitation or in its current certificate. The other methods need
an administrator's certificate as well as the root role, because any client can make itself root while authentication is
disabled.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import timedelta
from functools import partial
from ipaddress import ip_address
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from google.protobuf.message import Message
from twisted.internet.task import deferLater

from twistedkv.api.services.builder import response_headers
from twistedkv.api.services.replies import replying
from twistedkv.app.pki.keeper import INTERVAL_S, Keeper, described
from twistedkv.app.pki.others import refusal
from twistedkv.app.pki.rotation import INVITATIONS, MAX_RECORDS, name_of, waiting_for
from twistedkv.app.pki.signing import is_due, is_signed_by, subject_names, subject_of
from twistedkv.config.urls import parse_url
from twistedkv.errors import Code, RPCError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.pb.methods import ADOPT, INVITE, LIST_CERTIFICATES, REDEEM, RENEW, REVOKE, ROTATE
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.protocols.tls.certificates import key_id
from twistedkv.protocols.tls.issued import CLIENT_NAME, DER, INVITATION_NAME, INVITED, PEER_NAME, PEM, SERVER_NAME
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration, parse_peer_urls
from twistedkv.state.auth.store import ROOT
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.cluster.register import revocation

INVITATION_LIFE: Final = timedelta(hours=1)

_OWN_NAMES: Final = (SERVER_NAME, PEER_NAME, CLIENT_NAME)  # of a member's certificates, in the order of its requests
_MAX_NAME_BYTES: Final = 64  # RFC 5280, ub-common-name
_MAX_ENDPOINTS: Final = 3  # in a token
_MIN_ID: Final = 8  # characters of a key's ID
_REPORT_CHECKS: Final = 6  # of the keeper, until the members that run have reported
_USED: Final = "this invitation was already used; ask for a new one"


class CertificateService:
    """All methods of the service."""

    def __init__(self, member: Member, keeper: Keeper, reconfiguration: Reconfiguration) -> None:
        self._member = member
        self._keeper = keeper
        self._register = keeper.register
        self._membership = member.cluster.membership
        self._reconfiguration = reconfiguration
        self._until_readable = member.requests.reads.until_readable
        self._headers = response_headers(member)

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

    # --- invitations --------------------------------------------------------------------------------------------------

    async def _invite(self, call: Call) -> bytes:
        request = pb.InviteRequest.FromString(call.message)
        self._check_administrator(call)
        name, keeper = request.name, self._keeper
        if name in (*_OWN_NAMES, INVITATION_NAME) or not (
            name.isprintable() and 0 < len(name.encode()) <= _MAX_NAME_BYTES
        ):
            raise _invalid(f"no certificate can have the name {name!r}")
        if len(request.public_key) != 32:
            raise _invalid("an invitation needs an Ed25519 key")
        if request.is_member:
            await self._prepare_for_member(request)
        await self._begin()
        await keeper.others.check(self._outsiders())  # etcd would take the invitation for a client's certificate
        public_key = Ed25519PublicKey.from_public_bytes(request.public_key)
        certificate = keeper.issuer(for_client=True).invite(public_key, keeper.now, INVITATION_LIFE)
        issued = described(certificate)
        issued.name, issued.use = name, INVITATIONS[request.is_member]
        if self._register.issued(issued.key):
            raise _invalid("an invitation needs a new key")
        await keeper.propose([pb.Record(issued=issued)])
        invitation = pb.Invitation(
            name=name,
            is_member=request.is_member,
            endpoints=self._client_urls()[:_MAX_ENDPOINTS],
            pins=[bytes.fromhex(key_id(each.public_key())) for each in keeper.authorities()],
            certificate=certificate.public_bytes(DER),
        )
        return self._encoded(pb.InviteResponse(invitation=invitation))

    async def _prepare_for_member(self, request: pb.InviteRequest) -> None:
        """Check that a new member can reach this one. A single member may have got its address only at a restart."""
        await self._until_readable()
        config, members = self._member.config, self._membership.listed()
        if any(each.name.partition("@")[0] == request.name for each in members):
            raise refusal(f"the cluster already has a member {request.name}; choose another name, or remove it first")
        peer_urls = [str(url) for url in config.initial_advertise_peer_urls]
        if not request.allows_loopback and (_are_loopback(peer_urls) or _are_loopback(self._client_urls())):
            raise refusal(
                "other machines cannot reach this member, which listens only on loopback; restart it with --address "
                "and its IP address, or use `member invite --local` for a member on this machine"
            )
        if len(members) == 1 and set(members[0].peer_urls) != set(peer_urls):
            await self._reconfiguration.update(members[0].id, peer_urls)

    async def _redeem(self, call: Call) -> bytes:
        """Issue the certificates for an invitation. The same keys get them again, in case the response was lost."""
        request, keeper = pb.RedeemRequest.FromString(call.message), self._keeper
        if call.peer.common_name != INVITATION_NAME:
            raise RPCError(Code.PERMISSION_DENIED, "twistedkv: this call needs the certificate of an invitation")
        await self._until_readable()
        keeper.check_applies()
        invitation = self._register.issued(_key_of(call))
        if invitation is None or invitation.is_revoked or invitation.use not in INVITATIONS:
            raise refusal("this invitation was revoked, or is for another cluster; ask for a new one")
        if invitation.expires <= keeper.now.timestamp():
            raise refusal("this invitation has expired; ask for a new one")
        is_member = invitation.use == pb.Issued.MEMBER_INVITATION
        keys = _proven_keys(request.requests, len(_OWN_NAMES) if is_member else 1)
        ids = [key_id(each) for each in keys]
        if invitation.redeemed_by not in ("", " ".join(ids)) or self._register.revoked.intersection(ids):
            raise refusal(_USED)
        certificates = self._for_member(keys, request) if is_member else [self._for_user(keys[0], invitation.name)]
        if not invitation.redeemed_by:
            if len(set(ids)) < len(ids) or any(map(self._register.issued, ids)):
                raise _invalid("an invitation needs new keys")
            redeemed = pb.Record(issued=invitation)
            redeemed.issued.redeemed_by = " ".join(ids)
            await keeper.propose([redeemed])
        member = await self._add_member(request.peer_urls, ids[0], invitation.name) if is_member else None
        if self._register.revoked.intersection([invitation.key, *ids]):  # meanwhile
            raise refusal(_USED)
        # With the invitation's record, this fails if a revocation, which cannot know these keys yet, comes first.
        issued = [self._register.issued(invitation.key), *(described(each, member) for each in certificates)]
        await keeper.propose(pb.Record(issued=each) for each in issued if each)
        response = pb.RedeemResponse(
            certificates=[each.public_bytes(PEM) for each in certificates],
            authorities=self._authorities(),
            client_urls=self._client_urls(),
        )
        if member:
            response.peer_urls.extend(url for each in self._membership.voters() for url in each.peer_urls)
            response.max_learners = self._membership.max_learners
        return self._encoded(response)

    def _for_user(self, key: CertificatePublicKeyTypes, name: str) -> x509.Certificate:
        return self._keeper.issuer(for_client=True).issue(subject_of(name, INVITED), key, self._keeper.now)

    def _for_member(
        self, keys: Sequence[CertificatePublicKeyTypes], request: pb.RedeemRequest
    ) -> list[x509.Certificate]:
        if not all(parse_url(url).secure for url in parse_peer_urls(request.peer_urls)):
            raise _invalid("the peer URLs of an invited member must begin with https://")
        try:
            hosts = subject_names(request.hosts)
        except ValueError as error:
            raise _invalid(f"invalid host: {error}") from error
        return [
            self._keeper.issuer(for_client=name == CLIENT_NAME).issue(
                subject_of(name), key, self._keeper.now, hosts=() if name == CLIENT_NAME else hosts
            )
            for name, key in zip(_OWN_NAMES, keys, strict=True)
        ]

    async def _add_member(self, peer_urls: Iterable[str], key: str, name: str) -> MemberInfo:
        """Add a learner, unless an earlier attempt with the same keys has done so."""
        urls, known = parse_peer_urls(peer_urls), self._register.issued(key)
        same = [each for each in self._membership.listed() if set(each.peer_urls) == set(urls)]
        member = self._membership.members.get(known.member) if known else next(iter(same), None)
        if member is None:
            member = (await self._reconfiguration.add(urls, is_learner=True)).member
        elif member.name:
            raise refusal(_USED if known else f"{name_of(member)} has the peer URL {urls[0]}; remove it first")
        elif member not in same:
            await self._reconfiguration.update(member.id, urls)
        return MemberInfo(member.id, tuple(urls), name)

    # --- clients ------------------------------------------------------------------------------------------------------

    async def _renew(self, call: Call) -> bytes:
        """Issue the caller's certificate again. The register learns of the new one when the caller connects with it."""
        request, keeper = pb.RenewRequest.FromString(call.message), self._keeper
        await self._until_readable()
        keeper.check_applies()
        if not call.peer.certificate or call.peer.common_name in (SERVER_NAME, PEER_NAME, INVITATION_NAME):
            raise RPCError(Code.PERMISSION_DENIED, "twistedkv: only the certificate of a client can be renewed")
        old, issuer = x509.load_der_x509_certificate(call.peer.certificate), keeper.issuer(for_client=True)
        if _key_of(call) in self._register.revoked or old.not_valid_after_utc <= keeper.now:
            raise refusal("this certificate was revoked or has expired; ask for a new invitation")
        if not any(is_signed_by(old, each) for each in keeper.authorities()):
            raise refusal("this certificate is not from the cluster's own CA; renew it where it was issued")
        response = pb.RenewResponse(authorities=self._authorities())
        if request.is_forced or is_due(old, keeper.now) or not is_signed_by(old, issuer.certificate):
            response.certificate = issuer.issue(old.subject, old.public_key(), keeper.now).public_bytes(PEM)
        return self._encoded(response)

    # --- administrators -----------------------------------------------------------------------------------------------

    async def _list(self, call: Call) -> bytes:
        self._check_administrator(call)
        await self._until_readable()
        recorded = self._register.all_issued() if self._keeper.is_managed else []
        return self._status({each.key: each for each in (*recorded, *self._keeper.unrecorded())}.values())

    async def _revoke(self, call: Call) -> bytes:
        request = pb.RevokeRequest.FromString(call.message)
        self._check_administrator(call)
        await self._begin()
        while left := [each for each in self._to_revoke(request) if not each.is_revoked]:
            await self._keeper.propose(map(revocation, left[:MAX_RECORDS]))
        return self._status(self._to_revoke(request))

    def _to_revoke(self, request: pb.RevokeRequest) -> list[pb.Issued]:
        name = request.name
        if request.certificate:
            try:
                given = described(x509.load_der_x509_certificate(request.certificate))
            except ValueError as error:
                raise _invalid("this is not a certificate") from error
            if any(given.key == key_id(each.public_key()) for each in self._keeper.authorities()):
                raise refusal("this is the certificate of the CA; `tkv certs rotate-ca` replaces it")
            found = [self._register.issued(given.key) or given]
        else:
            known = self._register.all_issued()
            found = [each for each in known if each.name == name]
            found = found or [each for each in known if len(name) >= _MIN_ID and each.key.startswith(name.lower())]
        if not found:
            raise refusal(f"no member has seen a certificate of {name!r}; see `tkv certs list`, or name its file")
        members = self._membership.members
        in_use = {key for each in members for key in self._register.progress(each).keys}
        clients = [each for each in found if each.key not in in_use and each.member not in members]
        if len(clients) < len(found) and all(each.redeemed_by for each in clients):
            raise refusal(f"this is a certificate of member {found[0].name}; `tkv member remove` revokes it")
        return clients

    async def _rotate(self, call: Call) -> bytes:
        request = pb.RotateRequest.FromString(call.message)
        self._check_administrator(call)
        await self._begin()
        if not (request.finishes or request.is_forced):
            await self._keeper.others.check(self._outsiders())
            await self._keeper.rotate()
        elif self._register.authority.stage != pb.STEADY:
            record = pb.Record(authority=self._register.authority)
            record.authority.finishes = True
            record.authority.is_forced |= request.is_forced
            await self._keeper.propose([record])
        return self._status(())

    async def _adopt(self, call: Call) -> bytes:
        self._check_administrator(call)
        try:
            await self._begin(pb.AdoptRequest.FromString(call.message).private_key)
        except ValueError as error:
            raise _invalid(f"the CA cannot be used: {error}") from error
        return self._status(())

    async def _begin(self, key: bytes = b"") -> None:
        """Begin the register, and give the members that run a moment to report what they know."""
        is_new = not self._keeper.is_managed
        await self._keeper.begin(key)
        for _ in range(_REPORT_CHECKS if is_new else 0):
            if self._keeper.others.connected.isdisjoint(each.id for each in self._outsiders()):
                return
            await deferLater(self._member.reactor, INTERVAL_S)

    def _check_administrator(self, call: Call) -> None:
        self._keeper.check_applies()
        if call.peer.user != ROOT and call.peer.common_name not in (CLIENT_NAME, ROOT):
            raise RPCError(
                Code.PERMISSION_DENIED,
                "twistedkv: this needs an administrator's certificate; run the command on a member's machine, or log "
                "in with an invitation from `tkv user invite root`",
            )

    def _outsiders(self) -> list[MemberInfo]:
        """The members that have been started, but have never reported to the register."""
        return [each for each in self._membership.listed() if each.name and not self._register.progress(each.id).member]

    def _status(self, issued: Iterable[pb.Issued]) -> bytes:
        keeper = self._keeper
        response = pb.RegisterResponse(issued=issued)
        if keeper.is_managed:
            response.authority.CopyFrom(self._register.authority)
            response.waiting_for.extend(
                waiting_for(self._register, self._membership.listed(), keeper.others.connected, keeper.now)
            )
            response.outsiders.extend(map(name_of, self._outsiders()))
        else:
            response.authority.certificates.extend(each.public_bytes(DER) for each in keeper.authorities())
        return self._encoded(response)

    def _client_urls(self) -> list[str]:
        """The URLs with TLS of all voters, this member's first."""
        own = [str(url) for url in self._member.config.advertise_client_urls]
        urls = [*own, *(url for each in self._membership.voters() for url in each.client_urls)]
        return [url for url in dict.fromkeys(urls) if url.startswith("https://")]

    def _authorities(self) -> bytes:
        return b"".join(each.public_bytes(PEM) for each in self._keeper.authorities())

    def _encoded(self, response: Message) -> bytes:
        return self._headers.at(0) + response.SerializeToString()


def _key_of(call: Call) -> str:
    return key_id(x509.load_der_x509_certificate(call.peer.certificate).public_key())


def _proven_keys(requests: Sequence[bytes], count: int) -> list[CertificatePublicKeyTypes]:
    """The public keys in ``count`` signing requests, whose signatures prove that the caller has the private ones."""
    try:
        parsed = [x509.load_der_x509_csr(each) for each in requests[: count + 1]]
        if len(parsed) == count and all(each.is_signature_valid for each in parsed):
            return [each.public_key() for each in parsed]
    except (ValueError, UnsupportedAlgorithm) as error:
        raise _invalid(f"invalid signing request: {error}") from error
    raise _invalid(
        f"this invitation is for {'a user' if count == 1 else 'a member'}, and needs {count} signed requests"
    )


def _are_loopback(urls: Iterable[str]) -> bool:
    def is_loopback(host: str) -> bool:
        try:
            return ip_address(host).is_loopback
        except ValueError:
            return host.lower() == "localhost"

    return all(is_loopback(parse_url(url).host) for url in urls)


def _invalid(text: str) -> RPCError:
    return RPCError(Code.INVALID_ARGUMENT, f"twistedkv: {text}")
