"""The differences from etcd that are allowed. Describe a new one in ``docs/differences.md``, too.

A comparison reduces each response to its *parts*: the status, header fields, and the fields of its message or JSON
object. It fails if a part differs that is not in :data:`ALLOWED`, and if a difference in there no longer occurs.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

from tests.support.etcd import REFERENCE, V3_7

Parts = Mapping[str, object]
"""The parts of a response by their names."""


class Kind(Enum):
    """What is compared. Each kind has a test in which all its allowed differences occur."""

    SERVERS = "requests to servers"  # See test_differential.py.
    HTTP = "HTTP requests that do not depend on data"  # See test_http.py.
    BODIES = "whether a JSON body is accepted"  # See test_jsonpb.py.


@dataclass(frozen=True, slots=True)
class AllowedDifference:
    """Parts that may differ in the responses to some requests."""

    versions: tuple[str, ...]  # of etcd, which all answer differently from ours
    kind: Kind
    requests: str  # a pattern that is searched in the text of the request
    parts: tuple[str, ...]


_OLD_TEXT: Final = ("content-type", "x-content-type-options", "body", "error", "code", "message")

ALLOWED: Final = (
    # The gateway's errors have the fields of both releases.
    AllowedDifference((V3_7,), Kind.SERVERS, "^(gateway|GET|POST) ", ("error",)),
    AllowedDifference((V3_7,), Kind.HTTP, "^[A-Z]+ [^ ]*/v3", ("error",)),
    # Unknown paths and wrong methods below /v3/ get the JSON errors of 3.7.
    AllowedDifference((REFERENCE,), Kind.SERVERS, "^GET /v3/", ("status", *_OLD_TEXT)),
    AllowedDifference((REFERENCE,), Kind.HTTP, "^(?!POST)[A-Z]+ /v3/", ("status", "content-length", *_OLD_TEXT)),
    AllowedDifference((REFERENCE,), Kind.HTTP, "^POST /v3/(|kv|kv/put/|KV/put) ", ("content-length", *_OLD_TEXT)),
    # The gateway accepts what either release accepts, except for two members of a oneof.
    AllowedDifference((REFERENCE, V3_7), Kind.BODIES, "", ("accepted",)),
    AllowedDifference((REFERENCE,), Kind.BODIES, "request_put.*request_range", ("refused",)),
    # /version also has the version of twistedkv.
    AllowedDifference((REFERENCE, V3_7), Kind.SERVERS, "^GET /version", ("twistedkv",)),
    # A member reports the version 3.7, and has the fields that are new since 3.5.
    AllowedDifference((REFERENCE,), Kind.SERVERS, "^GET /version", ("etcdserver", "storage")),
    AllowedDifference((REFERENCE,), Kind.SERVERS, "/Status ", ("version", "storageVersion")),
    AllowedDifference((REFERENCE,), Kind.SERVERS, "/Status ", ("dbSizeQuota", "downgradeInfo")),
    AllowedDifference((REFERENCE,), Kind.SERVERS, "/HashKV ", ("hash_revision",)),
    # A new cluster has the cluster version and the storage version 3.5.
    AllowedDifference((V3_7,), Kind.SERVERS, "/Status ", ("storageVersion",)),
    AllowedDifference((V3_7,), Kind.SERVERS, "^GET /version", ("etcdcluster", "storage")),
    # A range with keys_only returns the lease of each key, as in 3.5.
    AllowedDifference((V3_7,), Kind.SERVERS, "/Range .*keys_only: true", ("kvs",)),
    AllowedDifference((V3_7,), Kind.SERVERS, "/Txn .*keys_only: true", ("responses",)),
    # An unknown sort order is refused, as in 3.7.
    AllowedDifference((REFERENCE,), Kind.SERVERS, "sort_order: 7", ("outcome",)),
    # A transaction with several errors may get another one of them.
    AllowedDifference((V3_7,), Kind.SERVERS, "/Txn .* revision: ", ("status", "code", "text", "message")),
)


class Comparison:
    """Finds differences from one version of etcd, and keeps track of the allowed ones.

    Args:
        version: of etcd.
        kind: what is compared.
    """

    def __init__(self, version: str, kind: Kind) -> None:
        self.version = version
        self._missing = {each: set(each.parts) for each in ALLOWED if each.kind is kind and version in each.versions}

    def unexpected(self, request: str, differing: Iterable[str]) -> set[str]:
        """Return those of the ``differing`` parts that are not allowed to differ for this request."""
        wrong = set(differing)
        for allowed, missing in self._missing.items():
            if wrong and re.search(allowed.requests, request):
                missing -= wrong
                wrong -= set(allowed.parts)
        return wrong

    def outdated(self) -> list[str]:
        """Describe the allowed differences that have not occurred."""
        return [
            f"{', '.join(sorted(missing))} no longer differs from etcd {self.version} for {allowed.requests!r}"
            for allowed, missing in self._missing.items()
            if missing
        ]


def differing(expected: Parts, found: Parts) -> set[str]:
    """Return the names of the parts that differ; ``order`` if their order does."""
    absent = object()
    names = {name for name in {*expected, *found} if expected.get(name, absent) != found.get(name, absent)}
    if [name for name in expected if name in found] != [name for name in found if name in expected]:
        names.add("order")
    return names
