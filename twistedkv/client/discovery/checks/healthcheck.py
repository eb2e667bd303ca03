"""The description of a health check, as a program or a user gives it."""

import os
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import timedelta
from subprocess import CompletedProcess
from typing import TYPE_CHECKING

from twistedkv.client.discovery.checks.commandprobe import CommandProbe
from twistedkv.client.discovery.checks.outcomes import lookup_error
from twistedkv.client.discovery.checks.targets import CheckTarget, is_url, parse_target
from twistedkv.client.discovery.hostcache import look_up_blocking
from twistedkv.client.discovery.statuses import CheckResult
from twistedkv.scheduling.durations import in_seconds

if TYPE_CHECKING:
    from twistedkv.client.discovery.checks.tcpprobe import TcpProbe


@dataclass(frozen=True, init=False)
class Check:
    """A health check for :meth:`Client.register`.

    A function runs in a thread unless it is ``async``. If it raises an exception, the text of the exception is stored
    in the cluster as the check's output. A function that exceeds ``timeout_s`` is not called again until it has
    returned. If it returns a :class:`CheckResult` or the result of ``subprocess.run``, that must be a success.

    Args:
        target: an ``http://`` or ``https://`` URL that responds to a GET with 2xx or 3xx, a ``tcp://host:port`` that
            accepts a connection, a ``grpc://host:port/service`` or ``grpcs://…`` whose health service returns SERVING,
            a shell command that exits with 0, or a function that returns None or a true value. Redirects on the same
            host are followed.
        interval_s: the time between two checks. After a failure, the next check comes in half that time.
        timeout_s: the time after which a check counts as failed.
        failures: the number of consecutive failures after which the check is failing. One success makes it pass again.
        verify: whether to check the certificate of an ``https://`` or ``grpcs://`` URL, or the file of its CA.
        name: the name under which the result is shown; by default the :attr:`kind`.
        headers: the headers of an HTTP request, or the metadata of a gRPC call. ``Host`` also sets the TLS server name,
            which the certificate must match.

    Raises:
        ValueError: an argument is invalid.
    """

    target: str | Callable[[], object]
    _: KW_ONLY
    interval_s: float
    timeout_s: float
    failures: int
    verify: bool | str | os.PathLike[str]
    name: str
    headers: Mapping[str, str] = field(hash=False, repr=False)

    def __init__(
        self,
        target: str | Callable[[], object],
        *,
        interval_s: float | timedelta = 1.0,
        timeout_s: float | timedelta = 1.0,
        failures: int = 2,
        verify: bool | str | os.PathLike[str] = True,
        name: str = "",
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self._url: CheckTarget | None
        vars(self).update(  # The dataclass is frozen, so its attributes cannot be assigned.
            target=target,
            interval_s=in_seconds(interval_s),
            timeout_s=in_seconds(timeout_s),
            failures=failures,
            verify=verify,
            name=name,
            headers=dict(headers or {}),
            _url=None,
        )
        if not (self.interval_s > 0 and self.timeout_s > 0 and failures > 0):
            raise ValueError("the interval, the timeout and the failures of a check must be above 0")
        if isinstance(target, str) and is_url(target):
            vars(self).update(_url=parse_target(target, self.headers, verify))
        elif not (target.strip() if isinstance(target, str) else callable(target)):
            raise ValueError("a check must be a URL, a command or a function")
        elif headers:
            raise ValueError("only HTTP and gRPC checks can have headers")

    @property
    def kind(self) -> str:
        """``http``, ``tcp``, ``grpc``, ``command``, or the name of the function."""
        if self._url is not None:
            return self._url.kind
        if isinstance(self.target, str):
            return "command"
        name = str(getattr(self.target, "__name__", ""))
        return name if name.isidentifier() else "function"

    def run(self) -> object:
        """Check once, and return False or raise an error if that fails. Blocks."""
        from twistedkv.client.loopthread import run_blocking

        probe = new_probe(self)
        if callable(probe):
            return verdict_of(probe())
        if isinstance(probe, CommandProbe):
            try:
                run_blocking(lambda reactor: probe.run(reactor, self.timeout_s))
            finally:
                probe.wait_until_killed()
            return True
        try:
            addresses = look_up_blocking(probe.target.host)
        except OSError as error:
            raise lookup_error(probe.target.host, error) from error
        run_blocking(lambda reactor: probe.run(reactor, addresses, self.timeout_s))
        return True


def verdict_of(result: object) -> object:
    """Convert the result of a check's function to a value that is true if the check passes."""
    if isinstance(result, CheckResult):
        return result.is_passing and result
    if isinstance(result, CompletedProcess):
        return result.returncode == 0 and result
    return result is None or result


def new_probe(check: Check) -> TcpProbe | CommandProbe | Callable[[], object]:
    """Return a new probe for a check, or its function. The network probes are slow to import."""
    if check._url is None:
        return CommandProbe(check.target) if isinstance(check.target, str) else check.target
    if check._url.kind == "http":
        from twistedkv.client.discovery.checks.httpprobe import HttpProbe

        return HttpProbe(check._url)
    from twistedkv.client.discovery.checks.grpcprobe import GrpcProbe
    from twistedkv.client.discovery.checks.tcpprobe import TcpProbe

    return GrpcProbe(check._url) if check._url.kind == "grpc" else TcpProbe(check._url)
