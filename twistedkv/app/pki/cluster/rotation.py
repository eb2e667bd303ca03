"""The stages in which a cluster replaces its CA, and who each stage waits for. These rules change nothing themselves.

Nobody may get a certificate from the new CA before all who check it trust that CA. So members trust it first. Then
clients renew, which gives them both CAs. Then members change their own certificates, and at last drop the old CA.

    stage     signs for clients  signs for members  ends when
    STEADY    the only CA        the only CA        the CA is due, or an administrator replaces it
    TRUSTING  the old CA         the old CA         the members that run have the new CA and its key
    CLIENTS   the new CA         the old CA         all members and known clients have it, and an administrator agrees
    SERVERS   the new CA         the new CA         all members have certificates from it

Cross-signing would need no waiting. But our CAs allow no intermediate one, and Go also applies that to a CA's
successor.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509

from twistedkv.app.pki.cluster.records import INVITATIONS, authorities_of, for_one_entry, id_of, in_fixed_order
from twistedkv.app.pki.files.signing import LEAF_DAYS, date_of
from twistedkv.pb.certificates_pb2 import CLIENTS, SERVERS, STEADY, TRUSTING, Authority, Issued, Record, Stage
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.cluster.register import Register, revocation

LAST_CALL: Final = timedelta(days=45)  # before the old CA expires, it is dropped; the alerts begin at 30 days


def signer_of(authorities: Sequence[x509.Certificate], stage: Stage, *, for_client: bool) -> x509.Certificate:
    """The CA that issues the certificates of clients, or else those of servers and peers, in this stage."""
    new_signs_from = CLIENTS if for_client else SERVERS
    return authorities[-1] if stage >= new_signs_from else authorities[0]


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
    newest_id = id_of(authorities_of(authority)[-1])
    waits_for_stopped_members = authority.stage != TRUSTING and not authority.is_forced
    waits_for_clients = authority.stage == CLIENTS and not authority.is_forced
    waiting = []
    for member in members:
        progress = register.progress(member.id)
        has_reached_stage = progress.authority == newest_id and progress.stage == authority.stage
        if member.id not in connected:
            if waits_for_stopped_members and not has_reached_stage:
                waiting.append(f"{name_of(member)} (not running)")
        elif not has_reached_stage:
            waiting.append(name_of(member))
        elif waits_for_clients:
            waiting += [f"{client} (connected to {name_of(member)})" for client in progress.connected]
    if waits_for_clients:
        for issued in _needing_old(register, now):
            what = "invitation" if issued.use in INVITATIONS else "certificate"
            waiting.append(f"{issued.name} ({what} {issued.key[:8]})")
    return waiting


def next_stage(
    register: Register, members: Sequence[MemberInfo], connected: Container[int], now: datetime
) -> list[Record]:
    """The change that advances the replacement; empty if it has to wait, or if there is none."""
    authority = register.authority
    if authority.stage == STEADY:
        return []
    old = authorities_of(authority)[0]
    if not authority.is_forced and now >= old.not_valid_after_utc - LAST_CALL:
        forced = Record(authority=authority)  # a copy
        forced.authority.is_forced = True
        return [forced]
    if waiting_for(register, members, connected, now):
        return []
    if authority.stage == TRUSTING:
        return [_in_stage(authority, CLIENTS, now)]
    if authority.stage == CLIENTS:
        return _leave_clients(register, now)
    only_new = Authority(certificates=authority.certificates[1:])
    return [_in_stage(only_new, STEADY, now)]


def _leave_clients(register: Register, now: datetime) -> list[Record]:
    """The change that ends the stage CLIENTS, which shuts out the clients that do not have the new CA."""
    authority = register.authority
    # After a year, the certificates of clients that no member has seen have expired, too.
    has_waited = now >= date_of(authority.since) + timedelta(days=LEAF_DAYS)
    if not (authority.finishes or authority.is_forced or has_waited):
        return []
    left_behind = in_fixed_order(_needing_old(register, now))  # only if it is forced
    if left_behind:
        return [revocation(each) for each in for_one_entry(left_behind)]  # this closes their connections
    return [_in_stage(authority, SERVERS, now)]


def _in_stage(authority: Authority, stage: Stage, now: datetime) -> Record:
    record = Record(authority=authority)  # a copy
    record.authority.stage = stage
    record.authority.since = int(now.timestamp())
    return record


def _needing_old(register: Register, now: datetime) -> list[Issued]:
    """The valid certificates and invitations of clients that the new CA has not issued."""
    newest_name = common_name(authorities_of(register.authority)[-1])
    now_s = now.timestamp()
    found = []
    for issued in register.all_issued():
        is_of_client = not issued.member and issued.use not in (Issued.SERVER, Issued.PEER)
        is_valid = issued.expires > now_s and not issued.is_revoked and not issued.redeemed_by
        if is_of_client and is_valid and issued.issuer != newest_name:
            found.append(issued)
    return found
