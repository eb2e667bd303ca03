"""Reports the quota usage and limits of prefixes and users to the console's page, and changes the limits."""

from collections.abc import Mapping
from typing import Any, Final

from twistedkv.admin.amounts import parse_count, parse_rate, parse_size
from twistedkv.admin.quotas import QuotaSubject, read_quotas, set_quota
from twistedkv.console.encoding import base64_of, bytes_of, parameter_of
from twistedkv.console.monitor import TIMEOUT_S
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, RPCError
from twistedkv.keyspace.prefixes import may_lack_slash, slash_advice
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest

_PARSERS: Final = {
    "size_bytes": parse_size,
    "keys": parse_count,
    "writes": parse_rate,
    "reads": parse_rate,
    "watches": parse_count,
    "leases": parse_count,
}


async def list_quotas(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The ``subjects`` that the user may see, and ``notes``; see :func:`~twistedkv.admin.quotas.read_quotas`.

    ``isOneMember`` says that the other members were not asked, because only this one knows the user.
    """
    report = await read_quotas(session.channel, ask_others=not session.is_certified, timeout_s=TIMEOUT_S)
    return {
        "subjects": [_describe(subject) for subject in report.subjects],
        "notes": [*report.notes, *report.gaps],
        "isOneMember": session.is_certified,
    }


async def change_quota(session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
    """Change the quota of the subject with this ``kind`` and ``name``, as ``tkv quota set`` does.

    Args:
        parameters: ``limits`` has the amounts as typed, by the names of the limits that change; ``onlyWarns`` is
            missing if it does not change; ``allowsPartialName`` is like ``--partial-name``.
    """
    session.check_may_change()
    request = SetQuotaRequest(quota=_subject_of(parameters))
    limits = parameter_of(parameters, "limits", dict)
    for name, parse in _PARSERS.items():
        if name not in limits:
            continue
        text = parameter_of(limits, name, str)
        try:
            amount = parse(text)
        except ValueError as error:
            raise RPCError(
                Code.INVALID_ARGUMENT, f'invalid limit "{text}" for {name.removeprefix("size_")}: {error}'
            ) from error
        if amount is None:
            request.lifted.append(name)
        else:
            setattr(request.quota, name, amount)
    if "onlyWarns" in parameters:
        request.quota.warn = parameter_of(parameters, "onlyWarns", bool)
    await set_quota(session.channel, request)


def _subject_of(parameters: Mapping[str, Any]) -> Quota:
    name = bytes_of(parameters, "name")
    match parameter_of(parameters, "kind", str):
        case "prefix":
            if may_lack_slash(name) and not parameter_of(parameters, "allowsPartialName", bool):
                raise RPCError(Code.INVALID_ARGUMENT, slash_advice(name, name + b"-old/a"))
            return Quota(prefix=name)
        case "user":
            return Quota(user=name.decode(errors="replace"))
        case "every_user":
            return Quota(every_user=True)
    raise RPCError(Code.INVALID_ARGUMENT, "the kind must be prefix, user or every_user")


def _describe(subject: QuotaSubject) -> object:
    own_warns = any(usage.only_warns for usage in subject.usages if not usage.is_default)
    return {
        "kind": subject.kind.value,
        "name": base64_of(subject.name),
        "onlyWarns": subject.warn,
        "ownQuota": {"onlyWarns": own_warns} if subject.has_quota else None,
        "isExempt": subject.is_exempt,
        "refused": subject.refused,
        "warned": subject.warned,
        "meters": [
            {
                "name": usage.name,
                "used": usage.used,
                "limit": usage.limit,
                "isHigh": usage.is_high,
                "isDefault": usage.is_default,
                "member": usage.member,
            }
            for usage in subject.usages
        ],
    }
