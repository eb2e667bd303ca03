"""The state of a check that was registered through Consul's API."""

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from twistedkv.agent.http.consul.registration.definitions import CRITICAL, PASSING, WARNING, CheckDefinition, status_of
from twistedkv.agent.messages import say
from twistedkv.client.discovery.checks import HealthMonitor
from twistedkv.client.discovery.checks.timing import LONGEST_S
from twistedkv.client.discovery.statuses import CheckResult
from twistedkv.scheduling.reactor import Reactor


class AgentCheck:
    """A monitor whose status comes from a probe or, for a TTL check, from the application's heartbeats.

    Attributes:
        critical_since_s: when the check became critical, by the reactor's clock.
        deadline_s: when a TTL check expires unless it gets a heartbeat.
    """

    has_result = True

    def __init__(self, definition: CheckDefinition, reactor: Reactor, what: str, status: str, output: str) -> None:
        self.definition = definition
        self.result = CheckResult(definition.id, status == PASSING, output, datetime.now(UTC), status == WARNING)
        self.critical_since_s: float = reactor.seconds()
        self.deadline_s: float = reactor.seconds() + definition.ttl_s
        self._reactor = reactor
        self._what = what
        self._changed: Callable[[], None] = lambda: None
        self._expiry: IDelayedCall | None = None

    @property
    def status(self) -> str:
        """``passing``, ``warning`` or ``critical``."""
        return status_of(self.result)

    @property
    def is_abandoned(self) -> bool:
        """Whether the check has been critical for so long that its service is to be deregistered."""
        limit_s = self.definition.deregister_after_s
        return self.status == CRITICAL and 0 < limit_s <= self._reactor.seconds() - self.critical_since_s

    def heartbeat(self, status: str, output: str) -> None:
        """Set the status of a TTL check, and restart its TTL."""
        self._restart_ttl()
        self._set(status, output)

    def renew(self) -> None:
        """Restart the TTL and the time until deregistration, because the check was registered again."""
        self._restart_ttl()
        self.critical_since_s = self._reactor.seconds()

    async def follow(self, changed: Callable[[], None]) -> None:
        """Keep ``result`` current until this is cancelled."""
        self._changed = changed
        if self.definition.probe is not None:
            monitor = HealthMonitor(self.definition.probe, self._reactor, self._what, in_task=False, has_warnings=True)
            monitor.result = self.result
            await monitor.follow(lambda: self._set(status_of(monitor.result), monitor.result.output))
        self._await_deadline()
        try:
            await Deferred()
        finally:
            self._stop_ttl()

    def _restart_ttl(self) -> None:
        self.deadline_s = self._reactor.seconds() + self.definition.ttl_s
        self._await_deadline()

    def _await_deadline(self) -> None:
        self._stop_ttl()
        if self.definition.ttl_s:
            left_s = max(0.0, self.deadline_s - self._reactor.seconds())
            self._expiry = self._reactor.callLater(min(left_s, LONGEST_S), self._expire)

    def _stop_ttl(self) -> None:
        if self._expiry is not None and self._expiry.active():
            self._expiry.cancel()

    def _expire(self) -> None:
        say(f"the check {self.definition.id} fails, because it had no heartbeat for {self.definition.ttl_s:g} s")
        self._set(CRITICAL, "TTL expired")

    def _set(self, status: str, output: str) -> None:
        if status != self.status:
            self.critical_since_s = self._reactor.seconds()
            self.result = CheckResult(self.result.name, status == PASSING, output, datetime.now(UTC), status == WARNING)
        self.result = replace(self.result, output=output)
        self._changed()
