"""Decides what a pod without data may do, from the answers of the other pods.

A pod that does not answer may have data. So a cluster is bootstrapped only if all pods answer, and silence means to
wait.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from twistedkv.config.urls import InitialCluster
from twistedkv.server.bootstrap.plan import RunningCluster, new_cluster
from twistedkv.state.cluster.members import MemberInfo


@dataclass(frozen=True, slots=True)
class EmptyPod:
    """The answer of a pod that has no data, and has the same values as this one."""


@dataclass(frozen=True, slots=True)
class UnknownPod:
    """Stands for the answer of a pod that may have data."""

    reason: str  # This text continues a sentence that begins with the pod's name.


Answer = EmptyPod | UnknownPod | RunningCluster


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """The decision to start as one of the first members of a new cluster."""


@dataclass(frozen=True, slots=True)
class JoinCluster:
    """The decision to start as a member that ``tkv member add`` has added to a running cluster."""

    members: str  # The value for --initial-cluster.


@dataclass(frozen=True, slots=True)
class KeepWaiting:
    """The decision not to start yet."""

    reason: str


def decide(
    name: str, cluster: InitialCluster, token: str, answers: Mapping[str, Answer]
) -> Bootstrap | JoinCluster | KeepWaiting:
    """Decide what the pod ``name`` may do.

    Args:
        cluster, token: describe the cluster that the pods would bootstrap.
        answers: the answers of all other pods, by their names.
    """
    own_urls = set(map(str, cluster[name]))
    running = {pod: answer for pod, answer in answers.items() if isinstance(answer, RunningCluster)}
    for pod, running_cluster in running.items():
        me = _member_at(own_urls, running_cluster)
        if me is None:
            return KeepWaiting(
                f"{pod} runs a cluster that does not have this member; add it: see tkv help helm lost volume"
            )
        # Without its data, the member could vote twice, and forget changes that it has acknowledged.
        if me.client_urls:
            return KeepWaiting(f"{pod} knows that this member had data; see tkv help helm lost volume")

    plan = new_cluster(cluster, name, token)
    for running_cluster in running.values():
        me = _member_at(own_urls, running_cluster)
        assert me is not None
        if me.id != plan.member_id:
            return JoinCluster(_listing(running_cluster, me, name))

    unknown = [f"{pod} {answer.reason}" for pod, answer in answers.items() if isinstance(answer, UnknownPod)]
    if unknown:
        return KeepWaiting(f"another pod may have data: {'; '.join(unknown)}")

    # If the cluster has committed anything, an empty pod may join only while most pods still run with their data. Any
    # member's client URLs show that it has, because they are a log entry. For example, a and b commit entries, c
    # receives only the first ones, and then a and b lose their volumes. c knows the URLs of a, but not those of b. If b
    # joined as a new member, b and c would be a majority that lacks acknowledged writes.
    has_started = any(member.client_urls for running_cluster in running.values() for member in running_cluster.members)
    if has_started and len(running) <= len(cluster) // 2:
        return KeepWaiting(f"most pods have lost their data, but not {', '.join(running)}; see tkv help helm")
    return Bootstrap()


def _member_at(urls: set[str], running_cluster: RunningCluster) -> MemberInfo | None:
    return next((member for member in running_cluster.members if set(member.peer_urls) == urls), None)


def _listing(running_cluster: RunningCluster, me: MemberInfo, name: str) -> str:
    """The cluster's members, which are fewer than the pods while the cluster grows."""
    names = {member.id: member.name or f"{member.id:x}" for member in running_cluster.members} | {me.id: name}
    return ",".join(f"{names[member.id]}={url}" for member in running_cluster.members for url in member.peer_urls)
