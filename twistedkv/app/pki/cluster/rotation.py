"""The stages in which a cluster rotates its CA, and who each stage waits for. These rules change nothing themselves.

Nobody may get a certificate from the new CA before all who check it trust that CA. So members trust it first. Then
clients renew, which gives them both CAs. Then members change their own certificates, and at last drop the old CA.

    stage     signs for clients  signs for members  ends when
    STEADY    the only CA        the only CA        the CA is due, or an administrator replaces it
    TRUSTING  the old CA         the old CA         the members that run have the new CA and its key
    CLIENTS   the new CA         the old CA         all members and known clients have it, and an administrator agrees
    SERVERS   the new CA         the new CA         all members have certificates from it

etcd's Go client reads its certificate for each connection, but its CA file only once. So a running program looks
renewed although it lacks the new CA. For such programs the old CA cross-signs the new one: see
:mod:`~twistedkv.app.pki.files.crosssigning`. Where that is impossible, the stage CLIENTS also waits for all Go programs
that have been connected, until an administrator says that they were restarted. No member can see that by itself.
"""

from collections.abc import Container, Iterable, Sequence
from datetime import datetime, timedelta

from cryptography import x509

from twistedkv.app.pki.cluster.records import INVITATIONS, authorities_of, for_one_entry, id_of, in_fixed_order
from twistedkv.app.pki.files.authority import issuers_among
from twistedkv.app.pki.files.crosssigning import LAST_CALL, CrossCertificate, allows_below, trust_expiries
from twistedkv.app.pki.files.signing import LEAF_DAYS, date_of
from twistedkv.pb.certificates_pb2 import (
    CLIENTS,
    SERVERS,
    STEADY,
    TRUSTING,
    Authority,
    Issued,
    Predecessor,
    Record,
    Stage,
)
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import DER, Key
from twistedkv.state.cluster.certificates import CertificateRegistry, revocation
from twistedkv.state.cluster.members import MemberInfo


def signer_of(authorities: Sequence[x509.Certificate], stage: Stage, *, for_client: bool) -> x509.Certificate:
    """The CA that issues the certificates of clients, or else those of servers and peers, in this stage."""
    new_signs_from = CLIENTS if for_client else SERVERS
    return authorities[-1] if stage >= new_signs_from else authorities[0]


def name_of(member: MemberInfo) -> str:
    """A member's name for messages."""
    return f"member {member.name or format(member.id, 'x')}"


def waiting_for(
    registry: CertificateRegistry, members: Sequence[MemberInfo], connected: Container[int], now: datetime
) -> list[str]:
    """Who keeps the CA's rotation in its current stage, in words.

    Args:
        connected: the IDs of the members that run. The others get the new CA before they serve clients again.
    """
    authority = registry.authority
    if authority.stage == STEADY:
        return []
    newest_id = id_of(authorities_of(authority)[-1])
    waits_for_stopped_members = authority.stage != TRUSTING and not authority.is_forced
    waits_for_clients = authority.stage == CLIENTS and not authority.is_forced
    waiting = []
    for member in members:
        progress = registry.progress(member.id)
        has_reached_stage = progress.authority == newest_id and progress.stage == authority.stage
        if member.id not in connected:
            if waits_for_stopped_members and not has_reached_stage:
                waiting.append(f"{name_of(member)} (not running)")
        elif not has_reached_stage:
            waiting.append(name_of(member))
        elif waits_for_clients:
            waiting += [f"{client} (connected to {name_of(member)})" for client in progress.connected]
    if waits_for_clients:
        for issued in _needing_old(registry, now):
            what = "invitation" if issued.use in INVITATIONS else "certificate"
            waiting.append(f"{issued.name} ({what} {issued.key[:8]})")
        for issued in _to_restart(registry, members, now):
            waiting.append(f"{issued.name} (Go program with certificate {issued.key[:8]}, to be restarted)")
    return waiting


def next_stage(
    registry: CertificateRegistry, members: Sequence[MemberInfo], connected: Container[int], now: datetime
) -> list[Record]:
    """The change that advances the CA's rotation; empty if it has to wait, or if there is none."""
    authority = registry.authority
    if authority.stage == STEADY:
        return []
    old = authorities_of(authority)[0]
    if not authority.is_forced and now >= old.not_valid_after_utc - LAST_CALL:
        forced = Record(authority=authority)  # The record gets a copy.
        forced.authority.is_forced = True
        return [forced]
    if waiting_for(registry, members, connected, now):
        return []
    if authority.stage == TRUSTING:
        return [_in_stage(authority, CLIENTS, now)]
    if authority.stage == CLIENTS:
        return _leave_clients(registry, now)
    predecessors = _predecessors(authorities_of(authority)[-1], links_of(authority))
    only_new = Authority(certificates=authority.certificates[1:], predecessors=predecessors)
    return [_in_stage(only_new, STEADY, now)]


def _leave_clients(registry: CertificateRegistry, now: datetime) -> list[Record]:
    """The change that ends the stage CLIENTS, which shuts out the clients that do not have the new CA."""
    authority = registry.authority
    # After a year, the certificates of clients that no member has seen have expired, too.
    has_waited = now >= date_of(authority.since) + timedelta(days=LEAF_DAYS)
    if not (authority.finishes or authority.is_forced or has_waited):
        return []
    left_behind = in_fixed_order(_needing_old(registry, now))  # There are such clients only if the rotation is forced.
    if left_behind:
        return [revocation(issued) for issued in for_one_entry(left_behind)]  # The revocation closes their connections.
    return [_in_stage(authority, SERVERS, now)]


def _in_stage(authority: Authority, stage: Stage, now: datetime) -> Record:
    record = Record(authority=authority)  # The record gets a copy.
    record.authority.stage = stage
    record.authority.since = int(now.timestamp())
    return record


def _needing_old(registry: CertificateRegistry, now: datetime) -> list[Issued]:
    """The valid certificates and invitations of clients that the new CA has not issued."""
    newest_name = common_name(authorities_of(registry.authority)[-1])
    now_s = now.timestamp()
    found = []
    for issued in registry.all_issued():
        is_of_client = not issued.member and issued.use not in (Issued.SERVER, Issued.PEER)
        is_valid = issued.expires > now_s and not issued.is_revoked and not issued.redeemed_by
        if is_of_client and is_valid and issued.issuer != newest_name:
            found.append(issued)
    return found


# --- programs that trust only a replaced CA ----------------------------------------------------------


def links_of(authority: Authority) -> list[CrossCertificate]:
    """The cross-certificates in the registry's record, the latest one first."""
    return [
        CrossCertificate(
            authority=x509.load_der_x509_certificate(previous.certificate),
            cross_certificate=x509.load_der_x509_certificate(previous.cross_certificate),
        )
        for previous in authority.predecessors
    ]


def cross_signing(authority: Authority, keys: Sequence[Key]) -> list[Record]:
    """The change with which the old CA cross-signs the new one; empty if it has done so, or cannot.

    It is a change of its own, because a member without the old key may create the new CA.
    """
    if authority.stage == STEADY:
        return []
    old, *_, new = authorities_of(authority)
    links = links_of(authority)
    issuers = issuers_among([old], keys)
    if trust_expiries(new, links) or not issuers or not allows_below(old, 1):
        return []
    cross_certificate = issuers[0].cross_sign(new)
    record = Record(authority=authority)  # The record gets a copy.
    del record.authority.predecessors[:]
    record.authority.predecessors.add(
        certificate=old.public_bytes(DER), cross_certificate=cross_certificate.public_bytes(DER)
    )
    # This drops the cross-certificate of a new CA that was abandoned.
    record.authority.predecessors.extend(_predecessors(old, links))
    return [record]


def go_programs(registry: CertificateRegistry, member_id: int, connected: Iterable[bytes]) -> list[str]:
    """The key IDs of the Go programs that a member has seen during this rotation.

    A program stays in the list when it disconnects. It may only be waiting to connect again, with the same CAs.

    Args:
        connected: the certificates of the Go programs that are connected now, in DER.
    """
    if registry.authority.stage not in (TRUSTING, CLIENTS):
        return []
    earlier = registry.progress(member_id).go_programs
    present = [id_of(x509.load_der_x509_certificate(der)) for der in for_one_entry(sorted(connected))]
    return for_one_entry(dict.fromkeys([*earlier, *present]))


def with_restarts(registry: CertificateRegistry, members: Sequence[MemberInfo], now: datetime) -> Record:
    """The change which records that the awaited Go programs were restarted.

    That does not count for a program whose files have not been renewed, because it has read the old CA again.
    """
    record = Record(authority=registry.authority)  # The record gets a copy.
    newest_name = common_name(authorities_of(registry.authority)[-1])
    renewed = [issued.key for issued in _to_restart(registry, members, now) if issued.issuer == newest_name]
    record.authority.restarted.extend(renewed)
    return record


def notes_on_old_programs(registry: CertificateRegistry, now: datetime) -> list[str]:
    """Sentences that say for how long programs that trust only a replaced CA can connect, or why they cannot."""
    authority = registry.authority
    if authority.stage == TRUSTING:  # The old CA may be about to cross-sign.
        return []
    expiries = trust_expiries(authorities_of(authority)[-1], links_of(authority), now)
    notes = [
        f'Programs that trust only the old CA "{common_name(old.link.authority)}" ({id_of(old.link.authority)[:8]}) '
        f"can verify the members until {old.until:%Y-%m-%d}; restart them before then."
        for old in expiries
    ]
    if not expiries and authority.stage != STEADY:
        notes.append(
            "The old CA cannot cross-sign the new one, because it is from an earlier release or about to expire. "
            "Restart each program that reads its CA file only once, after `tkv certs renew`."
        )
    return notes


def _predecessors(authority: x509.Certificate, links: Sequence[CrossCertificate]) -> list[Predecessor]:
    """The records of the links that a CA still uses. Dates do not count, so that a wrong clock deletes none."""
    return [
        Predecessor(
            certificate=expiry.link.authority.public_bytes(DER),
            cross_certificate=expiry.link.cross_certificate.public_bytes(DER),
        )
        for expiry in trust_expiries(authority, links)
    ]


def _to_restart(registry: CertificateRegistry, members: Sequence[MemberInfo], now: datetime) -> list[Issued]:
    """The certificates of the Go programs that may be unable to verify a member with a certificate from the new CA."""
    authority = registry.authority
    if trust_expiries(authorities_of(authority)[-1], links_of(authority), now):
        return []
    seen = {key for member in members for key in registry.progress(member.id).go_programs}
    found = [registry.issued(key) for key in seen.difference(authority.restarted)]
    return in_fixed_order(issued for issued in found if issued is not None and not issued.is_revoked)
