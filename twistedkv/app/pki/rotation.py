"""The stages in which a cluster replaces its CA, and who each stage waits for.

Nobody may get a certificate from the new CA before all who check it trust that CA. So members trust it first. Then
clients renew, which gives them both CAs. Then members change their own certificates, and at last drop the old CA.

Cross-signing would need no waiting. But our CAs allow no intermediate one, and Go also applies that to a CA's
successor.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from datetime import datetime, timedelta
from itertools import islice
from typing import Final

from cryptography import x509

from twistedkv.app.pki.signing import LEAF_DAYS
from twistedkv.pb.certificates_pb2 import CLIENTS, SERVERS, STEADY, TRUSTING, Authority, Issued, Record
from twistedkv.protocols.tls.certificates import common_name, key_id
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.cluster.register import Register, revocation

LAST_CALL: Final = timedelta(days=45)  # before the old CA expires, it is dropped; the alerts begin at 30 days
MAX_RECORDS: Final = 200  # in one entry
INVITATIONS: Final = (Issued.USER_INVITATION, Issued.MEMBER_INVITATION)


def authorities_of(authority: Authority) -> list[x509.Certificate]:
    """The CAs, the old one first."""
    return [x509.load_der_x509_certificate(each) for each in authority.certificates]


def name_of(member: MemberInfo) -> str:
    """What messages call a member."""
    return f"member {member.name or format(member.id, 'x')}"


def waiting_for(
    register: Register, members: Sequence[MemberInfo], connected: Container[int], now: datetime
) -> list[str]:
    """Who keeps the replacement in its current stage, in words.

    Args:
        connected: the IDs of the members that run. The others get the new CA before they serve clients again.
    """
    authority = register.authority
    if authority.stage == STEADY:
        return []
    wanted = (key_id(authorities_of(authority)[-1].public_key()), authority.stage)
    waits_for_all = authority.stage != TRUSTING and not authority.is_forced
    waiting = []
    for member in members:
        progress = register.progress(member.id)
        if (progress.authority, progress.stage) != wanted and (waits_for_all or member.id in connected):
            waiting.append(name_of(member) + ("" if member.id in connected else " (not running)"))
        elif authority.stage == CLIENTS and waits_for_all and member.id in connected:
            waiting += [f"{name} (connected to {name_of(member)})" for name in progress.connected]
    if authority.stage == CLIENTS and waits_for_all:
        for each in _needing_old(register, now):
            what = "invitation" if each.use in INVITATIONS else "certificate"
            waiting.append(f"{each.name} ({what} {each.key[:8]})")
    return waiting


def next_stage(
    register: Register, members: Sequence[MemberInfo], connected: Container[int], now: datetime
) -> list[Record]:
    """The change that advances the replacement; empty if it has to wait."""
    authority = Authority()
    authority.CopyFrom(register.authority)
    if authority.stage == STEADY:
        return []
    if not authority.is_forced and now >= authorities_of(authority)[0].not_valid_after_utc - LAST_CALL:
        authority.is_forced = True
        return [Record(authority=authority)]
    if waiting_for(register, members, connected, now):
        return []
    if authority.stage == TRUSTING:
        authority.stage = CLIENTS
    elif authority.stage == CLIENTS:
        # After a year, the certificates of clients that no member has seen have expired, too.
        has_waited = now.timestamp() >= authority.since + timedelta(days=LEAF_DAYS).total_seconds()
        if not (authority.finishes or authority.is_forced or has_waited):
            return []
        if left := list(islice(_needing_old(register, now), MAX_RECORDS)):
            return list(map(revocation, left))  # this closes their connections
        authority.stage = SERVERS
    else:
        authority = Authority(certificates=authority.certificates[1:])
    authority.since = int(now.timestamp())
    return [Record(authority=authority)]


def _needing_old(register: Register, now: datetime) -> Iterable[Issued]:
    """The valid certificates and invitations of clients that the new CA has not issued."""
    newest, now_s = common_name(authorities_of(register.authority)[-1]), now.timestamp()
    return (
        each
        for each in register.all_issued()
        if each.use not in (Issued.SERVER, Issued.PEER) and each.issuer != newest and each.expires > now_s
        if not (each.member or each.is_revoked or each.redeemed_by)
    )
