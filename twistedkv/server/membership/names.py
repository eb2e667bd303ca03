"""Prevents two members from getting the same name.

The log accepts any name, as in etcd, so the checks come before the proposals. An invitation claims its name when it is
redeemed. That entry also writes the other invitations for the name, unchanged, so the registry refuses the second of
two claims that did not know of each other. :mod:`twistedkv.server.tasks.publish` checks the name of any other member.
"""

from collections.abc import Sequence

from twistedkv.config.joining import plain_name
from twistedkv.errors import Code, RPCError
from twistedkv.pb.certificates_pb2 import Issued, Record
from twistedkv.server.membership.reconfiguration import parse_peer_urls
from twistedkv.state.cluster.certificates import CertificateRegistry, revocation
from twistedkv.state.cluster.members import MemberInfo, Membership


def members_named(membership: Membership, name: str) -> list[MemberInfo]:
    """The members that have published this name, as a replica or not."""
    return [member for member in membership.listed() if plain_name(member.name) == plain_name(name)]


class InvitedNames:
    """Reserves member names for invitations. Propose the returned records at once, without waiting in between."""

    def __init__(self, *, membership: Membership, registry: CertificateRegistry) -> None:
        self._membership = membership
        self._registry = registry

    def check_unpublished(self, name: str) -> None:
        """Raise an RPCError if a member runs under this name."""
        if members_named(self._membership, name):
            raise _refusal(f"the cluster already has a member {name}; choose another name, or remove it first")

    def claim(self, invitation: Issued, peer_urls: Sequence[str], now_s: float) -> list[Record]:
        """The records that an entry needs to give a member at ``peer_urls`` the name in ``invitation``.

        Raises:
            RPCError: another member has the name, or is about to get it.
        """
        if invitation.use != Issued.MEMBER_INVITATION:
            return []
        name = invitation.name
        self.check_unpublished(name)
        for member in self._unstarted(name):
            # At the same URLs, the caller becomes that member.
            if set(member.peer_urls) != set(parse_peer_urls(peer_urls)):
                raise _refusal(
                    f"another invitation has already added {name} at {','.join(member.peer_urls)}; start that member, "
                    f"or run `tkv member remove {member.id:x}` first"
                )
        rivals = self._rivals(invitation)
        if any(self._is_being_redeemed(rival) and now_s < rival.expires for rival in rivals):
            raise _refusal(
                f"another machine is joining as {name}; if it has given up, run `tkv member invite {name}` again"
            )
        return [Record(issued=rival) for rival in rivals]

    def supersede(self, invitation: Issued) -> list[Record]:
        """The records that revoke the unfinished joins which would block the name of a new invitation."""
        if invitation.use != Issued.MEMBER_INVITATION:
            return []
        return [revocation(rival) for rival in self._rivals(invitation) if self._is_being_redeemed(rival)]

    def _rivals(self, invitation: Issued) -> list[Issued]:
        """The other invitations for a member of the same name."""
        return [
            issued
            for issued in self._registry.all_issued()
            if issued.use == Issued.MEMBER_INVITATION
            and plain_name(issued.name) == plain_name(invitation.name)
            and issued.key != invitation.key
            and not issued.is_revoked
        ]

    def _is_being_redeemed(self, invitation: Issued) -> bool:
        """Whether an invitation is bound to keys that have no certificates yet."""
        return any(self._registry.issued(key) is None for key in invitation.redeemed_by.split())

    def _unstarted(self, name: str) -> list[MemberInfo]:
        """The members that have got certificates for this name, and have not published any name yet."""
        holders = {key.member for key in self._registry.all_issued() if plain_name(key.name) == plain_name(name)}
        return [member for member in self._membership.listed() if member.id in holders and not member.name]


def _refusal(text: str) -> RPCError:
    return RPCError(Code.FAILED_PRECONDITION, f"twistedkv: {text}")
