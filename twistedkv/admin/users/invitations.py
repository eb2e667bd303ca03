"""Has the cluster issue invitations."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS, Endpoint
from twistedkv.config.addresses import is_local
from twistedkv.config.urls import parse_url
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.pb import methods

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

_TIMEOUT_S: Final = 30.0  # The timeout is long, because the first invitation waits for all members.


async def issue_invitation(channel: Channel, request: pb.InviteRequest) -> pb.Invitation:
    """Have the cluster issue an invitation. Its secret is created here, so that the cluster never stores it."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    secret = Ed25519PrivateKey.generate()
    request.public_key = secret.public_key().public_bytes_raw()
    invitation = (await channel.unary(methods.INVITE, request, max(channel.timeout_s, _TIMEOUT_S))).invitation
    if request.ttl and not invitation.access_ends:  # Nobody gets the secret, so the invitation cannot be used.
        raise RPCError(Code.FAILED_PRECONDITION, "this server ignores the TTL of an invitation; upgrade it first")
    invitation.secret = secret.private_bytes_raw()
    if channel.verifies:  # Without verification, the members' certificates may not be valid for the proxy's address.
        invitation.proxies.extend(proxies_among(channel.known_endpoints, invitation.endpoints))
    return invitation


async def valid_for(channel: Channel, user: str, *, is_invited: bool = False) -> list[pb.Issued]:
    """The valid certificates and unused invitations of a user; none if the cluster does not list them for the caller.

    Args:
        is_invited: omit certificates that no listed invitation has produced, because they may not identify a user.
    """
    try:
        issued = (await channel.unary(methods.LIST_CERTIFICATES, pb.ListRequest())).issued
    except KVError:
        return []
    now_s, uses = datetime.now(UTC).timestamp(), (pb.Issued.CLIENT, pb.Issued.USER_INVITATION)
    own = [each for each in issued if each.name == user and each.use in uses and not each.member]
    valid = [each for each in own if not (each.is_revoked or each.redeemed_by) and each.expires > now_s]
    keys = {each.redeemed_by or each.key for each in own if each.use == pb.Issued.USER_INVITATION}
    return [each for each in valid if each.key in keys or not is_invited]


def proxies_among(used: Sequence[Endpoint], advertised: Sequence[str]) -> list[str]:
    """The URLs of a load balancer through which this command has reached the cluster.

    The invited machine may have to use them, too.
    """
    urls = [f"https://{endpoint.authority}" for endpoint in used if endpoint.secure and not endpoint.socket]
    if not set(urls).isdisjoint(advertised):
        return []
    return [url for url in urls if not is_local(parse_url(url))]


def is_only_local(invitation: pb.Invitation) -> bool:
    """Whether an invitation works only on the cluster's own machine."""
    return not invitation.proxies and all(Endpoint.parse(url).host in LOOPBACK_HOSTS for url in invitation.endpoints)
