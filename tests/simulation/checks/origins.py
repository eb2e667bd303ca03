"""All members give a revision the author and the message in its log entry."""

from typing import Any

from tests.simulation.checks.truth import Violation
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.storage.origins import Origin, find_origins


async def check_origins(world: Any) -> None:
    """Check the origins in a cluster that has recovered.

    Snapshots for members without the extensions have no origins, so beside those, origins may be missing.

    Raises:
        Violation: a member has a wrong origin, or lacks one.
    """
    truth = world.truth
    oldest = truth.entries[truth.last].compacted
    entries = [entry for entry in truth.entries.values() if entry.rows and entry.revision >= oldest]
    logged = {entry.revision: _origin(InternalRaftRequest.FromString(entry.data)) for entry in entries}
    for machine in world.cluster.belonging():
        found = await machine.member.state.database.run_after_flush(find_origins, logged)
        for revision, origin in logged.items():
            if found.get(revision, origin if world.plan.is_mixed else Origin()) != origin:
                raise Violation(f"{machine.name} has {found.get(revision)} for revision {revision}, not {origin}")


def _origin(entry: InternalRaftRequest) -> Origin:
    is_expiry = entry.HasField("lease_revoke") and entry.header.username == "root"
    message = entry.put.message + entry.delete_range.message + entry.txn.message
    return Origin("" if is_expiry else entry.header.username, message.decode(), entry.txn.continues)
