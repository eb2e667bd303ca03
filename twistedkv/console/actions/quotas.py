"""Reports the quota usage and limits of prefixes and users to the console's page."""

from collections.abc import Mapping
from typing import Any

from twistedkv.admin.quotas import QuotaSubject, read_quotas
from twistedkv.console.encoding import base64_of
from twistedkv.console.monitor import TIMEOUT_S
from twistedkv.console.sessions import ConsoleSession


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


def _describe(subject: QuotaSubject) -> object:
    return {
        "kind": subject.kind.value,
        "name": base64_of(subject.name),
        "onlyWarns": subject.warn,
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
