"""Finds out which keys of each service the user may read and write."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import batched
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.client.discovery.registration.state import RegistrationSpec
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.refusals import action_of
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, RequestOp, TxnRequest
from twistedkv.scheduling.deferreds import all_of

_MAX_ASKED: Final = 16  # The permissions of at most this many services are probed at a time.
_MAX_NAMED: Final = 3  # One line of the log names at most this many prefixes.

_log = Logger()


class ServiceAccess(Enum):
    """Which of a service's keys the user may write."""

    ALL = auto()
    NO_STATUS = auto()  # The user may write only below services/NAME/.
    NONE = auto()


_ASK_AGAIN_S: Final = {ServiceAccess.NO_STATUS: 60.0, ServiceAccess.NONE: 2.0}


@dataclass(frozen=True, slots=True)
class KeyRange:
    """A range of keys. ``end`` is exclusive, and empty for a single key."""

    start: bytes
    end: bytes

    @classmethod
    def around(cls, keys: Collection[bytes]) -> KeyRange:
        """The smallest range with these keys, which needs the fewest permissions."""
        return cls(min(keys), max(keys) + b"\0" if len(keys) > 1 else b"")


class RegistrationPermissions:
    """The user's permissions for each service. Everything counts as permitted until a probe is refused."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._limited: dict[str, ServiceAccess] = {}
        self._due_s: dict[str, float] = {}  # When to probe each service in `_limited` again.

    def of(self, service: str) -> ServiceAccess:
        """Return the last known access to a service."""
        return self._limited.get(service, ServiceAccess.ALL)

    @property
    def limits(self) -> dict[str, ServiceAccess]:
        """The services for which something is refused."""
        return self._limited.copy()

    @property
    def next_due_s(self) -> float | None:
        """When the next service is due to be probed again; None if nothing is refused."""
        return min(self._due_s.values(), default=None)

    def due(self) -> list[str]:
        """The services whose permissions may have been granted meanwhile."""
        return [service for service, due_s in self._due_s.items() if due_s <= self._channel.reactor.seconds()]

    def keep_only(self, services: Collection[str]) -> None:
        """Forget the refusals for all services except these."""
        for service in self._limited.keys() - services:
            del self._limited[service], self._due_s[service]

    async def may_register(self, specs: Sequence[RegistrationSpec]) -> bool:
        """Whether the user may write the keys of these specs, which belong to one service."""
        return await self._may_write([spec.key for spec in specs])

    async def probe(self, by_service: Mapping[str, Sequence[RegistrationSpec]]) -> set[str]:
        """Probe the permissions for these services, log the changes, and return the services whose access changed."""
        found: dict[str, ServiceAccess] = {}
        for asked in batched(list(by_service), _MAX_ASKED):
            answers = await all_of([Deferred.fromCoroutine(self._ask(name, by_service[name])) for name in asked])
            found.update(zip(asked, answers, strict=True))
        changed = {service: access for service, access in found.items() if access is not self.of(service)}
        self._limited = {
            name: level for name, level in (self._limited | found).items() if level is not ServiceAccess.ALL
        }
        for service, access in found.items():
            if access is ServiceAccess.ALL:
                self._due_s.pop(service, None)
            else:
                # This causes at most one refusal a second, on average.
                pause_s = max(_ASK_AGAIN_S[access], len(self._limited))
                self._due_s[service] = self._channel.reactor.seconds() + pause_s
        _log_changes(changed)
        return set(changed)

    async def _ask(self, service: str, specs: Sequence[RegistrationSpec]) -> ServiceAccess:
        if not await self.may_register(specs):
            return ServiceAccess.NONE
        if service and not await self._may_write([key for spec in specs for key in spec.status_keys]):
            return ServiceAccess.NO_STATUS
        return ServiceAccess.ALL

    async def _may_write(self, keys: Collection[bytes]) -> bool:
        """Probe write access. A transaction without conditions needs the permissions for its unused second branch."""
        key_range = KeyRange.around(keys)
        # With prev_kv, the deletion needs both read and write permission.
        never = DeleteRangeRequest(key=key_range.start, range_end=key_range.end, prev_kv=True)
        try:
            await self._channel.unary(TXN, TxnRequest(failure=[RequestOp(request_delete_range=never)]))
        except PermissionDeniedError:
            return False
        return True


def registration_denied(specs: Iterable[RegistrationSpec]) -> PermissionDeniedError:
    """The error for registrations that may not be written. It names the prefix of each service, and any other keys."""
    ranges = (prefix_range(spec.key.rpartition(b"/")[0] + b"/") if spec.instance else (spec.key, b"") for spec in specs)
    # These are the same kind of request as in a probe.
    needed = (DeleteRangeRequest(key=start, range_end=end, prev_kv=True) for start, end in ranges)
    return PermissionDeniedError(action_of(*needed))


def _log_changes(changed: Mapping[str, ServiceAccess]) -> None:
    services = {access: [name for name in changed if name and changed[name] is access] for access in ServiceAccess}
    if services[ServiceAccess.NONE]:
        _log.warn(
            "some instances are not registered; grant this user readwrite for {prefixes}",
            prefixes=_prefixes("services", services[ServiceAccess.NONE]),
        )
    if services[ServiceAccess.NO_STATUS]:
        _log.warn(
            "failing checks are not shown, and `tkv service disable` has no effect; "
            "grant this user readwrite for {prefixes}",
            prefixes=_prefixes("service-status", services[ServiceAccess.NO_STATUS]),
        )
    if services[ServiceAccess.ALL]:
        _log.info(
            "this user now has all permissions for {prefixes}",
            prefixes=_prefixes("services", services[ServiceAccess.ALL]),
        )


def _prefixes(folder: str, services: Iterable[str]) -> str:
    prefixes = [f"{folder}/{service}/" for service in sorted(services)]
    more = f" and {len(prefixes) - _MAX_NAMED} more" if len(prefixes) > _MAX_NAMED else ""
    return f"the prefix{'es' if len(prefixes) > 1 else ''} {', '.join(prefixes[:_MAX_NAMED])}{more}"
