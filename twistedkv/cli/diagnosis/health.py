"""Diagnoses servers whose calls fail, from their ``/health``.

A login with a password goes through the log, so it fails at a member that is stuck or has no leader, and the member
looks as if it were down. ``/health`` needs no user.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from twistedkv.admin.checks import run_checks, status_refused
from twistedkv.admin.facts import ClusterFacts, Finding, Severity, label_of
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError, Endpoint
from twistedkv.client.transport.fanout import ask_all
from twistedkv.client.transport.http import HTTPClient
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.errors import (
    DOCTOR_ADVICE,
    Code,
    HealthFailure,
    KVError,
    NotServingError,
    QuotaExceededError,
    RateLimitedError,
    RPCError,
)

TIMEOUT_S: Final = 2.0  # The timeout is short: a call has already failed, so the member knows by now what is wrong.
# These errors mean that a response is not JSON or not the expected JSON, such as a proxy's error page.
_NOT_JSON: Final = (ValueError, LookupError, TypeError)


def may_health_explain(error: KVError) -> bool:
    """Whether ``/health`` may explain ``error``: the call reached a member, which would have failed it for any user."""
    if isinstance(error, ConnectError | QuotaExceededError | RateLimitedError) or error.text == NotServingError.text:
        return False
    return error.code in (*SERVER_FAILED, Code.RESOURCE_EXHAUSTED)


async def ask_health(server_channel: Channel) -> str:
    """Why the channel's first endpoint is unhealthy; empty if it is healthy.

    Raises:
        RPCError: the server does not say.
    """
    endpoint = server_channel.endpoints[0]
    response = await HTTPClient(server_channel, endpoint, TIMEOUT_S).request("GET", "/health")
    try:
        reason = str(json.loads(response.body)["reason"])
    except _NOT_JSON:
        raise RPCError(Code.UNAVAILABLE, f"{endpoint} answers /health with status {response.status}") from None
    return reason.partition(DOCTOR_ADVICE)[0]


async def explained(server_channel: Channel, error: KVError) -> str:
    """The text of the error of a call, and the reason that the server's ``/health`` gives, if any."""
    if may_health_explain(error):
        with suppress(KVError):
            if reason := await ask_health(server_channel):
                return f"{error.text}; /health says {reason}"
    return error.text


def health_finding(name: str, reason: str) -> Finding:
    """The finding for a server whose calls fail, and for which :func:`ask_health` has returned ``reason``."""
    kind, _, detail = reason.partition(":")
    if kind == HealthFailure.REPAIRING:
        text = f"{name} is repairing its database, and rejects all requests until that is done"
        advice = "Wait, and do not restart or replace it. Its log shows the progress"
    elif kind == HealthFailure.STUCK:
        text = f"{name} is stuck, so logins and writes through it fail: {detail}"
        advice = (
            "Do not restart or replace it. Check its disk and its database, and see its log. The member recovers "
            "automatically when they respond"
        )
    elif kind == HealthFailure.NO_LEADER:
        text = f"{name} runs, but has no leader, so logins, writes and linearizable reads through it fail"
        advice = (
            "Make sure that a majority of the members run, and can reach each other at their peer URLs. If most are "
            "lost for good, see tkv help clustering quorum"
        )
    elif kind == HealthFailure.NO_COMMITS:
        text = f"{name} runs, but too few members can store changes, so logins and writes fail"
        advice = "Check the disks and the databases of the other members"
    elif reason:
        text = f"{name} runs, but requests to it fail, and its /health says {reason}"
        advice = "See its log, and check that its disk has room"
    else:
        text = f"{name} passes its health check, but a request to it has failed"
        advice = "It may be overloaded or have just recovered. See its log, or increase --command-timeout"
    return Finding(Severity.PROBLEM, text, advice)


async def diagnose_with_health(channel: Channel, facts: ClusterFacts) -> list[Finding]:
    """The findings of all checks. A member that returns no status, but answers ``/health``, does not count as down."""
    silent = [member for member in facts.members if member.status is None and member.has_started]
    # At the URL of a member that has a status, or of a standby, another process would answer.
    taken = {*facts.standbys, *(url for peer in facts.members if peer.status is not None for url in peer.endpoints)}
    urls = {url for member in silent for url in member.endpoints} - taken
    answers, _ = await ask_all(channel, urls, ask_health)
    return diagnose_answers(facts, dict(answers))


def diagnose_answers(facts: ClusterFacts, reasons: Mapping[Endpoint, str]) -> list[Finding]:
    """The findings of all checks, given what :func:`ask_health` has returned for the members without a status."""
    members = []
    better: dict[Finding, Finding] = {}  # The more precise findings, by the finding that each replaces.
    for member in facts.members:
        reason = next((reasons[url] for url in member.endpoints if url in reasons), None)
        # If a healthy member refuses a call, the cause is the user.
        if reason is None or (member.refuses and not reason):
            members.append(member)
            continue
        members.append(replace(member, refuses=True))
        finding = health_finding(member.label, reason)
        level = Severity.WARNING if member.is_replica else finding.level  # The cluster does not depend on a replica.
        better[status_refused(member)] = replace(finding, level=level)
    # An endpoint that has failed may be another name of one of these members, and must not be taken for a missing
    # standby.
    facts = replace(facts, members=members, unreachable={} if better else facts.unreachable)
    return [better.get(finding, finding) for finding in run_checks(facts)]


async def survey(channel: Channel) -> tuple[list[Finding], Endpoint | None]:
    """Check a cluster without a login. Returns a finding for each server, and a healthy server if there is one."""
    answers, errors = await ask_all(channel, channel.known_endpoints, ask_health)
    lists, _ = await ask_all(channel, (endpoint for endpoint, _ in answers), _ask_names)
    names = {url: name for _, listed in lists for url, name in listed.items()}
    given = set(map(_address, channel.known_endpoints))
    more_answers, more_errors = await ask_all(channel, (url for url in names if _address(url) not in given), ask_health)
    by_address = {_address(url): name for url, name in names.items()}

    def name_of(endpoint: Endpoint) -> str:
        return label_of(by_address.get(_address(endpoint), "")) or endpoint.text

    answers += more_answers
    findings = [health_finding(name_of(endpoint), reason) for endpoint, reason in answers]
    responding = {name_of(endpoint) for endpoint, _ in answers}  # A member may have URLs for other networks.
    advice = "Start it if it does not run. Otherwise, check its disk, its network and its log"
    findings += [
        Finding(Severity.PROBLEM, f"{name_of(endpoint)} does not respond: {error.text}", advice)
        for endpoint, error in (*errors, *more_errors)
        if name_of(endpoint) not in responding
    ]
    healthy = next((endpoint for endpoint, reason in answers if not reason), None)
    return list(dict.fromkeys(findings)), healthy


async def _ask_names(server_channel: Channel) -> dict[Endpoint, str]:
    """The names of the members by their client URLs, from the v2 API, which needs no quorum; empty if it refuses."""
    client = HTTPClient(server_channel, server_channel.endpoints[0], TIMEOUT_S)
    response = await client.request("GET", "/v2/members", fields=server_channel.login_fields)
    try:
        members = json.loads(response.body)["members"]
        return {Endpoint.parse(url): member["name"] for member in members for url in member["clientURLs"]}
    except _NOT_JSON:
        return {}


def _address(endpoint: Endpoint) -> Endpoint:
    """Normalize an endpoint, so that all its spellings are equal, such as with and without a scheme."""
    return replace(endpoint, text="")
