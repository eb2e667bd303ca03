"""Measures the size of the database and enforces its quota.

A write that would exceed the quota is not proposed. Instead the NOSPACE alarm is raised, which applies to all members.
The write is rejected only afterwards, so a client that sees the error also finds the alarm. Source: etcd
``server/storage/quota.go``, ``server/etcdserver/api/v3rpc/quota.go``.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.errors import MemoryFullError, NoSpaceError
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.waiters import Waiter
from twistedkv.state.apply import Alarms
from twistedkv.storage.backend import Size

REFRESH_S = 1.0
# The memory limit for writes that wait for the alarm. Further writes are refused without waiting.
MAX_REFUSED_BYTES = 16 << 20

_WAITER_BYTES = 1024  # The approximate memory of a waiting write, without its request.

_log = Logger()


@dataclass(eq=False)
class DatabaseQuota:
    """Estimates the size of the database, and rejects writes that would exceed the quota.

    Args:
        limit_bytes: the quota; unlimited if 0 or less.
        backlog_bytes: returns the size of the changes that are not in the database yet.
        exempt_bytes: returns the size of what does not count, because no command deletes it: the v2 store's events.
        alarms: while a member's memory is full, writes are refused here, so that they do not fill the log.
    """

    limit_bytes: int
    measure: Callable[[], Deferred[Size]]
    backlog_bytes: Callable[[], int]
    exempt_bytes: Callable[[], int]
    raise_alarm: Callable[[], Deferred[Any]]
    clock: IReactorTime
    alarms: Alarms = field(default_factory=Alarms)

    def __post_init__(self) -> None:
        self.size = Size(0, 0)  # The size at the last measurement.
        self.last_refused_bytes = 0  # The cost of the last write that did not fit.
        self._refused: list[Waiter[Any]] = []  # The writes that wait until the alarm is raised.
        self._refused_bytes = 0
        self._last_error = RepeatedError()
        self._loop = LoopingCall(self.refresh)
        self._loop.clock = self.clock

    @property
    def estimated_bytes(self) -> int:
        """The size of the database including changes that are not written yet.

        Excludes the space that grows while another program is reading, so that no such program can stop the cluster.
        """
        used_bytes = self.size.total - self.size.held + self.backlog_bytes()
        return max(used_bytes - self.exempt_bytes(), 0)  # A database may compress what is exempt.

    def start(self) -> None:
        """Measure the size now, and then once a second."""
        self._loop.start(REFRESH_S)

    def stop(self) -> None:
        """Stop measuring."""
        if self._loop.running:
            self._loop.stop()

    def admits(self, cost_bytes: int, write: Waiter[Any]) -> bool:
        """Whether a write of about ``cost_bytes`` fits. If not, ``write`` fails after the alarm was raised."""
        if self.alarms.for_memory:
            write.fail(MemoryFullError())
            return False
        if self.limit_bytes <= 0 or self.estimated_bytes + cost_bytes < self.limit_bytes:
            return True
        self.last_refused_bytes = cost_bytes
        if self._refused_bytes >= MAX_REFUSED_BYTES:  # Without a quorum, the alarm takes the whole request timeout.
            write.fail(NoSpaceError())
            return False
        self._refused.append(write)
        self._refused_bytes += _WAITER_BYTES + cost_bytes
        if len(self._refused) == 1:
            used = self.estimated_bytes
            text = "database quota reached: {used} of {quota} bytes used; `tkv doctor` says how to make room"
            _log.warn(text, used=used, quota=self.limit_bytes)
            self.raise_alarm().addErrback(self._not_raised).addBoth(self._refuse)
        return False

    async def refresh(self) -> None:
        """Measure the size again. If the database fails, the last known size remains."""
        try:
            self.size = await self.measure()
            self._last_error.clear()
        except Exception as error:  # This catches any error of the database.
            if self._last_error.is_new(error) and self._loop.running:
                _log.error("cannot measure the size of the database: {error}", error=error)

    def _refuse(self, _: Any) -> None:
        refused, self._refused = self._refused, []
        self._refused_bytes = 0
        for write in refused:
            write.fail(NoSpaceError())

    def _not_raised(self, failure: Failure) -> None:
        _log.warn("cannot raise the NOSPACE alarm: {error}", error=failure.value)
