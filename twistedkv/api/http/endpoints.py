"""The plain endpoints of the client port: health, version and metrics.

Their responses are the same as those of etcd 3.7.4, except that ``/version`` also has the version of twistedkv, and
that a member that cannot write or apply is neither healthy nor ready. It is alive, because a restart would not help.

Source: etcd 3.7 ``server/etcdserver/api/etcdhttp/{health,metrics,version}.go``.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from prometheus_client.metrics_core import Metric
from twisted.logger import Logger
from twisted.python.failure import Failure

import twistedkv
from twistedkv.api.http.health import MemberHealth
from twistedkv.errors import DOCTOR_ADVICE, HealthFailure, KVError
from twistedkv.gocompat.jsontext import go_string
from twistedkv.protocols.http import (
    ERROR_TEXT,
    JSON,
    NO_METHOD_HERE,
    PAGE_NOT_FOUND,
    TEXT,
    CompleteResponse,
    HeaderFields,
    error_text,
)
from twistedkv.protocols.status import for_client
from twistedkv.server.metrics.metrics import Metrics

METRICS_TEXT: Final = HeaderFields([(b"Content-Type", b"text/plain; version=0.0.4; charset=utf-8")])

_NO_COMMITS: Final = f"too few members can store changes{DOCTOR_ADVICE} names them"

Query = Mapping[str, Sequence[str]]
Checks = Mapping[str, Callable[[], Awaitable[None]]]  # Each check raises an exception if it fails.

_log = Logger()


class _CheckFailed(Exception):
    """A health check failed; the message is the reason."""


def _reason(error: Exception) -> str:
    """Why a check has failed. Anyone may ask, so the text of an unexpected error is only logged."""
    if isinstance(error, _CheckFailed | KVError):
        return str(error)
    _log.failure("a health check failed", Failure(error))
    return for_client(error).text


def version_response(server_version: str, cluster_version: str) -> CompleteResponse:
    """The response to ``/version``; the cluster version is empty until it is decided.

    The storage version, which etcd changes when it upgrades its data, is always the cluster version.
    """
    etcds = (
        f'"etcdserver":"{server_version}","etcdcluster":"{cluster_version or "not_decided"}",'
        f'"storage":"{cluster_version or "unknown"}"'
    )
    return CompleteResponse(200, JSON, f'{{{etcds},"twistedkv":"{twistedkv.__version__}"}}'.encode())


def health_response(reason: str) -> CompleteResponse:
    """The response to ``/health``; the reason is empty if the member is healthy."""
    body = f'{{"health":"{str(not reason).lower()}","reason":{go_string(reason)}}}'
    return error_text(503, body) if reason else CompleteResponse(200, TEXT, body.encode())


def is_serializable(query: Query) -> bool:
    """Whether ``/health`` is asked only about this member, as by a liveness probe."""
    return query.get("serializable", ("",))[0] == "true"


class ClientEndpoints:
    """Answers every request outside the JSON gateway and the v2 API.

    Args:
        member: the member to report on.
        exposition: returns the text of ``/metrics``.
        metrics: counts health checks.
        more_metrics: returns the metrics that take several reactor turns to collect. They are passed to ``exposition``.
    """

    def __init__(
        self,
        member: MemberHealth,
        exposition: Callable[..., bytes],
        metrics: Metrics,
        more_metrics: Callable[[], Awaitable[Iterable[Metric]]] | None = None,
    ) -> None:
        self._more_metrics = more_metrics
        self._member = member
        self._exposition = exposition
        self._metrics = metrics
        self._checks: dict[str, Checks] = {
            "livez": {"serializable_read": member.serializable_check},
            "readyz": {
                "data_corruption": self._check_corruption,
                "serializable_read": member.serializable_check,
                "linearizable_read": member.linearizable_check,
                "non_learner": self._check_voter,
            },
        }

    async def answer(self, method: str, path: str, query: Query) -> CompleteResponse:
        """Answer one request."""
        match path:
            case "/metrics":
                if self._more_metrics is None:
                    return CompleteResponse(200, METRICS_TEXT, self._exposition())
                return CompleteResponse(200, METRICS_TEXT, self._exposition(await self._more_metrics()))
            case "/version":
                if method != "GET":
                    return NO_METHOD_HERE
                return version_response(self._member.server_version, self._member.cluster_version)
            case "/health":
                return await self._health(query) if method == "GET" else NO_METHOD_HERE
        kind, _, name = path.removeprefix("/").partition("/")
        checks = self._checks.get(kind)
        if kind == "readyz" and checks is not None:
            if not name:
                await self._member.probe()
            checks = {**checks, **self._failing_checks()}
        if checks is None or (name and name not in checks) or path.endswith("/"):
            return PAGE_NOT_FOUND
        if method != "GET":
            return NO_METHOD_HERE
        excluded = query.get("exclude", ())
        chosen = [name] if name else [check for check in checks if check not in excluded]
        return await self._run(kind, {check: checks[check] for check in chosen}, query)

    def _failing_checks(self) -> Checks:
        """The checks of ``/readyz`` that etcd does not have. They are only listed while they fail."""
        checks: dict[str, Callable[[], Awaitable[None]]] = {}
        if self._member.database_stalled_s:
            checks["database"] = self._check_database
        if self._member.obstacle:
            checks["progress"] = self._check_progress
        if self._member.lacks_commits:
            checks["commits"] = self._check_commits
        if self._member.is_stopping():
            checks["shutdown"] = self._check_shutdown
        return checks

    async def _health(self, query: Query) -> CompleteResponse:
        reason = await self._find_problem(query)
        self._metrics.health_checked(not reason)
        return health_response(reason)

    async def _find_problem(self, query: Query) -> str:
        """Why the member is unhealthy; empty if it is healthy."""
        excluded = query.get("exclude", ())
        for alarm in self._member.alarms():
            if alarm not in excluded:
                return f"ALARM {alarm}" if alarm in ("NOSPACE", "CORRUPT") else "ALARM UNKNOWN"
        local = is_serializable(query)
        obstacle = "" if local else await self._find_obstacle()
        if obstacle:
            return obstacle
        try:
            await (self._member.serializable_check() if local else self._member.linearizable_check())
        except Exception as error:
            return f"RANGE ERROR:{_reason(error)}"
        return ""

    async def _find_obstacle(self) -> str:
        """Why a write would fail; empty if no reason is known."""
        member = self._member
        if not member.has_leader:
            return HealthFailure.NO_LEADER
        await member.probe()
        if member.is_disk_full:
            return ""  # A full disk counts as the alarm NOSPACE, which the caller has excluded.
        if member.obstacle:
            return f"{HealthFailure.STUCK}:{member.obstacle}"
        if member.lacks_commits:
            return f"{HealthFailure.NO_COMMITS}:{_NO_COMMITS}"
        return ""

    async def _run(self, kind: str, checks: Checks, query: Query) -> CompleteResponse:
        lines: list[str] = []
        failed = False
        for name, check in checks.items():
            try:
                await check()
            except Exception as error:
                failed = True
                lines.append(f"[-]{name} failed: {_reason(error)}\n")
                self._metrics.check_done(kind, name, False)
            else:
                lines.append(f"[+]{name} ok\n")
                self._metrics.check_done(kind, name, True)
        report = "".join(lines)
        if failed:
            return error_text(503, report)
        return CompleteResponse(200, ERROR_TEXT, f"{report if 'verbose' in query else ''}ok\n".encode())

    async def _check_corruption(self) -> None:
        if "CORRUPT" in self._member.alarms():
            raise _CheckFailed("alarm activated: CORRUPT")

    async def _check_database(self) -> None:
        stalled_s = self._member.database_stalled_s
        if stalled_s:  # The response is public, so it has neither the database's name nor its error.
            raise _CheckFailed(f"the database has accepted no changes for {stalled_s:.0f} s; the member's log says why")

    async def _check_progress(self) -> None:
        if self._member.obstacle:
            raise _CheckFailed(self._member.obstacle)

    async def _check_commits(self) -> None:
        if self._member.lacks_commits:
            raise _CheckFailed(_NO_COMMITS)

    async def _check_shutdown(self) -> None:
        raise _CheckFailed("the member is stopping")

    async def _check_voter(self) -> None:
        if self._member.is_learner:
            raise _CheckFailed("not a voter: the member is a learner")


class MonitoringEndpoints(ClientEndpoints):
    """The endpoints on ``--listen-metrics-urls``: all except ``/version``.

    Source: etcd 3.5 ``server/embed/etcd.go``, serveMetrics.
    """

    async def answer(self, method: str, path: str, query: Query) -> CompleteResponse:
        return PAGE_NOT_FOUND if path == "/version" else await super().answer(method, path, query)
