"""A member as a tree of Twisted services, for any application.

Signals, exit status and logs belong to the whole process, and are left to :mod:`twistedkv.app.process.service`.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from enum import Enum
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, cast

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredLock, fail, succeed
from twisted.internet.error import CannotListenError, ConnectionRefusedError
from twisted.internet.interfaces import IDelayedCall, IProtocol
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.runtime import seconds as wall_clock

from twistedkv.app.data.directory import DataDirectoryError
from twistedkv.app.data.urls import keeps_data, record_storage, recorded_storage
from twistedkv.app.freeports import real_ports
from twistedkv.app.hints import explain_port
from twistedkv.app.member.directory import DataDirectoryService
from twistedkv.app.pki.files.automatic import explain_certificates
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.app.pki.renewal import CertificatesService
from twistedkv.app.platform import Platform
from twistedkv.app.repair.state import RepairTracker
from twistedkv.app.tree import OrderedMultiService
from twistedkv.config.addresses import is_local
from twistedkv.config.memory import read_memory_limit
from twistedkv.config.options import Config
from twistedkv.config.sources import one_line
from twistedkv.config.version import described_version
from twistedkv.errors import MustStopError
from twistedkv.files.private import ownership_advice
from twistedkv.protocols.tls.contexts import CertificateError
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.auth.tokens import TokenOptionError
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.server.etcdfiles.database import SnapshotCorruptError
from twistedkv.state.auth.store import ROOT
from twistedkv.storage.backend import BackendError, DatabaseInUseError, DatabaseUnavailableError
from twistedkv.storage.wal.base import WALMissingError, WALUnavailableError
from twistedkv.storage.wal.files import WALCorruptError, WALError

if TYPE_CHECKING:
    from twistedkv.app.member.ports import ClientPorts
    from twistedkv.client.client import Client

# Errors that an operator can fix. They are logged without a traceback.
_EXPECTED = (
    BackendError,
    BootstrapError,
    TokenOptionError,
    CannotListenError,
    CertificateError,
    CertificateFileError,
    DataDirectoryError,
    MemoryError,
    MustStopError,
    OSError,
    SnapshotCorruptError,
    WALError,
)

_RETRY_S: Final = 1.0  # The time between attempts to start while the database or the disk is not available.
_READY_TIMEOUT_S: Final = 5.0  # How long a call from this process waits for the start.
_RESET_S: Final = 5.0  # A stop this soon after the deletion of the data means that it was intended, as in a test.

_log = Logger()


class _Phase(Enum):
    """What a :class:`MemberService` is doing. The value tells a client why its call is refused.

    The phases follow each other in this order; WAITING may be skipped. Each can lead to FAILED, or back to STOPPED.
    A database that may be corrupt, or a disk that fails to read, leads to REPAIRING,
    and from there to STARTING.
    """

    STOPPED = "it is not running"
    STARTING = "it is still starting"
    WAITING = "it waits as a standby, because another process serves it"
    SERVING = ""
    REPAIRING = "its database cannot be read"  # The member's children are being stopped.
    FAILED = "it has failed"  # This phase lasts until the next start.


OnFailure = Callable[[BaseException], None]
Assemble = Callable[
    [OrderedMultiService, Config, Platform, RepairTracker, Callable[[], None], OnFailure], Awaitable[None]
]


def assemble_member(*arguments: Any, **options: Any) -> Awaitable[None]:
    """See :func:`twistedkv.app.member.assembly.start_member`. Imported late, because it loads the whole server."""
    from twistedkv.app.member.assembly import start_member

    return start_member(*arguments, **options)


class MemberService(OrderedMultiService):
    """A member that runs inside any Twisted application.

    It uses its own files, ports and threads, and changes nothing else in the process. If it cannot start or must stop,
    :meth:`when_ready` and :meth:`when_failed` report the reason, and the application continues. It can be stopped and
    started again.

    Its children are ``data-directory``, ``certificates``, and those of :mod:`twistedkv.app.member.assembly`:
    ``storage``, ``peer-port``, ``raft``, ``tasks``, ``client-ports`` and others. Each start creates new children.

    Args:
        reactor: the reactor; see :func:`use_monotonic_time`.
        assemble: adds and starts the children after ``certificates``.
        platform: the machine; the real one by default.
    """

    def __init__(
        self, config: Config, reactor: object, assemble: Assemble = assemble_member, platform: Platform | None = None
    ) -> None:
        super().__init__()
        self.config = config
        self._reactor = cast(Reactor, reactor)  # Type checkers see twisted.internet.reactor as a module.
        self._assemble = assemble
        self._platform = platform or Platform(self._reactor)
        self._starting: Deferred[None] = succeed(None)
        self._phase = _Phase.STOPPED
        self._failure: BaseException | None = None  # Why the phase is FAILED.
        self._ready = DeferredGroup[None]()
        self._waiting = DeferredGroup[None]()
        self._failed = DeferredGroup[BaseException]()
        self._repair = RepairTracker(self._platform.monotonic_s)
        self._start_error = RepeatedError()
        self._closing = DeferredLock()
        self._scheduled_close: IDelayedCall | None = None  # The timer that closes the children after a failure.
        self._announcement: IDelayedCall | None = None  # The timer that announces that this process waits as a standby.

    def when_ready(self) -> Deferred[None]:
        """Fires when clients can connect. Fails if the member cannot start, or is stopped first."""
        if self._phase is _Phase.SERVING:
            return succeed(None)
        return self._ready.add() if self._failure is None else fail(self._failure)

    def when_waiting(self) -> Deferred[None]:
        """Fires when this process waits as a standby, because another process serves the member."""
        return succeed(None) if self._phase is _Phase.WAITING else self._waiting.add()

    def when_failed(self) -> Deferred[BaseException]:
        """Fires with the reason when the member could not start or had to stop itself.

        Everything is then closed automatically; call :meth:`stopService` to wait for that.
        """
        return self._failed.add() if self._failure is None else succeed(self._failure)

    @property
    def client_urls(self) -> list[str]:
        """The URLs that this member advertises to clients. Port 0 is replaced by the real port during the start."""
        return [str(url) for url in self.config.advertise_client_urls]

    @property
    def peer_urls(self) -> list[str]:
        """The URLs that this member advertises to other members."""
        return [str(url) for url in self.config.initial_advertise_peer_urls]

    def client(self, user: str = ROOT) -> "Client":  # noqa: UP037 - inspect.signature() evaluates it
        """A client of this member, without a port and without certificates.

        It can be created at any time. While the member starts, calls wait for it.

        Args:
            user: the identity of the calls when authentication is enabled; no password is needed.
        """
        # These imports are deferred, because only applications need them.
        from twistedkv.app.member.client import own_endpoint
        from twistedkv.client.client import Client
        from twistedkv.client.transport.channel import Channel

        return Client.over(Channel([own_endpoint(self.config.name, partial(self._accept, user))], self._reactor))

    def startService(self) -> None:
        """Start the member in the background. Never raises, or the parent would not start its other services."""
        Service.startService(self)
        self._phase, self._failure = _Phase.STARTING, None
        self._repair = RepairTracker(self._platform.monotonic_s)
        _log.info("starting twistedkv {version}", version=described_version())
        if getattr(self._reactor, "seconds", None) is wall_clock:
            _log.warn("timers stop if the system clock is set back; call use_monotonic_time(reactor) first")
        self._starting = Deferred.fromCoroutine(self._try_to_start())

    def stopService(self) -> Deferred[None]:
        """Stop the member, even while it is starting; fires when everything is closed."""
        Service.stopService(self)
        for call in (self._scheduled_close, self._announcement):
            if call is not None and call.active():
                call.cancel()
        return self._closing.run(self._close)

    async def _accept(self, user: str) -> IProtocol:
        """Accept a connection from this process. Raises ConnectionRefusedError with the reason if it cannot."""
        if self._phase in (_Phase.STARTING, _Phase.WAITING, _Phase.REPAIRING):
            with suppress(Exception):  # The phase tells the reason.
                await self.when_ready().addTimeout(_READY_TIMEOUT_S, self._reactor)
        if self._phase is _Phase.SERVING:
            ports: ClientPorts = self.getServiceNamed("client-ports").ports
            return ports.accept(user)
        detail = "" if self._failure is None else f": {explain(self._failure)}"
        raise ConnectionRefusedError(string=self._phase.value + detail)

    async def _try_to_start(self) -> None:
        try:
            await self._start()
        except Exception as error:
            if self._phase is _Phase.REPAIRING:
                return  # The member has stopped itself, and is about to start again.
            if self.running and self._phase is not _Phase.FAILED and self._repair.may_pass(error):
                if self._start_error.is_new(error):
                    _log.error("cannot start yet, will retry: {reason}", reason=explain(error))
                self._start_again_after(_RETRY_S)
            # Otherwise the member was stopped while it was starting.
            elif self.running or not isinstance(error, CancelledError):
                self._fail("the member could not start: {reason}", error)

    async def _start(self) -> None:
        try:
            self._repair.check_wal()
        except WALMissingError:
            _log.error("the write-ahead log is lost too; ending in {s:g} s", s=_RESET_S)
            await deferLater(self._reactor, _RESET_S)
            raise
        config = replace(self.config, import_etcd="") if self._repair.was_running else self.config
        self.add("data-directory", DataDirectoryService(config, self._reactor))
        await self.start_children()
        with real_ports(self.config) as self.config:
            self.add("certificates", certificates := CertificatesService(self.config, self._platform))
            await self.start_children()
            await self._start_with_retries(certificates)
        if self._phase in (_Phase.FAILED, _Phase.REPAIRING):
            return  # The member has stopped itself, and is about to be closed.
        if self.config.makes_client_certificates and any(url.secure for url in self.config.listen_client_urls):
            explain_certificates(certificates.config)
        _warn_of_plaintext(self.config)
        self._phase = _Phase.SERVING
        self._start_error.clear()
        self._ready.fire(None)

    async def _start_with_retries(self, certificates: CertificatesService) -> None:
        """Start the remaining children. A standby that cannot take over stops them, and waits again."""
        while True:
            try:
                config = certificates.config
                return await self._assemble(self, config, self._platform, self._repair, self._begin_waiting, self._halt)
            except Exception as error:
                await self.stop_children(after=certificates)
                if self.config.standby and isinstance(error, DatabaseInUseError):
                    _log.info("another process has taken over first: {error}", error=error)
                elif self.config.standby and isinstance(error, DatabaseUnavailableError | WALUnavailableError):
                    _log.error("cannot serve this member yet, will retry: {error}", error=error)
                    await deferLater(self._reactor, _RETRY_S)
                else:
                    raise

    def _begin_waiting(self) -> None:
        self._phase = _Phase.WAITING
        # The announcement is deferred, because a callback may stop this service, and the start cannot be cancelled
        # while it runs.
        self._announcement = self._reactor.callLater(0, self._waiting.fire, None)

    def _halt(self, error: BaseException) -> None:
        """Called when the member must stop itself, possibly while it is starting."""
        if self.running and self._phase is not _Phase.FAILED and self._repair.takes_over(error):
            self._start_again_after(0)
        else:
            self._fail("the member stopped itself: {reason}", error)

    def _start_again_after(self, delay_s: float) -> None:
        self._phase = _Phase.REPAIRING
        self._scheduled_close = self._reactor.callLater(delay_s, self._closing.run, self._start_again)

    async def _start_again(self) -> None:
        """Stop all children and start new ones."""
        self._starting.cancel()
        await self._starting
        with suppress(Exception):  # The error has been logged.
            await self.stop_children()
        if self.running and self._phase is _Phase.REPAIRING:
            self._phase = _Phase.STARTING
            self._starting = Deferred.fromCoroutine(self._try_to_start())

    def _fail(self, message: str, error: BaseException) -> None:
        if self._phase is _Phase.FAILED:
            return  # Only the first error is the reason.
        if isinstance(error, _EXPECTED):
            _log.critical(message, reason=explain(error))
        else:
            _log.failure(message, failure=Failure(error), reason=explain(error))
        if isinstance(error, WALMissingError) and keeps_data(self.config.storage):
            _prevent_bootstrap(self.config)
        self._phase, self._failure = _Phase.FAILED, error
        # Closing is deferred, because the start may have called this, and cannot be cancelled while it runs.
        self._scheduled_close = self._reactor.callLater(0, self._close_after_failure)
        self._ready.fire(Failure(error))
        self._failed.fire(error)

    def _close_after_failure(self) -> None:
        self._closing.run(self._close).addErrback(lambda _: None)  # stop_children has logged the error

    async def _close(self) -> None:
        starting, self._starting = self._starting, succeed(None)
        starting.cancel()  # This has no effect once the Deferred has fired.
        await starting
        if self._phase is not _Phase.FAILED:
            self._phase = _Phase.STOPPED
        try:
            await self.stop_children()
        finally:
            self._ready.fire(Failure(CancelledError()))


def use_monotonic_time(reactor: object) -> None:
    """Make ``reactor`` use the monotonic clock for its timers.

    Twisted's reactors use the system clock. If that is set back by ten minutes, all timers fire ten minutes late,
    including a member's heartbeats and elections. ``twistd twistedkv`` calls this function itself. An application that
    embeds a member must call it before any other use of the reactor. Afterwards, ``reactor.seconds()``, from which
    twisted.web takes the dates in its log, ignores later changes of the system clock.

    Raises:
        ValueError: the reactor already has delayed calls, which use the system clock.
    """
    if cast(Reactor, reactor).getDelayedCalls():
        raise ValueError("the reactor already has delayed calls; call use_monotonic_time first")
    offset_s = wall_clock() - monotonic()
    reactor.seconds = lambda: monotonic() + offset_s  # type: ignore[attr-defined]


def _prevent_bootstrap(config: Config) -> None:
    """Record again that the member had data. Otherwise its supervisor would restart it as an empty store."""
    with suppress(OSError):
        config.data_dir.mkdir(mode=0o700, exist_ok=True)
        if recorded_storage(config.data_dir) is None:
            record_storage(config.data_dir, config.storage)


def _warn_of_plaintext(config: Config) -> None:
    """Warn if other machines can reach a URL without TLS."""
    for what, urls in (
        ("client", config.listen_client_urls + config.listen_client_http_urls),
        ("peer", config.listen_peer_urls),
    ):
        exposed = [str(url) for url in urls if not url.secure and not is_local(url)]
        if exposed:
            _log.warn(
                "serving {what} traffic insecurely; this is strongly discouraged! "  # This sentence is etcd's.
                "Anyone on the network can read and change traffic to {urls}",
                what=what,
                urls=", ".join(exposed),
            )


def explain(error: BaseException) -> str:
    """Describe an error to the operator, in one line."""
    if isinstance(error, CannotListenError):
        return explain_port(error)
    if isinstance(error, MemoryError):
        return (
            f"out of memory: the keys, cached values, open requests and WAL entries to replay do not fit in "
            f"{read_memory_limit() or 'the memory of this machine'}; provide more memory, or lower --value-cache-bytes"
        )
    text = one_line(error) + ownership_advice(error.__cause__ or error)
    if isinstance(error, WALCorruptError):
        return f"{text}; restore a backup, or replace this member of the cluster"
    if isinstance(error, _EXPECTED):
        return text
    return f"{type(error).__name__}: {text}; the log has the traceback"
