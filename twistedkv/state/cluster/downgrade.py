"""A requested downgrade of the cluster by one minor version: its checks and its record.

The leader carries it out; see :mod:`twistedkv.server.tasks.clusterversion`. Source: etcd 3.7
``server/etcdserver/version``.
"""

import json
import re
from typing import Final, NamedTuple

from twistedkv import errors
from twistedkv.state.cluster.versions import is_too_old

_VERSION: Final = re.compile(
    r"([0-9]+)\.([0-9]+)(?:\.[0-9]+(?:-[0-9A-Za-z-]*(?:\.[0-9A-Za-z-]+)*)?(?:\+[0-9A-Za-z-]*(?:\.[0-9A-Za-z-]+)*)?)?"
)
_MAX_PART: Final = 2**63 - 1  # etcd parses the parts of a version as int64.


class Downgrade(NamedTuple):
    """Whether the cluster is being downgraded, and to which version."""

    target: str = ""  # A version such as "3.6.0"; empty if there is no downgrade.
    enabled: bool = False

    @property
    def is_unsupported(self) -> bool:
        """Whether members of the target version cannot be in a cluster with ours.

        Our members never start such a downgrade, but etcd's members do. Members of etcd 3.5 would not start again.
        """
        return self.enabled and is_too_old(self.target)

    def to_json(self) -> bytes:
        """Encode as in etcd's ``cluster`` bucket."""
        return json.dumps({"target-version": self.target, "enabled": self.enabled}, separators=(",", ":")).encode()

    @classmethod
    def from_json(cls, encoded: bytes) -> Downgrade:
        """Decode the result of :meth:`to_json`."""
        try:
            fields = json.loads(encoded)
            return cls(str(fields.get("target-version", "")), bool(fields.get("enabled", False)))
        except AttributeError as error:
            raise ValueError(f"not a downgrade record: {encoded!r}") from error

    def check_start(self, wanted: str, cluster_version: str) -> str:
        """Check that a downgrade to ``wanted`` may start now; returns the target version.

        Args:
            wanted: one minor version below the cluster's; only its major and minor parts matter.
            cluster_version: the current version; empty until the cluster has decided on one.

        Raises:
            KVError: the downgrade may not start.
        """
        found = _VERSION.fullmatch(wanted)
        if found is None or max(map(int, found.groups())) > _MAX_PART:
            raise errors.DowngradeFormatError
        if not cluster_version:
            raise errors.RPCError(errors.Code.FAILED_PRECONDITION, errors.ClusterVersionUnavailableError.text)
        major, minor = (int(part) for part in cluster_version.split(".")[:2])
        if (int(found[1]), int(found[2])) != (major, minor - 1):
            raise errors.DowngradeTargetError
        target = f"{major}.{minor - 1}.0"
        if is_too_old(target):
            raise errors.UnsupportedDowngradeError
        if self.enabled:
            raise errors.DowngradeInProgressError
        return target
