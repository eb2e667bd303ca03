"""A member stays who it is: its name is its own, a replica has no vote, and the others know where it listens."""

from typing import Any

from tests.simulation.checks.truth import Violation
from twistedkv.config.joining import plain_name


def check_identity(world: Any) -> None:
    """Check the members of a cluster that has recovered."""
    members = world.truth.membership.listed()
    names = [plain_name(each.name) for each in members]
    if len(set(names)) < len(names):
        raise Violation(f"two members have one name: {names}")
    for member in members:
        machine = world.cluster.machines[member.id]
        config = machine.member.config
        if config.replica and not member.is_learner:
            raise Violation(f"the replica {machine.name} votes")
        if member.peer_urls != tuple(map(str, config.initial_advertise_peer_urls)):
            raise Violation(f"{machine.name} has moved, and the cluster still has {member.peer_urls}")
