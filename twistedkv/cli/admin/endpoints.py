"""``endpoint``: the health, status and hash of each server."""

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

import click

from twistedkv.admin.servers import get_status
from twistedkv.cli.admin.servers import cluster_option, print_errors, selected_endpoints
from twistedkv.cli.arguments import no_arguments, revision_option
from twistedkv.cli.command import Group
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.output import Fields, UnquotedText, header_fields, show
from twistedkv.cli.session import run_connected
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.fanout import Answers, ask_all
from twistedkv.errors import KVError, PermissionDeniedError, RPCError, UserEmptyError
from twistedkv.gocompat.durations import duration_text
from twistedkv.gocompat.sizes import size_text
from twistedkv.pb import rpc_pb2 as pb

_STATUS_TITLES: Final = ("endpoint", "ID", "version", "role", "db size", "raft index", "errors")
_ERROR_PREFIX: Final = re.compile(r"memberID:\d+ +alarm:|etcdserver: ")
_STANDBY: Final = "standby: "  # For a standby, the error column has this prefix, followed by the standby's state.
_ALARM_NAMES: Final = {pb.AlarmType.NOSPACE: "NOSPACE", pb.AlarmType.CORRUPT: "CORRUPT"}


@click.group(cls=Group)
@cluster_option
def endpoint() -> None:
    """Show the health, status or data hash of each server."""


@endpoint.command(example="endpoint health --cluster")
@cluster_option
@no_arguments
def health() -> None:
    """Check that each server can commit a request and has no alarms.

    A waiting standby does not count as a failure if another server is healthy.
    """
    from twistedkv.admin.probe import STANDBY_WAITS  # slow to import

    answers, _ = _ask_selected("health", _check_health)
    rows = [(name, str(not error).lower(), took, error) for name, (took, error) in answers]
    value = [
        {"endpoint": name, "health": not error, "took": took} | ({"error": error} if error else {})
        for name, (took, error) in answers
    ]
    show(None, _health_lines(rows), value, _health_fields(rows), (("endpoint", "health", "took", "error"), rows))
    errors = {error for _, _, _, error in rows}
    if "" in errors:
        errors -= {"", _STANDBY + STANDBY_WAITS}
    if errors:
        raise CommandError("unhealthy cluster")


@endpoint.command("status", example="endpoint status --cluster -w table")
@cluster_option
@no_arguments
def endpoint_status() -> None:
    """Show the version, database size, Raft progress and alarms of each server.

    Prints endpoint, ID, version, storage version, database size, size in use, percentage not in use, quota, is leader,
    is learner, Raft term, Raft index, Raft applied index, errors, downgrade target version, and downgrade enabled. With
    -w table, only the most important columns are shown, so that the table fits the terminal.

    A member without a leader cannot log a user in, and after a restart it refuses all calls. Its status is then taken
    from its metrics.
    """
    answers, error = _ask_selected("status", _status)
    rows = [_status_row(*answer) for answer in answers]
    show(
        None,
        map(", ".join, rows),
        value=[{"Endpoint": name, "Status": response} for name, response in answers] or None,
        fields=(field for answer in answers for field in _status_fields(*answer)),
        table=(_STATUS_TITLES, [_short_status_row(*answer) for answer in answers]),
    )
    if error is not None:
        click.get_current_context().exit(ExitStatus.ERROR)


@endpoint.command("hashkv", example="endpoint hashkv --cluster --rev 1000")
@cluster_option
@revision_option
@no_arguments
def endpoint_hashkv(revision: int) -> None:
    """Show a hash of each server's keys and their history. Members must have equal hashes at equal revisions."""
    request = pb.HashKVRequest(revision=revision)
    answers, error = _ask_selected("hash", lambda server_channel: server_channel.unary(methods.HASH_KV, request))
    rows = [(name, str(response.hash), str(response.hash_revision)) for name, response in answers]
    show(
        None,
        map(", ".join, rows),
        value=[{"Endpoint": name, "HashKV": response} for name, response in answers] or None,
        fields=(field for answer in answers for field in _hash_fields(*answer)),
        table=(("endpoint", "hash", "hash_revision"), rows),
    )
    if error is not None:
        raise error


def _ask_selected[T](
    wanted: str, ask: Callable[[Channel], Awaitable[T]]
) -> tuple[Sequence[tuple[str, T]], KVError | None]:
    """Ask each selected server. Returns the answers with their endpoints, and the last error, which is printed."""

    async def ask_and_explain(server_channel: Channel) -> T:
        try:
            return await ask(server_channel)
        except KVError as error:
            from twistedkv.cli.diagnosis.health import explained  # slow to import

            text = await explained(server_channel, error)
            if text == error.text:
                raise
            raise RPCError(error.code, text) from error

    async def ask_selected(channel: Channel) -> tuple[Answers[T], Answers[KVError]]:
        return await ask_all(channel, await selected_endpoints(channel), ask_and_explain)

    answers, errors = run_connected(ask_selected)
    print_errors(wanted, errors)
    return [(endpoint.text, answer) for endpoint, answer in answers], errors[-1][1] if errors else None


async def _status(server_channel: Channel) -> pb.StatusResponse:
    try:
        return await get_status(server_channel)
    except KVError as error:
        from twistedkv.admin.probe import leaderless_status, probe  # slow to import
        from twistedkv.cli.diagnosis.health import may_health_explain

        if may_health_explain(error) or error.text == UserEmptyError.text:
            with suppress(KVError):
                if status := leaderless_status((await probe(server_channel)).metrics):
                    return status
        raise


async def _check_health(server_channel: Channel) -> tuple[str, str]:
    """How long the server took to answer, and why it is not healthy, or ""."""
    began_s = server_channel.reactor.seconds()
    refused = None
    try:
        await server_channel.unary(methods.RANGE, pb.RangeRequest(key=b"health"))
    except PermissionDeniedError:
        pass  # This error also shows that a majority of the members responds.
    except KVError as error:
        refused = error
    took = duration_text(server_channel.reactor.seconds() - began_s)
    return took, await (_alarm_text(server_channel) if refused is None else _refusal_text(server_channel, refused))


async def _refusal_text(server_channel: Channel, error: KVError) -> str:
    """Why the server has not carried out a call."""
    from twistedkv.admin.probe import standby_state  # slow to import
    from twistedkv.cli.diagnosis.health import explained

    state = await standby_state(server_channel, error)
    return _STANDBY + state if state else await explained(server_channel, error)


async def _alarm_text(server_channel: Channel) -> str:
    """The server's alarms as an error, or ""."""
    try:
        response = await server_channel.unary(methods.ALARM, pb.AlarmRequest())
    except KVError:
        return "Unable to fetch the alarm list"
    names = "".join(f"{_ALARM_NAMES.get(alarm.alarm, 'UNKNOWN')} " for alarm in response.alarms)
    return f"Active Alarm(s): {names}" if names else ""


def _health_lines(rows: Sequence[tuple[str, str, str, str]]) -> Iterable[str]:
    """A line for each healthy server. The lines for unhealthy ones go to standard error."""
    for name, _, took, error in rows:
        if error.startswith(_STANDBY):
            click.echo(f"{name} is a {error}", err=True)
        elif error:
            click.echo(f"{name} is unhealthy: failed to commit proposal: {error}", err=True)
        else:
            yield f"{name} is healthy: successfully committed proposal: took = {took}"


def _health_fields(rows: Sequence[tuple[str, str, str, str]]) -> Fields:
    for name, is_healthy, took, error in rows:
        yield "Endpoint", name
        yield "Health", UnquotedText(is_healthy)
        yield "Took", UnquotedText(took)
        yield "Error", UnquotedText(error)
        yield ""


def _status_row(name: str, response: pb.StatusResponse) -> Sequence[str]:
    not_in_use = 100 - response.dbSizeInUse * 100 // response.dbSize if response.dbSize else 0
    return (
        name,
        f"{response.header.member_id:x}",
        response.version,
        response.storageVersion,
        size_text(response.dbSize),
        size_text(response.dbSizeInUse),
        f"{not_in_use}%",
        size_text(response.dbSizeQuota),
        str(response.leader == response.header.member_id).lower(),
        str(response.isLearner).lower(),
        str(response.raftTerm),
        str(response.raftIndex),
        str(response.raftAppliedIndex),
        ", ".join(response.errors),
        response.downgradeInfo.targetVersion,
        str(response.downgradeInfo.enabled).lower(),
    )


def _short_status_row(name: str, response: pb.StatusResponse) -> Sequence[str]:
    is_leader = response.leader == response.header.member_id
    return (
        name,
        f"{response.header.member_id:x}",
        response.version,
        "leader" if is_leader else "learner" if response.isLearner else "follower",
        size_text(response.dbSize),
        str(response.raftIndex),
        ", ".join(_ERROR_PREFIX.sub("", error).strip() for error in response.errors),
    )


def _status_fields(name: str, response: pb.StatusResponse) -> Fields:
    yield from header_fields(response.header)
    yield "Version", response.version
    yield "StorageVersion", response.storageVersion
    yield "DBSize", response.dbSize
    yield "DBSizeInUse", response.dbSizeInUse
    yield "DBSizeQuota", response.dbSizeQuota
    yield "Leader", response.leader
    yield "IsLearner", response.isLearner
    yield "RaftIndex", response.raftIndex
    yield "RaftAppliedIndex", response.raftAppliedIndex
    yield "Errors", UnquotedText(f"[{' '.join(response.errors)}]")
    yield "Endpoint", name
    yield "DowngradeTargetVersion", response.downgradeInfo.targetVersion
    yield "DowngradeEnabled", response.downgradeInfo.enabled
    yield ""


def _hash_fields(name: str, response: pb.HashKVResponse) -> Fields:
    yield from header_fields(response.header)
    yield "Endpoint", name
    yield "Hash", response.hash
    yield "HashRevision", response.hash_revision
    yield ""
