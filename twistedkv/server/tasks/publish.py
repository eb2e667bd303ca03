"""Publishes a member's name and client URLs to the cluster before it serves clients.

Until then, the member counts as not started (:mod:`twistedkv.state.cluster.members`). The proposal is repeated until it
is applied; without a quorum, this waits until there is one.

Source: etcd ``server/etcdserver/server.go``, publish.
"""

from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.config.joining import REPLICA_SUFFIX, is_replica, plain_name, replica_name
from twistedkv.config.options import Config
from twistedkv.errors import KVError
from twistedkv.pb.membership_pb2 import Attributes, ClusterMemberAttrSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.raft.node import RaftNode
from twistedkv.server.bootstrap.plan import BootstrapError, voter_as_replica
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.membership.names import members_named
from twistedkv.server.parts import ClusterParts
from twistedkv.state.cluster.members import MemberInfo, Membership

RETRY_S: Final = 0.5
NO_LEADER: Final = "there is no leader; a majority of the members must run, and reach each other at their peer URLs"

_log = Logger()


async def publish(
    *,
    config: Config,
    cluster: ClusterParts,
    node: RaftNode,
    reads: ReadIndexQueue,
    proposer: Proposer,
    lifecycle: Lifecycle,
) -> None:
    """Wait until this member has caught up with the log and its attributes are published. Cancelling ends the attempts.

    Raises:
        StoppedError: the member has stopped.
        BootstrapError: ``--replica`` does not fit the member, or it is new and another member has its name.
    """
    member_id = cluster.member_id
    choice = _NameChoice(config, cluster.membership)
    complaint = ""
    while True:
        try:
            await reads.until_readable()
            me = cluster.membership.members.get(member_id)
            if me is None:
                raise LookupError("the log does not have this member yet")
            _check_role(me, config)
            name = choice.name_for(me)
            urls = tuple(map(str, config.advertise_client_urls)) if name else ()
            if (me.name, me.client_urls) == (name, urls):
                choice.report()
                # This is etcd's message. Some tools search for it.
                _log.info("published local member to cluster through raft")
                return
            attributes = Attributes(name=name, client_urls=urls)
            update = ClusterMemberAttrSetRequest(member_ID=member_id, member_attributes=attributes)
            await proposer.propose_request(InternalRaftRequest(cluster_member_attr_set=update))
        except (KVError, LookupError) as error:
            if lifecycle.stopped:
                raise
            reason = str(error) if node.leader else NO_LEADER
            if reason != complaint:
                complaint = reason
                _log.warn("cannot publish this member yet, retrying: {reason}", reason=reason)
            retry: Deferred[None] = Deferred()
            lifecycle.later(RETRY_S, retry.callback, None)
            await retry


class _NameChoice:
    """Chooses ``--name``, unless another member has it. Then a member keeps its former name, which may be empty.

    Two members can publish one name at the same time. The later one sees that in its next round, and takes it back.
    Namesakes from etcd or an earlier release keep their names, because neither of them changes anything.
    """

    def __init__(self, config: Config, membership: Membership) -> None:
        self._config = config
        self._membership = membership
        self._former: str | None = None  # The member's name before this start.
        # The member that has the wanted name. Once set, it stays, or two members could yield to each other forever.
        self._holder: MemberInfo | None = None

    def name_for(self, me: MemberInfo) -> str:
        """The name to publish, given the member's current record."""
        if self._former is None:
            self._former = plain_name(me.name)
        wanted = self._config.name
        if self._holder is None and plain_name(wanted) != self._former:
            namesakes = [member for member in members_named(self._membership, wanted) if member.id != me.id]
            self._holder = namesakes[0] if namesakes else None
        name = wanted if self._holder is None else self._former
        return replica_name(name) if name and self._config.replica else name

    def report(self) -> None:
        """Report that the name was taken, if it was.

        A new member gets a BootstrapError. Any other member only logs a warning, because the quorum may need it.
        """
        if self._holder is None:
            return
        problem = f"member {self._holder.id:x} already has the name {self._config.name}"
        if not self._former:
            raise BootstrapError(
                f"{problem}; start this member with another --name and --data-dir={self._config.data_dir}, or run "
                f"`tkv member remove {self._holder.id:x}` first"
            )
        _log.warn("{problem}, so this member stays {name}", problem=problem, name=self._former)


def _check_role(me: MemberInfo, config: Config) -> None:
    """Check that only a learner becomes a replica, and that no other learner gets the name of one."""
    if not config.replica:
        if is_replica(config.name, me.is_learner):
            raise BootstrapError(f"a learner whose --name ends with {REPLICA_SUFFIX} requires --replica")
        is_invited_replica = config.join is not None and config.join.invitation.is_replica
        if me.is_replica or (me.is_learner and is_invited_replica):
            _log.warn("without --replica, this replica is a plain learner, which refuses most requests")
    elif not me.is_learner:
        if not me.name.endswith(REPLICA_SUFFIX):
            raise voter_as_replica(me.id)
        # A leader that knows no replicas has promoted it. The quorum counts on it now, so it has to run and vote.
        _log.warn("this replica was promoted and votes; remove it from the cluster, or start it without --replica")
