"""The feature level of the cluster: which rules for log entries all its members support.

If members of different releases applied an entry differently, their data would differ permanently. So each rule that
older releases of twistedkv do not have gets a level, and is used only when the cluster has reached that level. Members
report their own level together with their version. The leader raises the cluster to their common level by itself, but
only up to :data:`AUTOMATIC_LEVEL` (:mod:`twistedkv.server.tasks.clusterversion`). A higher level is proposed when its
feature is first used. A log entry raises the level, so all members switch to a rule at the same entry, even when they
replay the log. The level never decreases. A member that does not support it stops with an error.

Members of etcd and of the first release report no level, which counts as 1. They can still join, because they ignore
the entry that raises the level: it is a range request. If a new rule does not work with the first release, the peer
port has to refuse that release; unlike etcd, it sends no ``User-Agent``.

The same entry carries the cluster's *series*, a random ID that tells its backups from those of another cluster with
the same cluster ID. The last such entry wins. No result of an entry depends on the series, so it needs no level.
"""

import re
from typing import Final

from twistedkv.errors import MustStopError
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import RangeRequest

FIRST_LEVEL: Final = 1
RANGES_CHECKED_BY_ALL: Final = 2  # See twistedkv.state.oldreads.
CERTIFICATE_REGISTRY: Final = 3  # See twistedkv.state.cluster.certificates.
QUOTAS: Final = 4  # See twistedkv.state.cluster.quotas.

OWN_LEVEL: Final = QUOTAS
"""The highest level that this release supports."""

AUTOMATIC_LEVEL: Final = RANGES_CHECKED_BY_ALL
"""The highest level that a cluster reaches by itself.

Until the cluster needs a higher level, its members can be rolled back to earlier releases.
"""

SERIES_FORMAT: Final = re.compile("[0-9a-f]{16}")

# The key of the range request. Its limit is the level, and its range_end is this key followed by the series, so it
# covers no keys.
_KEY: Final = b"\0twistedkv/feature-level"


class NewerClusterError(MustStopError):
    """The cluster uses rules or entries that this release does not support."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"this cluster needs a later release of twistedkv: {reason}; upgrade this member")


def level_entry(level: int, series: str = "") -> InternalRaftRequest:
    """The entry that raises the cluster's level, and sets its series unless that is empty."""
    end = _KEY + series.encode() if series else b""
    return InternalRaftRequest(range=RangeRequest(key=_KEY, range_end=end, limit=level))


def level_in(request: RangeRequest) -> int:
    """The new level in an entry; 0 if it is any other range request, such as etcd 3.0 writes."""
    return request.limit if request.key == _KEY else 0


def series_in(request: RangeRequest) -> str:
    """The series in an entry; empty if it has none."""
    series = request.range_end.removeprefix(_KEY).decode("latin-1")
    return series if request.key == _KEY and SERIES_FORMAT.fullmatch(series) else ""


def check_known(level: int) -> int:
    """Return ``level``, or raise NewerClusterError if this release does not support it."""
    if level > OWN_LEVEL:
        raise NewerClusterError(f"it has feature level {level}, and this member supports levels up to {OWN_LEVEL}")
    return level
