"""The release of etcd that this member reports, because others decide on features by it.

Clients find the API of the latest release that we know. But beside members of etcd, a member reports the release of the
oldest of them: a later one would make their leader log a warning every few seconds, and an earlier one would keep the
cluster version down. A downgrade ends when all members report the target, so this member does from the moment when the
leader has lowered the cluster version. It cannot do so earlier: a leader that runs etcd lowers the version only while
all members are still newer than the target.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.protocols.peer.interfaces import PeerTransport, PeerVersion
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.state.apply import Applier
from twistedkv.state.cluster.versions import MIN_CLUSTER_VERSION, SERVER_VERSION, major_minor, release_of
from twistedkv.state.v2.requests import decode_entry
from twistedkv.storage.backend import Bucket

WITHOUT_KEYS: Final = PeerVersion(3, 6)  # From this version on, etcd has no keys of the v2 API.
# This key in Bucket.META lists the members that run such versions, for example ``9:3.7 1f:3.6``.
META_LATER_MEMBERS: Final = b"later_members"

_VERSION_FIELD: Final = b"\xa2\x51"  # The tag of InternalRaftRequest.cluster_version_set.
_LATER_MEMBER: Final = re.compile(rb"([0-9a-f]+):([0-9]+)\.([0-9]+)")


class OtherVersions:
    """The versions of the other members. The last ones are kept while members are disconnected.

    The versions of members without the v2 API are also stored in the database, so that v2 keys cannot be changed after
    a restart while such a member is still down.

    Args:
        recorded: the record :data:`META_LATER_MEMBERS`; empty if there is none.
    """

    def __init__(self, applier: Applier, peers: PeerTransport, recorded: bytes = b"") -> None:
        self._applier = applier
        self._peers = peers
        self._recorded = recorded
        self._last = {
            int(member, 16): PeerVersion(int(major), int(minor))
            for member, major, minor in _LATER_MEMBER.findall(recorded)
        }

    def note(self) -> None:
        """Store the versions of all connected members."""
        members, is_changed = self._applier.membership.members, False
        for member_id in members:
            version = self._peers.version(member_id)
            if version is not None and version != self._last.get(member_id):
                self._last[member_id] = version
                is_changed = True
        for gone in self._last.keys() - members.keys():
            del self._last[gone]
            is_changed = True
        if is_changed:
            self._record()

    def restored(self) -> None:
        """Record the versions again, because a snapshot has replaced the database."""
        self._recorded = b""
        self._record()

    def _record(self) -> None:
        later = b" ".join(
            b"%x:%d.%d" % (member, version.major, version.minor)
            for member, version in self._last.items()
            if version >= WITHOUT_KEYS
        )
        if later != self._recorded:
            self._recorded = later
            self._applier.store.record(Bucket.META, META_LATER_MEMBERS, later or None)

    def known(self) -> Mapping[int, PeerVersion]:
        """The version of each member that has been connected."""
        self.note()
        return self._last

    def can_take(self, member_id: int, entries: Iterable[Entry]) -> bool:
        """Whether a member can be sent these entries, as far as its version is concerned.

        etcd stops at an entry that sets a cluster version above its own. The log has such entries after a downgrade.
        """
        version = self._peers.version(member_id) or PeerVersion(0, 0)  # A member without a version is still connecting.
        return version.is_ours or all(_cluster_version_in(entry) <= version[:2] for entry in entries)


def _cluster_version_in(entry: Entry) -> tuple[int, int]:
    """The cluster version that an entry sets; 0.0 if it sets none."""
    if _VERSION_FIELD not in entry.data or entry.type is not EntryType.NORMAL:
        return (0, 0)  # This is the usual case, and much faster than decoding every entry.
    try:
        request = decode_entry(entry.data)
    except ValueError:
        return (0, 0)
    text = request.cluster_version_set.ver if isinstance(request, InternalRaftRequest) else ""
    return major_minor(text) or (0, 0)


class ReportedRelease:
    """The versions that this member reports."""

    def __init__(self, applier: Applier, others: OtherVersions) -> None:
        self._applier = applier
        self.others = others

    @property
    def server(self) -> str:
        """The release of the server, such as ``3.7.4``."""
        downgrade = self._applier.downgrade
        target = major_minor(downgrade.target)
        if downgrade.enabled and target is not None and target == major_minor(self.cluster):
            return release_of(target)
        etcds = [(other.major, other.minor) for other in self.others.known().values() if not other.is_ours]
        return release_of(min(etcds)) if etcds else SERVER_VERSION

    @property
    def cluster(self) -> str:
        """The cluster version, such as ``3.5.0``; empty until the cluster has decided on one."""
        return self._applier.cluster_version

    @property
    def storage(self) -> str:
        """The version whose members could take over the data, such as ``3.5.0``; empty until it is known.

        For a member of etcd it says whether its program can be replaced. Our data follows the cluster version at once.
        """
        return "" if self.cluster == MIN_CLUSTER_VERSION else self.cluster
