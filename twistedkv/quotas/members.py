"""Finds out which members enforce no quotas."""

from dataclasses import dataclass

from twistedkv.server.parts import ClusterParts
from twistedkv.state.cluster.members import MemberInfo


@dataclass(frozen=True)
class QuotaPeers:
    """Checks the other members of the cluster for their support of quotas."""

    cluster: ClusterParts

    def notes(self) -> list[str]:
        """Sentences on the members that enforce no quotas, as far as they have ever been connected to this one."""
        known = self.cluster.release.others.known()
        etcds = [member for member in self._listed() if member.id in known and not known[member.id].is_ours]
        if not etcds:
            return []
        return [
            f"etcd enforces no quotas, so clients of {_named(etcds)} are not limited; their keys still count.",
            "A member that gets a snapshot from etcd misses the changes of quotas that it covers; repeat them then.",
        ]

    def _listed(self) -> list[MemberInfo]:
        return [member for member in self.cluster.membership.listed() if member.id != self.cluster.member_id]


def _named(members: list[MemberInfo]) -> str:
    names = ", ".join(member.name or f"{member.id:x}" for member in members)
    return f"members {names}" if len(members) > 1 else f"member {names}"
