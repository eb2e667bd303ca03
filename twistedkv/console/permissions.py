"""Finds the roles and the readable key ranges of a user, for the console and for ``tkv ls``."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final, Protocol

from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.refusals import action_of
from twistedkv.errors import FutureRevisionError, PermissionDeniedError, UserEmptyError
from twistedkv.pb import auth_pb2 as auth
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import FROM_KEY, prefix_end, prefix_range
from twistedkv.state.auth.store import ROOT

ALL_KEYS: Final = (b"\0", b"\0")
_FUTURE: Final = 1 << 62  # No cluster reaches this revision.
_READS: Final = (auth.Permission.READ, auth.Permission.READWRITE)


class UserConnection(Protocol):
    """A channel and its user, such as a session of the console."""

    @property
    def channel(self) -> Channel:
        """Makes the user's calls."""

    @property
    def user(self) -> str:
        """The user's name; "" if it is not known."""


async def roles_of(session: UserConnection) -> Sequence[str]:
    """The roles of the session's user, whose name must be known. Without authentication, everybody has the role root.

    Every user may make these calls, whereas a trial call that is not permitted would appear in the audit log.
    """
    with suppress(PermissionDeniedError):  # Before 3.7, etcd tells only root that authentication is enabled.
        if not (await session.channel.unary(methods.AUTH_STATUS, pb.AuthStatusRequest())).enabled:
            return [ROOT]
    return (await session.channel.unary(methods.USER_GET, pb.AuthUserGetRequest(name=session.user))).roles


async def has_root_role(session: UserConnection) -> bool:
    """Whether the user has the role root, or authentication is disabled."""
    try:
        if session.user:
            return ROOT in await roles_of(session)
        await session.channel.unary(methods.USER_LIST, pb.AuthUserListRequest())
    except PermissionDeniedError, UserEmptyError:
        return False
    return True


async def readable_ranges(session: UserConnection) -> list[tuple[bytes, bytes]]:
    """The ranges of keys that the user may read, as ``key`` and ``range_end`` of a request.

    They are in order, and do not overlap.

    Raises:
        PermissionDeniedError: the user may read no key, or may not read the roles.
    """
    if not session.user:
        start, end = ALL_KEYS
        # This error is raised before any key is read, but after the permission was checked.
        with suppress(FutureRevisionError):
            await session.channel.unary(methods.RANGE, pb.RangeRequest(key=start, range_end=end, revision=_FUTURE))
        return [ALL_KEYS]
    roles = await roles_of(session)
    if ROOT in roles:
        return [ALL_KEYS]
    found: set[tuple[bytes, bytes]] = set()
    for role in roles:
        granted = await session.channel.unary(methods.ROLE_GET, pb.AuthRoleGetRequest(role=role))
        found |= {(grant.key or FROM_KEY, grant.range_end) for grant in granted.perm if grant.permType in _READS}
    if not found:
        raise PermissionDeniedError
    return without_overlaps(found)


async def readable_below(session: UserConnection, prefix: bytes) -> list[tuple[bytes, bytes]]:
    """The parts of :func:`readable_ranges` that are below a prefix.

    Raises:
        PermissionDeniedError: there are none.
    """
    start, end = prefix_range(prefix)
    if prefix and not session.user:
        return [(start, end)]  # The roles are unknown, so the cluster decides.
    ranges = within(await readable_ranges(session), prefix)
    if not ranges:
        raise PermissionDeniedError(action_of(pb.RangeRequest(key=start, range_end=end)))
    return ranges


def within(ranges: Sequence[tuple[bytes, bytes]], prefix: bytes) -> list[tuple[bytes, bytes]]:
    """The parts of ranges that are below a prefix. A single key has no end."""
    lowest, last = prefix_range(prefix)
    found = []
    for key, range_end in ranges:
        start = max(key, lowest)
        end = min((end for end in (range_end or key + b"\0", last) if end != FROM_KEY), default=FROM_KEY)
        if start < end or end == FROM_KEY:
            found.append((start, end if range_end else b""))
    return found


def without_overlaps(ranges: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Join ranges that overlap, because a key that several roles may read must not be found or watched twice."""
    joined: list[tuple[bytes, bytes]] = []
    end = b""  # The end of the last range.
    for start, range_end in sorted(ranges):
        its_end = range_end or start + b"\0"
        if not joined or (end != FROM_KEY and end <= start):
            joined.append((start, range_end))
            end = its_end
        elif end != FROM_KEY and (its_end == FROM_KEY or its_end > end):
            joined[-1] = joined[-1][0], its_end
            end = its_end
    return joined


def split_into_prefixes(start: bytes, range_end: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The prefixes and single keys that a range consists of, in order, as ranges. A single key has no ``range_end``."""
    if not range_end:
        yield start, b""
        return
    while start < range_end or range_end == FROM_KEY:
        end = prefix_end(start)
        if range_end == FROM_KEY or (end != FROM_KEY and end <= range_end):
            yield start, end
            if end == FROM_KEY:
                return
            start = end
        else:
            yield start, b""
            start += b"\0"
