"""Finds out which members support quotas, and which of them enforce them."""

from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import CancelledError, Deferred

from twistedkv.errors import Code, RPCError
from twistedkv.protocols.peer.identity import VERSION_PATH
from twistedkv.scheduling.deferreds import all_of
from twistedkv.server.bootstrap.plan import parse_versions
from twistedkv.server.parts import ClusterParts
from twistedkv.state.cluster.levels import FIRST_LEVEL, QUOTAS
from twistedkv.state.cluster.members import MemberInfo

ASK_TIMEOUT_S: Final = 2.0  # This is below the default timeout of clients, so that they learn which member is down.


@dataclass(frozen=True)
class QuotaPeers:
    """Checks the other members of the cluster for their support of quotas."""

    cluster: ClusterParts

    async def check_support(self) -> None:
        """Check that no member would stop if the cluster's feature level were raised to ``QUOTAS``.

        Members of etcd ignore the level. As for any level, the cluster does not wait for a replica that is down.

        Raises:
            RPCError: a member runs an earlier release of twistedkv, or does not say what it runs.
        """
        levels: dict[int, int] = {}

        async def ask(member_id: int) -> None:
            try:
                reply = await self.cluster.peers.ask(member_id, "GET", VERSION_PATH, timeout_s=ASK_TIMEOUT_S)
                levels[member_id] = parse_versions(reply.body).feature_level
            except CancelledError:
                raise
            except Exception:  # This is a network error, or an invalid answer.
                return

        await all_of([Deferred.fromCoroutine(ask(member.id)) for member in self._listed()])
        members = self._listed()  # List the members again, because one may have been added meanwhile.
        older = [member for member in members if FIRST_LEVEL < levels.get(member.id, QUOTAS) < QUOTAS]
        silent = [member for member in members if member.id not in levels and not member.is_replica]
        if older:
            raise _refusal(f"quotas need a later release of twistedkv on {_named(older)}; upgrade all members first")
        if silent:
            raise _refusal(
                f"no answer from {_named(silent)}; to set the first quota, all members must be running, so that they "
                "can confirm that their release supports quotas"
            )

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


def _refusal(reason: str) -> RPCError:
    return RPCError(Code.FAILED_PRECONDITION, f"twistedkv: {reason}")
