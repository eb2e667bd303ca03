"""Auto-sync: a client learns the other members from the member list, and fails over to them.

The endpoints that the user has given are always kept. The command line uses :class:`KnownMembers` without Twisted, so
this module imports Twisted late.
"""

import json
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Final

from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import KVError

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from twistedkv.pb.rpc_pb2 import MemberListResponse

INTERVAL_S: Final = 10.0
_CLOSE_S: Final = 0.5  # How long the end of a short program waits for the member list.


class KnownMembers:
    """The client URLs of a cluster's voting members, as a client has last seen them.

    Args:
        file: keeps them for later programs. It is a cache: if it is damaged or cannot be written, it is ignored.
    """

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        self._saved: object = None  # The content of the file, as it was last read or written.
        self._cluster_id = 0
        self._current: list[Endpoint] = []
        self._removed: list[Endpoint] = []  # The given endpoints that have left the member list.
        if file is not None:
            with suppress(OSError, ValueError, LookupError, TypeError):
                self._saved = saved = json.loads(file.read_bytes())
                self._cluster_id = int(saved["cluster"])
                self._current, self._removed = _parsed(saved["current"]), _parsed(saved["removed"])

    @property
    def is_saved(self) -> bool:
        """Whether updates are saved, so that later programs benefit from them."""
        return self._file is not None

    def endpoints(self, given: Sequence[Endpoint]) -> list[Endpoint]:
        """The given endpoints, and then the other members. Given endpoints of removed members come last."""
        removed, known = set(map(_address, self._removed)), set(map(_address, given))
        others = [endpoint for endpoint in self._current if _address(endpoint) not in known]
        return sorted([*given, *others], key=lambda endpoint: _address(endpoint) in removed)

    def without_removed(self, given: Sequence[Endpoint]) -> list[Endpoint]:
        """The given endpoints, except those of removed members. If none is left, those of the current members."""
        return [server for server in given if _address(server) not in map(_address, self._removed)] or self._current

    def expected_cluster(self, given: Sequence[Endpoint], endpoint: Endpoint) -> int:
        """Return the cluster ID that a learned endpoint must report, as its address may have been reused; else 0."""
        return self._cluster_id if endpoint in self._current and _address(endpoint) not in map(_address, given) else 0

    def update(self, given: Sequence[Endpoint], response: MemberListResponse) -> None:
        """Take over a member list, which a given endpoint or a member of the expected cluster has returned."""
        if response.header.cluster_id != self._cluster_id:
            self._cluster_id, self._current, self._removed = response.header.cluster_id, [], []
        listed = _parsed(url for member in response.members if not member.isLearner for url in member.clientURLs)
        current = _usable(listed, given, self.endpoints(given))
        gone = set(map(_address, (*self._current, *self._removed))) - set(map(_address, current))
        removed = [endpoint for endpoint in given if _address(endpoint) in gone]
        if current:
            self._current, self._removed = current, removed
        self._save()

    def _save(self) -> None:
        content = {"cluster": self._cluster_id, "current": _urls(self._current), "removed": _urls(self._removed)}
        if self._file is None or content == self._saved:
            return
        from twistedkv.files.private import make_directory, replace_file  # This module is seldom needed.

        self._saved = content
        with suppress(OSError):
            make_directory(self._file.parent)
            replace_file(self._file, json.dumps(content).encode())


class AutoSync:
    """Calls ``refresh`` when it is started, and then every :data:`INTERVAL_S`. With None, it does nothing."""

    def __init__(self, refresh: Callable[[], Awaitable[None]] | None, clock: IReactorTime) -> None:
        self._refresh = refresh
        self._clock = clock
        self._timer: IDelayedCall | None = None
        self._running: Deferred[None] | None = None

    def start(self) -> None:
        """Start refreshing, unless auto-sync has already been started or stopped."""
        if self._refresh is not None and self._timer is None:
            self._timer = self._clock.callLater(0, self._run)

    async def stop(self) -> None:
        """Stop, after a refresh that is in progress."""
        self._refresh = None
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if self._running is not None and not self._running.called:
            await self._running.addTimeout(_CLOSE_S, self._clock).addErrback(lambda _: None)

    def _run(self) -> None:
        from twisted.internet.defer import Deferred

        self._timer = self._clock.callLater(INTERVAL_S, self._run)
        if self._running is None or self._running.called:
            self._running = Deferred.fromCoroutine(self._try_to_refresh())

    async def _try_to_refresh(self) -> None:
        assert self._refresh is not None
        with suppress(KVError):  # The program's own calls report an outage.
            await self._refresh()


def _usable(listed: Sequence[Endpoint], given: Sequence[Endpoint], known: Sequence[Endpoint]) -> list[Endpoint]:
    """The listed endpoints that lead to the same cluster from here, and that use TLS if the given ones do."""
    secure = any(endpoint.secure for endpoint in given)
    usable = [endpoint for endpoint in listed if endpoint.secure == secure and not endpoint.socket]
    # Loopback addresses of a cluster on another machine would lead to other servers on this one.
    is_here = not {_address(endpoint) for endpoint in usable if _is_local(endpoint)}.isdisjoint(map(_address, known))
    return [endpoint for endpoint in usable if is_here or not _is_local(endpoint)]


def _is_local(endpoint: Endpoint) -> bool:
    try:
        address = ip_address(endpoint.host)
    except ValueError:
        return endpoint.host.lower() == "localhost"
    return address.is_loopback or address.is_unspecified


def _address(endpoint: Endpoint) -> tuple[str, int, str]:
    host = endpoint.host.lower()
    return "127.0.0.1" if host == "localhost" else host, endpoint.port, endpoint.socket


def _parsed(urls: Iterable[str]) -> list[Endpoint]:
    endpoints = []
    for url in dict.fromkeys(urls):
        with suppress(ValueError):
            endpoints.append(Endpoint.parse(str(url)))
    return endpoints


def _urls(endpoints: Iterable[Endpoint]) -> list[str]:
    return [endpoint.text for endpoint in endpoints]
