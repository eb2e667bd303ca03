"""Checks that all members have the same encryption key, or none. Otherwise no single key restores their backups."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from twistedkv.admin.facts import ClusterFacts, Finding, MemberFacts, Severity, names_of

_SAME_FILE: Final = (
    "Give all members the same file, with the key that is to stay in the first line and all other keys below it. Keep "
    "those for as long as you keep older backups: see tkv help security rotate"
)


def check_keys(facts: ClusterFacts) -> Iterator[Finding]:
    """Compare the IDs of the members' encryption keys.

    For a member that has failed the inspection, it is only known whether it has a key.
    """
    asked = [member for member in facts.members if member.was_inspected]
    encrypted = [member for member in asked if _is_encrypted(member)]
    plain = [member for member in asked if _is_encrypted(member) is False]
    if not encrypted:
        return  # `doctor --production` reports the lack of encryption.
    if plain:
        text = f"there is an encryption key on {names_of(encrypted)}, but none on {names_of(plain)}"
        advice = f"Copy the key of {encrypted[0].label} there, and restart with --encryption-key-file. Make no new key"
        yield Finding(Severity.PROBLEM, text, advice)
    unknown = [member for member in asked if member.inspection is None and _is_encrypted(member) is not False]
    if unknown:
        text = f"the encryption key of {names_of(unknown)} was not compared: {unknown[0].inspection_error}"
        yield Finding(Severity.WARNING, text, 'Compare the IDs in the lines "all data is encrypted" of the logs')

    by_key: dict[str, list[MemberFacts]] = defaultdict(list)
    for member in encrypted:
        if member.inspection is not None:
            by_key[member.inspection.key].append(member)
    if len(by_key) > 1:
        yield _different_keys(by_key)
    elif by_key and not plain:
        ((key, members),) = by_key.items()
        yield _same_key(key, members, is_all=len(members) == len(facts.members))


def _is_encrypted(member: MemberFacts) -> bool | None:
    """Whether the member encrypts its data; None if that is unknown."""
    if member.inspection is not None:
        return bool(member.inspection.key)
    if member.probe is not None:
        return bool(member.metrics.get("twistedkv_encryption_enabled", 0))
    return None


def _different_keys(by_key: dict[str, list[MemberFacts]]) -> Finding:
    listed = "; ".join(f"{key} on {names_of(members)}" for key, members in by_key.items())
    inspections = [
        member.inspection for members in by_key.values() for member in members if member.inspection is not None
    ]
    # During a change, a member that has read the new file has both keys.
    if any(by_key.keys() <= set(inspection.keys) for inspection in inspections):
        advice = f"Members read a file every two seconds, and run a command once a minute. {_SAME_FILE}"
        return Finding(Severity.WARNING, f"a change of the encryption key is in progress: {listed}", advice)
    text = f"the members have different encryption keys, so they cannot restore each other's backups: {listed}"
    return Finding(Severity.PROBLEM, text, _SAME_FILE)


def _same_key(key: str, members: Sequence[MemberFacts], *, is_all: bool) -> Finding:
    text = f"the encryption key is {key} on {'all members' if is_all else names_of(members)}"
    pending = names_of(member for member in members if member.metrics.get("twistedkv_encryption_pending", 0))
    if pending:
        advice = "Keep the former keys until that is done"
        return Finding(Severity.OK, f"{text}; the change to that key is still in progress on {pending}", advice)
    return Finding(Severity.OK, text)
