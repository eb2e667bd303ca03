"""The member that is counted. It has the services of a real process, but one thread, and runs only when told to."""

import gc
import sys
from collections.abc import Callable, Mapping
from functools import partial
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.task import deferLater
from twisted.logger import (
    FilteringLogObserver,
    LogLevel,
    LogLevelFilterPredicate,
    globalLogBeginner,
    textFileLogObserver,
)

from bench.instructions import DATA, KEYS, SOCKET, CountError
from twistedkv.app.platform import Platform
from twistedkv.app.process.garbage import GarbagePolicy
from twistedkv.app.process.logcontexts import skip_log_contexts
from twistedkv.app.service import MemberService, use_monotonic_time
from twistedkv.config.load import load_config
from twistedkv.storage import checksums
from twistedkv.storage.sql import backend, writer

_OPTIONS = {
    "data-dir": DATA,
    # Unlike TCP, a Unix domain socket has delivered the data when send() returns.
    "listen-client-urls": f"unixs://{SOCKET}",
    "listen-peer-urls": "https://127.0.0.1:0",
    "initial-advertise-peer-urls": "https://127.0.0.1:2380",  # nobody connects to it; the member's ID depends on it
}
_PEER_LOG = "twistedkv.protocols.peer"


class SteppedMember:
    """A member in the current directory.

    Args:
        options: by their flags.
        doubles_checksums: compute the checksum of each row twice. That shows their cost, as they cannot be turned off.
    """

    def __init__(self, options: Mapping[str, str], doubles_checksums: bool) -> None:
        # With the real interval, the load would have to be several times as long to include the index by key.
        _replace(backend, "INDEX_EVERY_ROWS", KEYS)
        if doubles_checksums:
            _replace(writer, "with_checksums", _with_checksums_twice)
        self._reactor = EPollReactor()
        use_monotonic_time(self._reactor)
        skip_log_contexts(self._reactor)
        config = load_config({**_OPTIONS, **options}, {})
        self._service = MemberService(config, self._reactor, platform=_OneThread(self._reactor))

    def fileno(self) -> int:
        """A descriptor that is readable while one of the member's sockets needs to be served."""
        return int(self._reactor._poller.fileno())

    def start(self, wait: Callable[[], None]) -> None:
        """Run the member until it serves clients, and call ``wait`` while it is idle. Warnings go to standard error."""
        levels = LogLevelFilterPredicate(LogLevel.warn)
        levels.setLogLevelForNamespace(_PEER_LOG, LogLevel.error)  # The other members may not listen yet.
        warnings = FilteringLogObserver(textFileLogObserver(sys.stderr), [levels])
        globalLogBeginner.beginLoggingTo([warnings], redirectStandardIO=False)
        ready: list[None] = []
        with GarbagePolicy(self._reactor).while_loading():
            self._service.startService()
            self._service.when_ready().addCallback(ready.append)
            self.run_until_idle()
            while not ready:
                wait()
                self.run_until_idle()
        levels.clearLogLevels()

    def run_until_idle(self) -> None:
        """Serve the sockets, and make all calls that are due."""
        self._reactor.doIteration(0)
        while self._reactor.timeout() == 0:
            self._reactor.iterate()

    def collect_garbage(self) -> None:
        """Make the next collections independent of what has happened before. Costs the same each time."""
        gc.freeze()
        gc.collect()


class _OneThread(Platform):
    """Makes the calls of other threads in the reactor's next turn, and leaves nothing to chance."""

    def __init__(self, reactor: Any) -> None:
        super().__init__(reactor)
        self.random = Random(0)

    def new_worker(self, name: str) -> Any:
        return _Worker(self.reactor)

    def in_thread(self, blocking: Callable[[], Any], pool: object = None) -> Deferred[Any]:
        return deferLater(self.reactor, 0, blocking)


class _Worker:
    """A ``StorageWorker`` without a thread."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._last: Deferred[Any] = succeed(None)

    def start(self) -> None:
        """Does nothing."""

    def run(self, blocking: Callable[..., Any], *args: Any, **kwargs: Any) -> Deferred[Any]:
        """Call ``blocking`` in a later turn, after all earlier calls."""
        result: Deferred[Any] = Deferred()
        call = partial(blocking, *args, **kwargs)
        self._last.addCallback(lambda _: deferLater(self._reactor, 0, call).chainDeferred(result))
        return result

    def stop(self) -> Deferred[None]:
        """Fires after all earlier calls."""
        return self.run(lambda: None)


def _replace(module: object, name: str, value: object) -> None:
    if not hasattr(module, name):
        raise CountError(f"{module} has no {name} any more; adapt {__file__}")
    setattr(module, name, value)


def _with_checksums_twice(*arguments: Any) -> Any:
    checksums.with_checksums(*arguments)
    return checksums.with_checksums(*arguments)
