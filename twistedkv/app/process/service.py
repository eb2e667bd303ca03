"""Runs a member as its own process; used by ``twistedkv``, ``twistd twistedkv`` and ``tap/twistedkv.tac``.

Sets up log, signals, exit status, clock, threads and garbage collection for the process, which ends together with its
member. To run a member inside another application, use :class:`~twistedkv.app.service.MemberService` instead.
"""

import faulthandler
import os
import sys
from collections.abc import Awaitable
from contextlib import ExitStack
from functools import cache, partial
from typing import Any, Final, cast

from twisted.application.service import IService, MultiService, Service
from twisted.internet.defer import Deferred, TimeoutError
from twisted.logger import ILogObserver, Logger
from twisted.python.components import Componentized

from twistedkv.app.data.urls import recorded_storage
from twistedkv.app.process.busypoll import BusyPoller
from twistedkv.app.process.garbage import GarbagePolicy
from twistedkv.app.process.imports import import_for_member
from twistedkv.app.process.logcontexts import skip_log_contexts
from twistedkv.app.process.logging import ProcessLog
from twistedkv.app.process.reservations import TRIM_INTERVAL_S, reduce_reservations, trim_heap
from twistedkv.app.process.startup import (
    DATA_LOST_STATUS,
    HALTED_STATUS,
    REMOVED_STATUS,
    START_FAILED_STATUS,
    StartupReporter,
    stop_once,
)
from twistedkv.app.process.systemd import ServiceManager
from twistedkv.app.process.turns import TurnMonitor
from twistedkv.app.service import MemberService, assemble_member, explain, use_monotonic_time
from twistedkv.client.config.certificates import recording, uses_tls
from twistedkv.config.options import Config
from twistedkv.errors import RemovedError
from twistedkv.protocols.port import MAX_CONNECTIONS
from twistedkv.protocols.sockets.descriptors import raise_descriptor_limit
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.scheduling.reactor import Reactor
from twistedkv.storage.wal.base import WALMissingError

MAX_STOP_S: Final = 25.0  # This is less than the time that Kubernetes waits before it kills a process.
# After each system call, the reactor may have to wait this long for the storage thread. Python's default is 5 ms.
SWITCH_INTERVAL_S: Final = 0.0005

_log = Logger()


class MemberProcess(MultiService):
    """Runs ``member``. If it cannot start or must stop, the process ends with a message and an exit status.

    Args:
        log: None if twistd configures the log.
    """

    def __init__(
        self, member: MemberService, reactor: Reactor, startup: StartupReporter, log: ProcessLog | None
    ) -> None:
        super().__init__()
        self._member = member
        self._reactor = reactor
        self._startup = startup
        self._log_output = log or ProcessLog(member.config)
        self._has_started = False
        self._systemd = ServiceManager(os.environ, reactor)
        member.setServiceParent(self)

    def setServiceParent(self, parent: Any) -> None:
        """Also add the log to the application, because twistd looks for it there before starting any service.

        If the log cannot be written, the process ends here with a message and status 2.
        """
        super().setServiceParent(parent)
        if self._log_output.outputs and isinstance(parent, Componentized):
            try:
                parent.setComponent(ILogObserver, self._log_output.observer())
            except OSError as error:
                sys.stderr.write(f"twistedkv: cannot write the log: {error}\n")
                raise SystemExit(START_FAILED_STATUS) from error

    def startService(self) -> None:
        """Start the member."""
        if sys.__stderr__ is not None:
            faulthandler.enable(sys.__stderr__)  # This prints the stacks when systemd's watchdog sends SIGABRT.
        self._reactor.callWhenRunning(self._startup.end_on_sigterm, self._reactor)
        self._log_output.watch(self._reactor, lambda: self._member.namedServices.get("audit-log"))
        self._member.when_waiting().addCallback(self._started, "standby", "standby: another process serves this member")
        ready = self._member.when_ready()
        ready.addCallbacks(self._started, lambda _: None, ("member", "serving clients"))  # _failed handles failures
        self._member.when_failed().addCallback(self._failed)
        with self._startup.end_on_sigint():
            super().startService()

    def stopService(self) -> Deferred[None]:
        """Stop the member; fires when everything is closed."""
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        self._systemd.stopping()
        stopped: Deferred[object] = Deferred()  # The time limit must not cancel the stop itself.
        super().stopService().chainDeferred(stopped)
        try:
            await stopped.addTimeout(MAX_STOP_S, self._reactor)
        except TimeoutError:  # Like a crash, this loses no acknowledged write.
            _log.error("ending without the database or disk, which has not answered for {s:g} s", s=MAX_STOP_S)
        self._log_output.unwatch()

    def _started(self, _: None, role: str, status: str) -> None:
        self._has_started = True
        _log.info("the {role} has started; process id {pid}", role=role, pid=os.getpid())
        self._log_output.note_audit_log()
        self._startup.started()
        self._systemd.ready(status)

    def _failed(self, error: BaseException) -> None:
        if isinstance(error, RemovedError):
            status = REMOVED_STATUS
        elif isinstance(error, WALMissingError) and recorded_storage(self._member.config.data_dir) is None:
            status = DATA_LOST_STATUS
        else:
            status = HALTED_STATUS if self._has_started else START_FAILED_STATUS
        self._startup.ended(status, explain(error))
        self._reactor.callWhenRunning(stop_once, self._reactor)  # The reactor may not be running yet.


class _Tuning(Service):
    """Starts and stops what affects the whole process. Turns are not measured while ``member`` starts."""

    def __init__(self, member: MemberService, garbage: GarbagePolicy, turns: TurnMonitor, poller: BusyPoller) -> None:
        self._member = member
        self._garbage = garbage
        self._turns = turns
        self._poller = poller

    def startService(self) -> None:
        super().startService()
        self._member.when_waiting().addCallback(lambda _: self._garbage.start())  # A standby may wait for months.
        self._member.when_ready().addCallbacks(self._ready, lambda _: None)  # MemberProcess handles failures

    def _ready(self, _: None) -> None:
        sys.setswitchinterval(SWITCH_INTERVAL_S)
        self._poller.start()  # The poller starts first, so that polling does not count as part of a turn.
        self._turns.start()

    def stopService(self) -> None:
        super().stopService()
        self._turns.stop()
        self._poller.stop()
        self._garbage.stop()


class _CertificateRecords(Service):
    """Lets the clients on this machine find the member's certificates, on systems without /proc."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._records = ExitStack()

    def startService(self) -> None:
        super().startService()
        config = self._config
        named = (config.cert_file, config.key_file, config.trusted_ca_file)
        listened = ",".join(map(str, config.listen_client_urls))
        ports = {url.port for url in config.listen_client_urls if url.secure and url.port}
        for port in (port for port in ports if uses_tls(port, listened, "", "localhost")):
            self._records.enter_context(recording(port, named, config.own_certificates_directory.absolute()))

    def stopService(self) -> None:
        super().stopService()
        self._records.close()


def make_service(config: Config, reactor: object, log: ProcessLog | None = None, *, daemon: bool = False) -> IService:
    """Create the top-level service of a process that runs one member.

    Args:
        log: None if twistd configures the log.
        daemon: the process is about to become a daemon.
    """
    use_monotonic_time(reactor)
    skip_log_contexts(reactor)
    if config.memory.hard.is_limited:
        reduce_reservations()
    if sys.platform == "linux":  # Elsewhere, Twisted may use select(), which fails beyond 1,024 descriptors.
        raise_descriptor_limit(MAX_CONNECTIONS)
    startup = StartupReporter()
    if daemon:
        startup.daemonise()
    garbage, turns = GarbagePolicy(cast(Reactor, reactor)), TurnMonitor(reactor)
    import_once = cache(partial(import_for_member, config))  # A repair assembles again, perhaps after an upgrade.

    def assemble(*arguments: Any) -> Awaitable[None]:
        import_once()
        return assemble_member(*arguments, while_loading=garbage.while_loading, process_metrics=turns)

    member = MemberService(config, reactor, assemble)
    process = MemberProcess(member, cast(Reactor, reactor), startup, log)
    _Tuning(member, garbage, turns, BusyPoller(reactor, config.busy_poll_s)).setServiceParent(process)
    _CertificateRecords(config).setServiceParent(process)
    if (limit := config.memory.hard).cgroup is not None:  # A ulimit would count the returned pages nevertheless.
        PeriodicCall(cast(Reactor, reactor), TRIM_INTERVAL_S, partial(trim_heap, limit)).setServiceParent(process)
    return process
