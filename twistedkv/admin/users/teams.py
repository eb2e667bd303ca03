"""The permissions that a team needs for its prefixes and services."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from twistedkv.admin.users.roles import MARK
from twistedkv.agent.supervisor.restarts import RESTARTS, group_of
from twistedkv.client.discovery.instances import SERVICES, prefix_of
from twistedkv.client.discovery.nodes import AGENTS, NODES
from twistedkv.client.discovery.statuses import STATUSES
from twistedkv.keyspace.consulkeys import ATTRIBUTES, LOCKS, SESSIONS
from twistedkv.keyspace.prefixes import may_lack_slash
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.keys import FROM_KEY, prefix_end
from twistedkv.text.printable import printable

_DISCOVERY: Final = (SERVICES, STATUSES)
_SHARED: Final = (*_DISCOVERY, RESTARTS.encode())  # Each team gets only a part of these prefixes.


@dataclass(frozen=True, slots=True)
class TeamGrant:
    """A permission for a prefix, and what the team needs it for."""

    prefix: bytes
    purpose: str
    kind: Permission.Type = Permission.READWRITE

    @property
    def keys(self) -> tuple[bytes, bytes]:
        """The key and the range end of the permission."""
        return self.prefix, prefix_end(self.prefix)

    def conflicts_with(self, other: Permission) -> bool:
        """Whether another role's permission reaches keys that should be the team's own. All teams read services."""
        if self.prefix.startswith((ATTRIBUTES, LOCKS, SESSIONS)):  # Only the keys themselves are reported.
            return False
        if self.kind == Permission.READ or (
            other.permType == Permission.READ and self.prefix.startswith((*_SHARED, NODES))
        ):
            return False
        start, end = self.keys
        return other.key < end and (other.range_end == FROM_KEY or start < (other.range_end or other.key + b"\0"))


def team_grants(prefixes: Sequence[str], services: Sequence[str], *, is_read_only: bool = False) -> list[TeamGrant]:
    """The permissions for these prefixes and services; none if both are empty.

    Raises:
        ValueError: a team cannot have such a prefix or service.
    """
    grants = [grant for prefix in prefixes for grant in _prefix_grants(prefix)]
    if is_read_only:  # A reader cannot take the lock of a rolling restart.
        grants = [replace(grant, kind=Permission.READ) for grant in grants if not grant.prefix.startswith(_SHARED)]
    for service in services:
        grants.append(TeamGrant(prefix_of(service), f"registering {service}"))
        grants.append(TeamGrant(STATUSES + service.encode() + b"/", f"health checks and maintenance of {service}"))
    if grants:
        grants += [TeamGrant(prefix, "finding all services", Permission.READ) for prefix in _DISCOVERY]
    return list(dict.fromkeys(grants))


def summarize(permissions: Sequence[Permission]) -> tuple[list[tuple[str, bytes]], list[Permission]]:
    """The reverse of :func:`team_grants`.

    Returns:
        The kind and the name of each prefix and service whose permissions are all there, and the other permissions.
    """
    held = {(perm.key, perm.range_end, perm.permType) for perm in permissions}
    explained = {(MARK.key, MARK.range_end, MARK.permType)}
    found = []
    for perm in permissions:
        with suppress(ValueError):  # A team cannot have such a prefix or service.
            if perm.key.startswith(SERVICES):
                kind, name = "Service", perm.key.removeprefix(SERVICES).removesuffix(b"/")
                grants = team_grants([], [name.decode()])
            else:
                is_read_only = perm.permType == Permission.READ
                kind, name = "Read-only prefix" if is_read_only else "Prefix", perm.key
                grants = team_grants([name.decode()], [], is_read_only=is_read_only)
            needed = [(*grant.keys, grant.kind) for grant in grants]
            if needed[0] == (perm.key, perm.range_end, perm.permType) and held.issuperset(needed):
                found.append((kind, name))
                explained.update(needed)
    others = [perm for perm in permissions if not found or (perm.key, perm.range_end, perm.permType) not in explained]
    return sorted(found), others


def _prefix_grants(text: str) -> Iterator[TeamGrant]:
    if not text.strip("/ "):
        raise ValueError(f"the prefix {text!r} would include the keys of other teams; use one such as teams/shop/")
    if may_lack_slash(text.encode()):  # Without the slash, the prefix shop would also cover shopping/.
        text += "/"
    prefix = text.encode()
    for shared in _SHARED:
        if prefix.startswith(shared) or shared.startswith(prefix):
            raise ValueError(
                f"the prefix {text!r} overlaps {shared.decode()}, which all teams share; "
                "choose another prefix, and specify services by their names"
            )
    yield TeamGrant(prefix, "settings, locks and elections")
    if prefix.startswith(AGENTS):
        yield TeamGrant(NODES + prefix.removeprefix(AGENTS), "listing the agent's node")
        yield TeamGrant(NODES, "finding all nodes", Permission.READ)
        yield TeamGrant(SESSIONS, "sessions of Consul's API")
    else:  # A team that runs no agent still imports and reverts flags.
        yield TeamGrant(ATTRIBUTES + prefix, "flags of Consul's API")
        yield TeamGrant(LOCKS + prefix, "locks of Consul's API")
    # The lock for teams/shop/ is teams.shop/, and that for teams/shop/web/ is teams.shop.web/.
    for end in ("/", ".") if text.endswith("/") else ("",):
        yield TeamGrant(f"{RESTARTS}{group_of(text)}{end}".encode(), "rolling restarts of tkv run")


def grant_lines(grants: Iterable[TeamGrant]) -> list[str]:
    """An indented table of the permissions."""
    from rich.cells import cell_len, set_cell_size  # slow to import

    rows = [(Permission.Type.Name(grant.kind).lower(), printable(grant.prefix), grant.purpose) for grant in grants]
    width = max(cell_len(prefix) for _, prefix, _ in rows)
    return [f"  {kind:9}  {set_cell_size(prefix, width)}  {purpose}" for kind, prefix, purpose in rows]
