"""Requests between members: whether they can follow the certificate registry, and for the keys of the CAs."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Final

from cryptography import x509
from twisted.internet.defer import CancelledError

from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.records import id_of
from twistedkv.app.pki.cluster.rotation import name_of
from twistedkv.app.pki.cluster.trust import TrustedAuthorities, refusal
from twistedkv.pb.certificates_pb2 import Issued
from twistedkv.protocols.http import ERROR_TEXT, JSON, PAGE_NOT_FOUND, CompleteResponse
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.protocols.tls.issued import key_pem
from twistedkv.server.peersite import PeerRequest, PeerSite
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.members import MemberInfo, Membership

STATUS_PATH: Final = "/twistedkv/certificates"  # Both paths are on the peer port.
KEYS_PATH: Final = "/twistedkv/certificates/keys"

_KEYS_TIMEOUT_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class _Status:
    """The answer at :data:`STATUS_PATH`, as JSON. Other releases read it by these names."""

    obstacle: str  # Why the member cannot follow the registry; empty if it can.
    authorities: list[str]  # The IDs of the keys of the CAs that it trusts.
    has_key: bool  # Whether the member has the private key of each of those CAs.
    knows_ttl: bool = True  # Whether it keeps the end of a temporary certificate. Members of 1.5.0 do not send this.


@dataclass(kw_only=True, eq=False)
class CertificatePeers:
    """Exchanges certificate status and CA keys with the other members, and knows their reports to the registry."""

    member_id: int
    membership: Membership
    peers: PeerTransport
    registry: CertificateRegistry
    files: OwnFiles
    trust: TrustedAuthorities

    def serve(self, site: PeerSite) -> None:
        """Answer the other members' requests for the status and the CA keys."""
        site.add("GET", STATUS_PATH, self._answer_status)
        site.add("GET", KEYS_PATH, self._answer_keys)

    def connected(self) -> set[int]:
        """The IDs of this member and those that it is connected to."""
        return {
            peer
            for peer in self.membership.members
            if peer == self.member_id or self.peers.active_since(peer) is not None
        }

    def outsiders(self) -> list[MemberInfo]:
        """The members that have been started, but have never reported to the registry."""
        started = [member for member in self.membership.listed() if member.name]
        return [member for member in started if not self.registry.has_reported(member.id)]

    def use_key_of(self, issued: Issued) -> bool:
        """Whether this record is of another member that still uses the key. Members may have copies of one key."""
        is_of_another = issued.member != self.member_id and issued.member in self.membership.members
        return is_of_another and issued.key in self.registry.progress(issued.member).keys

    async def check(self, members: Iterable[MemberInfo], *, needs_ttl: bool = False) -> bool:
        """Check that these members can follow a registry with this member's CA.

        Args:
            needs_ttl: also check that none of them would extend a temporary certificate.

        Returns:
            Whether all of them have the CA's key.

        Raises:
            RPCError: a member cannot, or does not answer.
        """
        authority_id = id_of(self.files.authorities()[0])
        all_have_key = True
        for member in members:
            if member.id == self.member_id:
                continue
            status = await self._ask_status(member)
            reason = status.obstacle
            if not reason and authority_id not in status.authorities:
                reason = "it has another CA"
            if not reason and needs_ttl and not status.knows_ttl:
                raise refusal(f"{name_of(member)} would ignore the TTL of an invitation; upgrade that member first")
            if reason:
                raise refusal(
                    f"{name_of(member)} cannot manage certificates, because {reason}; see tkv help certificates"
                )
            if not status.has_key:
                all_have_key = False
        return all_have_key

    async def fetch_keys(self, authorities: Sequence[x509.Certificate]) -> bool:
        """Ask the other members, in the order of their IDs, until this member has the keys of these CAs.

        Returns:
            Whether all other members have sent the keys that they have, so that a key that is still missing is lost.
        """
        unanswered = self.membership.members.keys() - {self.member_id}
        for member_id in sorted(self.connected() & unanswered):
            if self.files.has_keys_of(authorities):
                break
            try:
                reply = await self.peers.ask(member_id, "GET", KEYS_PATH, timeout_s=_KEYS_TIMEOUT_S)
                keys = self.files.keys_in(reply.body, authorities)
            except CancelledError:
                raise
            except Exception:  # This is a network error, or that member has no keys either.
                continue
            self.files.add_keys(keys)
            unanswered.remove(member_id)
        return not unanswered

    async def _ask_status(self, member: MemberInfo) -> _Status:
        try:
            reply = await self.peers.ask(member.id, "GET", STATUS_PATH)
        except CancelledError:
            raise
        except Exception as error:  # This covers any network error.
            raise refusal(f"{name_of(member)} does not answer; start it or remove it") from error
        if reply.status != 200:
            return _Status(obstacle="it runs etcd", authorities=[], has_key=False)
        fields = json.loads(reply.body)  # A later release may send more fields.
        return _Status(fields["obstacle"], fields["authorities"], fields["has_key"], fields.get("knows_ttl", False))

    async def _answer_status(self, _: PeerRequest) -> CompleteResponse:
        authorities = [] if self.trust.excluded_because else self.files.authorities()
        status = _Status(
            obstacle=self.trust.why_not_manageable(),
            authorities=[id_of(ca) for ca in authorities],
            has_key=self.files.has_keys_of(authorities),
        )
        return CompleteResponse(200, JSON, json.dumps(asdict(status)).encode())

    async def _answer_keys(self, _: PeerRequest) -> CompleteResponse:
        """Send the CA keys, but only if this member follows the registry: then only members can use its peer port."""
        if not self.trust.is_managed:
            return PAGE_NOT_FOUND
        return CompleteResponse(200, ERROR_TEXT, b"".join(map(key_pem, self.files.keys())))
