"""Handles requests that the user may not make: names their keys in errors, and remembers refused optional requests.

The command line uses this module without Twisted.
"""

from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING, AnyStr, Final

from twistedkv.errors import KVError, PermissionDeniedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import FROM_KEY, prefix_end

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

REMEMBERED_S: Final = 30.0  # A refusal is forgotten after this time, because a permission may be granted at any time.
MAX_REMEMBERED: Final = 1000
_LEASE_KEYS: Final = "the keys of lease"
_MAX_ACTIONS: Final = 10  # One message lists at most this many actions.
_MAX_KEY_CHARACTERS: Final = 120  # A message shows only the start and the end of a longer key.


class RefusalCache:
    """Recently refused requests: ``if what not in refusals``. The caller chooses how to name a request."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._until_s: dict[object, float] = {}  # When each refusal expires, the earliest first.

    def __contains__(self, what: object) -> bool:
        return what in self._until_s and self._clock.seconds() < self._until_s[what]

    def add(self, what: object) -> None:
        """Record that a request has just been refused."""
        self._until_s.pop(what, None)
        self._until_s[what] = self._clock.seconds() + REMEMBERED_S
        if len(self._until_s) > MAX_REMEMBERED:
            del self._until_s[next(iter(self._until_s))]


def with_denied_keys(error: KVError, request: object) -> KVError:
    """The error of a request. If it is a :class:`PermissionDeniedError`, it names the request's keys."""
    return PermissionDeniedError(action_of(request)) if isinstance(error, PermissionDeniedError) else error


def action_of(*requests: object) -> str:
    """What requests need a permission for, such as "write the key 'a'"; "" if they have no keys.

    A server does not say which part of a transaction it has denied, so all parts are listed.
    """
    verbs: dict[str, set[str]] = {}
    for verb, keys in chain.from_iterable(map(_accesses, requests)):
        verbs.setdefault(keys, set()).add(verb)
    actions = [f"{' and '.join(sorted(needed))} {keys}" for keys, needed in verbs.items()]
    # The keys of a lease are the least likely cause, so they come last.
    actions.sort(key=lambda action: _LEASE_KEYS in action)
    if len(actions) <= 1:
        return "".join(actions)
    more = f", and {len(actions) - _MAX_ACTIONS} more" if len(actions) > _MAX_ACTIONS else ""
    return f"do at least one of these: {', '.join(actions[:_MAX_ACTIONS])}{more}"


def _accesses(request: object) -> Iterator[tuple[str, str]]:
    """Each "read" or "write" of a request, with its keys in words. See :mod:`twistedkv.state.auth.checks`."""
    match request:
        case pb.RangeRequest() | pb.WatchCreateRequest() | pb.Compare():
            yield "read", _range_text(request.key, request.range_end)
        case pb.PutRequest() | pb.DeleteRangeRequest():
            keys = _range_text(request.key, getattr(request, "range_end", b""))
            yield "write", keys
            if request.prev_kv:
                yield "read", keys
            if isinstance(request, pb.PutRequest) and request.lease:
                yield "write", f"{_LEASE_KEYS} {request.lease:x}"
        case pb.TxnRequest():
            operations = (operation for op in (*request.success, *request.failure) for _, operation in op.ListFields())
            for part in (*operations, *request.compare):
                yield from _accesses(part)
        case pb.LeaseRevokeRequest() | pb.LeaseKeepAliveRequest():
            yield "write", f"{_LEASE_KEYS} {request.ID:x}"
        case pb.LeaseTimeToLiveRequest():
            yield "read", f"{_LEASE_KEYS} {request.ID:x}"


def _range_text(key: bytes, range_end: bytes) -> str:
    if range_end in (b"", key + b"\0"):
        return f"the key {_quoted(key)}"
    if range_end == FROM_KEY:
        return "all keys" if key <= FROM_KEY else f"the keys from {_quoted(key)} on"
    if range_end == prefix_end(key):
        return f"the prefix {_quoted(key)}"
    return f"the keys from {_quoted(key)} up to {_quoted(range_end)}"


def _quoted(key: bytes) -> str:
    """A key in quotes, with escapes for control characters and for bytes that are not UTF-8."""

    def shortened(text: AnyStr, gap: AnyStr) -> AnyStr:
        half = _MAX_KEY_CHARACTERS // 2
        return text if len(text) <= _MAX_KEY_CHARACTERS else text[:half] + gap + text[-half:]

    try:
        return repr(shortened(key.decode(), "..."))
    except UnicodeDecodeError:
        return repr(shortened(key, b"...")).removeprefix("b")
