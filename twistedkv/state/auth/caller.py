"""Identifies who sent a request."""

from functools import lru_cache
from typing import Final, NamedTuple

from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader


class Caller(NamedTuple):
    """The user who has sent a request, and the auth revision at which the user was identified."""

    user: str = ""
    revision: int = 0  # The revision is 0 if nobody was identified.


NOBODY: Final = Caller()


@lru_cache(maxsize=1024)
def identified(user: str, revision: int) -> Caller:
    """Like ``Caller(user, revision)``, but faster: there are few callers, so they are cached."""
    return Caller(user, revision)


@lru_cache(maxsize=1024)
def header_of(caller: Caller) -> bytes:
    """What to append to a log entry to record its caller; empty if nobody was identified.

    It is an encoded ``header`` of an InternalRaftRequest without an id. The proposer appends a second one with the id,
    and protobuf merges the two.
    """
    if not caller.revision:
        return b""
    header = RequestHeader(username=caller.user, auth_revision=caller.revision)
    return InternalRaftRequest(header=header).SerializeToString()
