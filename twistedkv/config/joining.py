"""How to start a member that has been added to a cluster, and how the others recognize a replica.

A replica is a learner whose published name ends with :data:`REPLICA_SUFFIX`. The name is the only free text about a
member that etcd and earlier releases replicate, keep in their snapshots and show, without acting on it.

A separate record would be missing from etcd's snapshots, and a marker in a URL would break ``etcdctl --cluster``. No
log entry's result may depend on the suffix, which is why replicas count towards ``--max-learners``.
"""

from collections.abc import Iterable
from typing import Final

from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.certificates_pb2 import Issued

REPLICA_SUFFIX: Final = "@replica"


def replica_name(name: str) -> str:
    """The name under which a replica with this ``--name`` is listed."""
    return plain_name(name) + REPLICA_SUFFIX


def plain_name(name: str) -> str:
    """The ``--name`` of a member that is listed under this name."""
    return name.removesuffix(REPLICA_SUFFIX)


def is_replica(name: str, is_learner: bool) -> bool:
    """Whether a listed member is a replica. A learner that has never started is not."""
    return is_learner and name.endswith(REPLICA_SUFFIX)


def is_to_vote(name: str, issued: Iterable[Issued]) -> bool:
    """Whether, by the newest invitation for this name, the member was added as a learner in place of a voter."""
    invitations = (record for record in issued if record.use == Issued.MEMBER_INVITATION and record.name == name)
    return max(((record.expires, record.promotes) for record in invitations), default=(0, False))[1]


def start_settings(
    members: Iterable[pb.Member], new: pb.Member, name: str, peer_urls: str, replica: bool = False
) -> dict[str, str]:
    """The environment variables for the first start of ``new``, for twistedkv and etcd.

    Args:
        members: all members, including the new one.
        name: the name of the new member, which the cluster does not know yet.
        replica: whether the new member, a learner, is to be a replica.
    """
    cluster = []
    for member in members:
        member_name = name if member.ID == new.ID else member.name
        cluster += [f"{member_name}={url}" for url in member.peerURLs]
    settings = {
        "ETCD_NAME": name,
        "ETCD_INITIAL_CLUSTER": ",".join(cluster),
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer_urls,
        "ETCD_INITIAL_CLUSTER_STATE": "existing",
    }
    if replica:
        settings["TWISTEDKV_REPLICA"] = "true"
    return settings
