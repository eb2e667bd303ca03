"""Creates the parts that handle lease requests, and connects them to the member."""

from dataclasses import dataclass

from twistedkv.raft.messages import MessageType
from twistedkv.raft.node import RaftNode
from twistedkv.server.core.applyqueue import ApplyQueue
from twistedkv.server.core.events import MemberEvents
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.lease.forward import LeaseForward
from twistedkv.server.lease.keys import LeaseKeys
from twistedkv.server.lease.primary import PrimaryLessor
from twistedkv.server.lease.responder import LeaseResponder
from twistedkv.server.parts import ClusterParts, HostEnvironment, RequestParts


@dataclass(frozen=True, slots=True)
class LeaseParts:
    """The parts that renew leases, and report their TTL and keys."""

    primary: PrimaryLessor
    forward: LeaseForward
    keys: LeaseKeys


def build_leases(
    host: HostEnvironment,
    lifecycle: Lifecycle,
    node: RaftNode,
    cluster: ClusterParts,
    requests: RequestParts,
    events: MemberEvents,
    apply_queue: ApplyQueue,
) -> LeaseParts:
    """Create the parts. They work from the member's start until it stops."""
    applier = apply_queue.applier
    primary = PrimaryLessor(node, applier, requests)
    responder = LeaseResponder(primary=primary, node=node, peers=cluster.peers, clock=host.reactor)
    forward = LeaseForward(
        node=node,
        peers=cluster.peers,
        primary=primary,
        responder=responder,
        reads=requests.reads,
        apply_wait=requests.apply_wait,
        new_id=requests.ids.next,
        clock=host.reactor,
        timeout_s=requests.timeout_s,
        resend_s=host.config.election_timeout_ms / 1000 / 2,
        lifecycle=lifecycle,
    )
    cluster.replication.route(MessageType.LEASE_QUERIES, responder.received)
    cluster.replication.route(MessageType.LEASE_ANSWERS, forward.received)
    events.observe_ticks(primary.tick)
    events.observe_ticks(forward.tick)
    stop_observing = events.observe_leader(forward.check_leader)
    lifecycle.at_end += [stop_observing, forward.stop]
    return LeaseParts(primary, forward, LeaseKeys(apply_queue, host.slicer))
