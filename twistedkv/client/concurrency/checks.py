"""Health checks, which decide whether a registration has its key."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import ssl
import subprocess
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime
from functools import cached_property
from http.client import HTTPConnection, HTTPSConnection
from inspect import isawaitable, iscoroutinefunction
from threading import Thread
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit, urlunsplit

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.client.awaitable import call_async
from twistedkv.client.kv.statuses import CheckResult
from twistedkv.reactor import Reactor
from twistedkv.waiting.commands import run_command

T = TypeVar("T")

_NOT_FOUND_STATUS: Final = 127  # of a shell

_log = Logger()


@dataclass(frozen=True)
class Check:
    """How to find out whether a program works.

    Args:
        target: an ``http://`` or ``https://`` URL that answers a GET with 2xx or 3xx, a ``tcp://host:port`` that takes
            a connection, a shell command that exits with 0, or a function that returns None or something true. A
            function runs in a thread unless it is ``async``.
        interval_s: between two checks. After a failure, the next check comes in half that time.
        failures: in a row, after which the program counts as failed. One success is enough to come back.
        verify: whether to check the certificate of an ``https://`` URL, or the file of its CA.
        name: under which its result is shown; by default its kind, such as ``http``.
        headers: of an HTTP request.

    Raises:
        ValueError: an argument is invalid.
    """

    target: str | Callable[[], object]
    _: KW_ONLY
    interval_s: float = 1.0
    timeout_s: float = 1.0
    failures: int = 2
    verify: bool | str | os.PathLike[str] = True
    name: str = ""
    headers: Mapping[str, str] = field(default_factory=dict, hash=False, repr=False)

    def __post_init__(self) -> None:
        if not (self.interval_s > 0 and self.timeout_s > 0 and self.failures > 0):
            raise ValueError("the interval, the timeout and the failures of a check must be above 0")
        if isinstance(self.target, str) and self._is_url:
            url = urlsplit(self.target)
            if url.scheme not in ("http", "https", "tcp") or not url.hostname or (url.scheme == "tcp" and not url.port):
                raise ValueError(f"{self.target!r} is not a check such as http://127.0.0.1:8080/ or tcp://127.0.0.1:80")
            if url.username is not None or not re.fullmatch("[!-~]*", url.path + url.query):
                raise ValueError("the URL of a check cannot have a user, spaces or letters beyond ASCII")
            _ = url.port, url.scheme == "https" and self._context  # each raises its error now
        elif not (self.target.strip() if isinstance(self.target, str) else callable(self.target)):
            raise ValueError("a check must be a URL, a command or a function")

    @property
    def _is_url(self) -> bool:
        return isinstance(self.target, str) and re.match(r"\w+://", self.target) is not None

    @cached_property
    def _context(self) -> ssl.SSLContext:
        try:
            context = ssl.create_default_context(cafile=None if isinstance(self.verify, bool) else self.verify)
        except OSError as error:
            raise ValueError(f"the CA file {self.verify} of the check cannot be used: {error}") from error
        # Python 3.13 has changed both. Like curl, take an intermediate CA, and one without the optional extensions.
        context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
        if self.verify is False:  # not for an empty name, as from a variable that is not set
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context

    def run(self) -> object:
        """Check once, and return False or raise an error if that fails. Blocks."""
        if not isinstance(self.target, str):
            return self.target()
        if not self._is_url:
            return self._run_command(self.target)
        url = urlsplit(self.target)
        host = url.hostname or ""
        if url.scheme == "tcp":
            with socket.create_connection((host, url.port), self.timeout_s) as port:
                if _is_connected_to_itself(port):
                    raise ConnectionRefusedError("nothing listens on the port")
            return True
        if url.scheme == "https":
            connection: HTTPConnection = HTTPSConnection(
                host, url.port or 443, timeout=self.timeout_s, context=self._context
            )
        else:
            connection = HTTPConnection(host, url.port or 80, timeout=self.timeout_s)
        with closing(connection):
            connection.request("GET", urlunsplit(("", "", url.path or "/", url.query, "")), None, self.headers)
            with connection.getresponse() as response:
                if not 200 <= response.status < 400:
                    raise OSError(f"status {response.status}")
                response.read(1 << 16)  # or the server would log a reset connection
        return True

    def _run_command(self, command: str) -> bool:
        try:
            status = run_command(["/bin/sh", "-c", command], timeout_s=self.timeout_s).returncode
        except subprocess.TimeoutExpired:
            raise TimeoutError from None
        if status == _NOT_FOUND_STATUS:
            raise OSError(f"exit status {status}; there is no such command, and a URL begins with http:// or tcp://")
        if status:
            raise OSError(f"exit status {status}")
        return True


def _is_connected_to_itself(port: socket.socket) -> bool:
    """That happens if nothing listens on a local port, and the system chooses the same one as the source."""
    with suppress(OSError):  # the server has already reset the connection
        return bool(port.getsockname() == port.getpeername())
    return False


class Health:
    """Runs a check again and again.

    Args:
        in_task: an ``async`` function of the program is written for asyncio.

    Attributes:
        result: what :meth:`follow` has found. It is failing until the check has passed.
    """

    def __init__(self, check: Check, reactor: Reactor, what: str, in_task: bool) -> None:
        self._check = check
        self._reactor = reactor
        self._what = what
        self._in_task = in_task
        self._is_running = False  # a thread, possibly after its timeout; there is never more than one
        self._has_failed = False  # and that was logged
        self.result = CheckResult(check.name or "check", False, "it has not passed yet", datetime.now(UTC))

    async def follow(self, changed: Callable[[], None]) -> None:
        """Keep ``result`` current until this is cancelled, and call ``changed`` after each change of it."""
        while True:
            await self.until_passing()
            self.result = CheckResult(self.result.name, True, "", datetime.now(UTC))
            changed()
            self.result = CheckResult(self.result.name, False, await self.until_failing(), datetime.now(UTC))
            changed()

    async def until_passing(self) -> None:
        """Wait for a check that passes."""
        failures = 0
        while fault := await self._fault():
            failures += 1
            if failures >= self._check.failures:
                self._report(fault)
            await deferLater(self._reactor, self._check.interval_s / 2)
        if self._has_failed:
            self._has_failed = False
            _log.info("the check of {what} passes", what=self._what)

    async def until_failing(self) -> str:
        """Wait until enough checks in a row have failed, and return why."""
        failures, fault = 0, ""
        while failures < self._check.failures:
            await deferLater(self._reactor, self._check.interval_s / (2 if failures else 1))
            fault = await self._fault()
            failures = failures + 1 if fault else 0
        self._report(fault)
        return fault

    def _report(self, fault: str) -> None:
        if not self._has_failed:
            self._has_failed = True
            _log.warn("the check of {what} fails, so it is not registered: {fault}", what=self._what, fault=fault)

    async def _fault(self) -> str:
        """Why one check has failed; empty if it has passed."""
        try:
            result = await Deferred.fromCoroutine(self._result()).addTimeout(self._check.timeout_s, self._reactor)
        except CancelledError:
            raise
        except TimeoutError:
            return f"no answer within {self._check.timeout_s:g} s"
        except Exception as error:  # whatever the program's function raises
            return str(error) or type(error).__name__
        return "" if result is None or result else f"it has returned {result!r}"

    async def _result(self) -> object:
        target = self._check.target
        result = target() if iscoroutinefunction(target) else await self._in_thread()
        if not isawaitable(result):
            return result
        try:
            return await call_async(lambda: result, self._in_task)
        except asyncio.CancelledError:
            raise CancelledError from None

    async def _in_thread(self) -> object:
        def run() -> object:
            try:
                return self._check.run()
            finally:
                self._is_running = False

        if self._is_running:
            raise TimeoutError
        self._is_running = True
        return await in_thread(self._reactor, run)


def in_thread(reactor: Reactor, function: Callable[[], T]) -> Deferred[T]:
    """Call ``function`` in a thread that does not keep the program from ending, as one of the reactor's pool would."""
    outcome: Deferred[T] = Deferred()  # ignores the result once it is cancelled

    def run() -> None:
        result: Any
        try:
            result = function()
        except BaseException:
            result = Failure()
        with suppress(RuntimeError):  # the event loop was closed
            reactor.callFromThread(outcome.callback, result)

    Thread(target=run, name="twistedkv-client", daemon=True).start()
    return outcome
