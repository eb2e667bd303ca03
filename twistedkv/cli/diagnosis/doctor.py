"""``doctor``: checks a cluster for problems."""

import re
import shlex
import sys
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import replace
from shutil import get_terminal_size
from typing import Final

import click

from twistedkv.admin.backupverification import VERIFY_WAIT_S, verify_backups
from twistedkv.admin.facts import Finding, Severity, collect_facts
from twistedkv.admin.hashes import compare_data
from twistedkv.admin.production import check_exposure, check_production
from twistedkv.admin.v2 import serving_v2
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.diagnosis.health import diagnose_with_health, may_health_explain, survey
from twistedkv.cli.options import cluster_options
from twistedkv.cli.output import show
from twistedkv.cli.session import connected
from twistedkv.cli.terminal import is_rich, styled
from twistedkv.cli.v2.client import has_v2_keys
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.pb.rpc_pb2 import AuthStatusRequest

_COLOURS: Final = {Severity.OK: "green", Severity.WARNING: "yellow", Severity.PROBLEM: "red"}
_INDENT: Final = " " * 9


@click.command(cls=Command)
@click.option("--production", is_flag=True, help="Also check production readiness.")
@connected
async def doctor(channel: Channel, production: bool = False) -> int:
    """Check the cluster for problems and suggest fixes.

    Checks members, standbys, the leader, versions, alarms, quotas (database, prefix and user), clock skew,
    certificates, disk latency and automatic backups. Also checks that each member can commit a request and reach the
    other members, and that all members have the same data and encryption key. One member runs a test restore of the
    latest backup, and doctor waits up to 30 seconds for it. The exit status is 1 if there is a problem, and 0 if there
    are only warnings. A line that begins with "ok" covers only what was checked, and mentions any members that were
    skipped.

    Each member opens a new connection to each peer URL of the other members. It is a problem if a member cannot be
    reached, and a warning if only one of several URLs fails or one end is a replica. etcd members cannot run this test,
    so doctor reports whether their metrics show open connections. The members also measure their round-trip times. If
    --election-timeout is well below ten times the longest one between voting members, doctor suggests better timeouts.

    Doctor names a slow member and the cause: lack of CPU time, a slow disk, packet loss or distance. None of these
    changes the exit status.

    Only the IDs of the encryption keys are compared. Different keys are a problem, but only a warning if one member has
    all of them, as happens during key rotation.

    With authentication, doctor requires a user, and the test restore requires the role root. The test restore continues
    if doctor stops waiting. If the last one took over 30 seconds and finished within the last hour, doctor shows its
    result and age.

    With --production, it is also a problem if one of these is missing: automatic backups, compaction, users,
    encryption, a third member or a standby, and certificate renewal. So is --enable-v2=true, and a port that other
    machines can use without a certificate or a user. A new test restore is always run, and doctor waits up to an hour
    for it to finish.
    """
    findings = await diagnose(channel, production=production)
    show(None, _finding_lines(findings), [finding.fields for finding in findings])
    return int(any(finding.level is Severity.PROBLEM for finding in findings))


async def diagnose(channel: Channel, *, production: bool) -> list[Finding]:
    """Run all checks, and return their findings.

    If no member can serve a call, run only the checks that need no user.
    """
    try:
        return await _check_all(channel, production)
    except KVError as error:
        if not may_health_explain(error):
            raise
        failure = error.text
    findings, healthy = await survey(channel)
    if healthy is not None:
        try:
            async with channel.only(healthy) as server_channel:
                return await _check_all(server_channel, production)
        except KVError as error:
            # The error may be a wrong password, for example, which only a healthy member notices.
            if not may_health_explain(error):
                raise
    text = f"the other checks were left out, because the login or the list of members has failed: {failure}"
    advice = "Add the other members to --endpoints, if any are missing. Without a quorum, no password can be checked"
    return [*findings, Finding(Severity.WARNING, text, advice)]


async def _check_all(channel: Channel, production: bool) -> list[Finding]:
    facts = await collect_facts(channel)
    endpoint = next((member.endpoints[0] for member in facts.members if member.status is not None), None)
    if endpoint is not None:
        facts = replace(facts, has_v2_keys=await has_v2_keys(channel, endpoint))
    findings = [*await diagnose_with_health(channel, facts), *await compare_data(channel, facts.members)]
    findings += await verify_backups(channel, facts.members, wait_s=0 if production else VERIFY_WAIT_S)
    if production:
        has_users = await _has_users(channel)
        with_v2 = await serving_v2(channel, (url for member in facts.members for url in member.endpoints))
        findings += check_production(facts, has_users=has_users)
        findings += check_exposure(facts, has_users=has_users, with_v2=with_v2)
    return findings


async def _has_users(channel: Channel) -> bool | None:
    try:
        return (await channel.unary(methods.AUTH_STATUS, AuthStatusRequest())).enabled
    except KVError:
        return None


def _finding_lines(findings: Sequence[Finding]) -> Iterator[str]:
    width = get_terminal_size().columns if is_rich() else sys.maxsize
    command = shlex.join(["tkv", *cluster_options(current_settings(), with_variables=False)])
    for finding in findings:
        first, *others = _wrapped(finding.text, width)
        yield f"{styled(f'{finding.level.value:8}', fg=_COLOURS[finding.level], bold=True)} {first}"
        yield from (_INDENT + line for line in others)
        if finding.advice:
            advice = finding.advice.replace("`tkv ", f"`{command} ")
            yield from (_INDENT + styled(line, dim=True) for line in _wrapped(f"→ {advice}", width))


def _wrapped(text: str, width: int) -> list[str]:
    """The lines of ``text``. A command in backticks stays on one line, so that it can be pasted."""
    joined = re.sub("`[^`]*`", lambda command: command[0].replace(" ", "\0"), text)
    columns = max(width - len(_INDENT), len(_INDENT))
    lines = textwrap.wrap(joined, columns, break_long_words=False, break_on_hyphens=False)
    return [line.replace("\0", " ") for line in lines]
