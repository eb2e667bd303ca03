"""Versions that members report to each other, such as ``3.5.33`` or ``3.6.0-rc.1``."""

import re
from typing import Final

from twistedkv.state.cluster.levels import OWN_LEVEL

SERVER_VERSION: Final = "3.7.4"  # The release of etcd whose API clients find here.
MIN_CLUSTER_VERSION: Final = "3.0.0"  # etcd api/version/version.go
MIN_PEER_VERSION: Final = "3.5.0"  # Older members crash on the entries in which our members publish their URLs.
# The version of a cluster without members of etcd. It is low enough for any supported etcd to join.
NEW_CLUSTER_VERSION: Final = "3.5.0"
WAL_VERSION: Final = "3.5.33"
"""What members tell each other when they connect: the newest release whose log entries they all accept.

Members of the first release stop changing v2 keys beside members of etcd 3.6 and later, which have no v2 API."""

# The last release of each minor version.
_RELEASES: Final = {(3, 5): "3.5.33", (3, 6): "3.6.14", (3, 7): SERVER_VERSION}

_VERSION: Final = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})\.[0-9]{1,9}(?:[-+].*)?", re.ASCII)


def major_minor(text: str) -> tuple[int, int] | None:
    """The first two numbers of a version; ``None`` if it is not one."""
    found = _VERSION.fullmatch(text)
    return None if found is None else (int(found[1]), int(found[2]))


def release_of(minor: tuple[int, int]) -> str:
    """The last release of a minor version of etcd. For an unknown version, that of the nearest known one."""
    return _RELEASES[min(max(minor, min(_RELEASES)), max(_RELEASES))]


def is_too_old(version: str) -> bool:
    """Whether a member of this version cannot be in a cluster with ours; false if the text is not a version."""
    found, needed = major_minor(version), major_minor(MIN_PEER_VERSION)
    return found is not None and needed is not None and found < needed


def too_old(version: str) -> str:
    """The message for a member of this version: that it is too old, and what to do."""
    return (
        f"it runs etcd {version}, which crashes in a cluster with members of twistedkv: upgrade it to "
        f"{MIN_PEER_VERSION} or later, or copy its data into a new cluster with `tkv storage import`"
    )


def versions_json(server_version: str, cluster_version: str, max_learners: int, key_id: str = "") -> bytes:
    """The response to ``GET /version`` on the peer port; ``cluster_version`` is empty until it is decided.

    Members of etcd and of the first release ignore the fields after ``storage``.

    Args:
        key_id: the ID of the member's current encryption key, if it has one.
    """
    cluster, storage = cluster_version or "not_decided", cluster_version or "unknown"
    versions = f'"etcdserver":"{server_version}","etcdcluster":"{cluster}","storage":"{storage}"'
    key = f',"encryption_key":"{key_id}"' if key_id else ""
    return f'{{{versions},"feature_level":{OWN_LEVEL},"max_learners":{max_learners}{key}}}'.encode()
