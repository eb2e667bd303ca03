"""Checks that all members have current CAs for workloads, or that none has ``--workload-ca-file``."""

from collections.abc import Iterator
from typing import Final

from twistedkv.admin.facts import WORKLOAD_FILE_USABLE, ClusterFacts, Finding, MemberFacts, Severity, names_of, only_on
from twistedkv.text.ages import age_text

_ENDS: Final = "twistedkv_workload_ca_expiration_timestamp_seconds"
_DUES: Final = "twistedkv_workload_ca_overdue_timestamp_seconds"
_UPDATE: Final = "Update the file from the platform, and keep it current: see tkv help certificates workload"


def check_workload_cas(facts: ClusterFacts) -> Iterator[Finding]:
    """Name the members that refuse workloads, or soon will."""
    having = [member for member in facts.members if member.workload_ca_file]
    lacking = [member for member in facts.members if member.workload_ca_file == ""]
    if having and lacking:
        text = f"workloads cannot connect to {names_of(lacking)}: --workload-ca-file is set only on {names_of(having)}"
        yield Finding(Severity.WARNING, text, "Start all members with that option")
    findings = [finding for member in having for finding in _check_file(member, facts.now.timestamp())]
    yield from findings
    if having and not findings:
        yield Finding(Severity.OK, f"the workloads' CAs are valid{only_on(having, facts)}")


def _check_file(member: MemberFacts, now_s: float) -> Iterator[Finding]:
    file, metrics = f"{member.workload_ca_file} on {member.label}", member.metrics
    if not all(sample.value for sample in metrics.samples(WORKLOAD_FILE_USABLE)):
        result = "the member keeps the old ones" if metrics.samples(_ENDS) else "the member refuses workloads"
        advice = f"The log of {member.label} says why. Check the program that writes the file"
        yield Finding(Severity.WARNING, f"{file} has no usable CAs for workloads, so {result}", advice)
    for end, due in zip(metrics.samples(_ENDS), metrics.samples(_DUES), strict=False):
        domain = end.labels.get("trust_domain")
        name = f"the newest CA for workloads{f' of {domain}' if domain else ''} in {file}"
        if end.value <= now_s:
            yield Finding(Severity.PROBLEM, f"{name} expired {age_text(now_s - end.value)} ago", _UPDATE)
        elif due.value <= now_s:
            yield Finding(Severity.WARNING, f"{name} expires in {age_text(end.value - now_s)}", _UPDATE)
