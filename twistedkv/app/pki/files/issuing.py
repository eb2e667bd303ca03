"""Creates the certificates of a server, a peer and a client in a directory, so that TLS works without configuration.

Valid certificates are kept. A certificate is created again if it is missing, was not signed by the CA, is due for
renewal, or was created while the clock was ahead. A member keeps its keys, because they are what a revocation names.

The CA signs the certificates of both clients and peers. They differ in the common name: members that use these
certificates only accept peers with :data:`PEER_NAME`.

All members of a cluster need the same CA. If its key is to stay in one place, :func:`issue_certificates` creates the
members' certificates there, and :func:`given_certificates` checks them on the members.
"""

import shlex
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509

from twistedkv.app.pki.files.authority import (
    copy_authority,
    ensure_issuers,
    existing_issuer,
    find_authority,
    trusted_authorities,
)
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.crosssigning import CrossCertificate, trust_expiries
from twistedkv.app.pki.files.directory import (
    CertificateFileError,
    CertificateFiles,
    KeyPairFiles,
    make_home,
    own_key,
    read_certificate,
    read_chain,
    read_keys,
)
from twistedkv.app.pki.files.signing import (
    BACKDATE,
    LEAF_DAYS,
    MAX_SERVER_LIFE,
    Issuer,
    hosts_of,
    is_due,
    is_signed_by,
    subject_names,
    subject_of,
)
from twistedkv.files.private import replace_file
from twistedkv.protocols.tls.certificates import common_name, is_good_for
from twistedkv.protocols.tls.issued import (
    CLIENT_NAME,
    PEER_NAME,
    PEM,
    SERVER_NAME,
    Key,
    is_our_authority,
    key_pem,
    new_key,
)

LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")  # The certificates of all servers and peers include these hosts.

# A renewed certificate keeps at most this many of its old hosts, because a pod gets another address at each start.
_MAX_KEPT_HOSTS: Final = 64


def ensure_certificates(
    directory: str | Path, hosts: Sequence[str], *, now: datetime | ClockRange, days: int = LEAF_DAYS
) -> CertificateFiles:
    """Create a CA and the three certificates in ``directory``, unless valid ones exist.

    Args:
        hosts: names and IP addresses for the certificates of server and peer, in addition to localhost. A certificate
            that lacks one of them is created again.
        days: how long new certificates are valid.

    Raises:
        CertificateFileError: the CA cannot be used.
        OSError: the directory cannot be written.
    """
    files = CertificateFiles.at(make_home(directory))
    _issue_missing(files, ensure_issuers(files.ca, now), hosts, now, days)
    return files


def issue_certificates(
    directory: str | Path, authority: str | Path, hosts: Sequence[str], *, now: datetime
) -> CertificateFiles:
    """Create the three certificates in ``directory``, signed by the CA in another directory, unless valid ones exist.

    ``directory`` also gets the CA's certificate, but not its key.

    Args:
        authority: the CA's directory. The CA may have been made by another tool; it is created if it does not exist.
        hosts: names and IP addresses for the certificates of server and peer, in addition to localhost.

    Raises:
        CertificateFileError: the CA cannot be used, or ``directory`` has another CA.
        OSError: a directory cannot be written.
    """
    source = find_authority(Path(authority))
    if not source.certificate.exists():
        make_home(authority)
    issuers = ensure_issuers(source, now)
    files = CertificateFiles.at(make_home(directory))
    copy_authority(source, issuers[0], files.ca)
    _copy_revoked(Path(authority) / "revoked", Path(directory) / "revoked")
    _issue_missing(files, issuers, hosts, now, LEAF_DAYS)
    return replace(files, ca=replace(files.ca, key=source.key))


def issue_user_certificate(
    directory: str | Path, user: str, authority: str | Path | None, *, now: datetime
) -> KeyPairFiles:
    """Create a client certificate whose common name is a user of the cluster, unless a valid one exists.

    Args:
        directory: where to put the certificate, which is named after the user.
        authority: the CA's directory; None if its key is in ``directory``.

    Raises:
        CertificateFileError: the CA does not exist or cannot be used, or ``directory`` has another CA.
        OSError: the directory cannot be written.
    """
    source = find_authority(Path(directory if authority is None else authority))
    issuer = existing_issuer(source, now)
    home = make_home(directory)
    if source.key.parent.resolve() != home.resolve():
        copy_authority(source, issuer, CertificateFiles.at(home).ca)
    pair = KeyPairFiles.named(home, user)
    if _fault(pair, [issuer.certificate], [], is_peer=False) or is_due(read_certificate(pair), now):
        _write(pair, new_key(), issuer, name=user, hosts=[], now=now, days=LEAF_DAYS)
    return pair


def renew_certificates(
    directory: str | Path, authority: str | Path | None, hosts: Sequence[str], *, now: datetime
) -> CertificateFiles:
    """Create the three certificates in ``directory`` again, whatever their age.

    Args:
        authority: the CA's directory; None if its key is in ``directory``. It may be a new CA that ``ca.crt`` in
            ``directory`` lists beside the old one.
        hosts: names and IP addresses for the certificates of server and peer, in addition to localhost. If there are
            none, those of the old server certificate are used.

    Raises:
        CertificateFileError: ``directory`` has no certificates of ours, or the CA cannot be used.
        OSError: the directory cannot be written.
    """
    files = CertificateFiles.at(Path(directory))
    source = files.ca if authority is None else find_authority(Path(authority))
    issuer = existing_issuer(source, now)
    try:
        old_names = hosts_of(read_certificate(files.server))
    except (OSError, ValueError) as error:
        raise CertificateFileError(f"{directory} has no certificates to renew: {error}") from error
    if issuer.certificate not in trusted_authorities(files.ca):
        raise CertificateFileError(
            f"the certificates in {directory} are not from the CA in {source.key.parent}; to replace their CA, first "
            f"append {source.certificate} to {files.ca.certificate}"
        )
    names = subject_names((*LOOPBACK, *hosts)) if hosts else old_names
    for name, pair in files.leaves.items():
        _write(pair, own_key(pair), issuer, name=name, hosts=names, now=now, days=LEAF_DAYS)
    return replace(files, ca=replace(files.ca, key=source.key))


def reissue(
    pair: KeyPairFiles, issuer: Issuer | None, links: Sequence[CrossCertificate], *, clock_range: ClockRange, days: int
) -> None:
    """Replace one of a member's certificates by one from ``issuer``, unless it is from that CA.

    Args:
        issuer: None keeps the certificate.
        links: the file gets those of their cross-certificates that lead from the certificate to replaced CAs.
    """
    certificate = old = read_certificate(pair)
    if issuer is not None and not is_signed_by(old, issuer.certificate):
        certificate = issuer.issue(old.subject, own_key(pair).public_key(), clock_range, days, hosts_of(old))
    chain = [expiry.link.cross_certificate for expiry in trust_expiries(certificate, links, clock_range.reached)]
    if certificate != old or chain != read_chain(pair):
        # Write both in one step, so that no client misses the chain.
        replace_file(pair.certificate, _pem([certificate, *chain]))


def given_certificates(directory: str | Path, hosts: Sequence[str], *, now: datetime) -> CertificateFiles:
    """Check the certificates of server and peer that :func:`issue_certificates` has created.

    Args:
        hosts: names and IP addresses that they must include.

    Raises:
        CertificateFileError: a certificate is missing, corrupt, expired, from another CA, or lacks a host.
    """
    files = CertificateFiles.at(Path(directory))
    authorities = trusted_authorities(files.ca)
    for pair in (files.server, files.peer):
        fault = _fault(pair, authorities, subject_names(hosts), is_peer=pair is files.peer)
        if not fault and read_certificate(pair).not_valid_after_utc <= now:
            fault = "it has expired"
        if fault:
            words = [str(directory), "--ca=CA-DIRECTORY", *(f"--host={host}" for host in hosts)]
            raise CertificateFileError(
                f"{pair.certificate} cannot be used: {fault}; create a new one with `tkv certs create "
                f"{shlex.join(words)}`, or put the CA's key beside it"
            )
    return files


def _copy_revoked(source: Path, copy: Path) -> None:
    """Let a new member refuse the keys that the member with the CA has refused."""
    keys = {key for path in (source, copy) if path.exists() for key in path.read_bytes().split()}
    if keys:
        replace_file(copy, b"".join(key + b"\n" for key in sorted(keys)))


def _issue_missing(
    files: CertificateFiles, issuers: Sequence[Issuer], hosts: Sequence[str], now: datetime | ClockRange, days: int
) -> None:
    """Create what is missing, faulty, not valid yet, or due. A certificate keeps its key, its CA and its hosts."""
    for name, pair in files.leaves.items():
        wanted = [] if name == CLIENT_NAME else subject_names((*LOOPBACK, *hosts))
        try:
            old = read_certificate(pair)
        except OSError, ValueError:
            _write(pair, own_key(pair), issuers[0], name=name, hosts=wanted, now=now, days=days)
            continue
        issuer = next((issuer for issuer in issuers if is_signed_by(old, issuer.certificate)), issuers[0])
        is_faulty = bool(_fault(pair, [issuer.certificate], wanted, is_peer=name == PEER_NAME))
        if is_faulty or _needs_new_dates(old, issuer.certificate, ClockRange.of(now), days):
            kept = hosts_of(old)[:_MAX_KEPT_HOSTS]
            names = list(dict.fromkeys([*kept, *wanted]))
            _write(pair, own_key(pair), issuer, name=name, hosts=names, now=now, days=days)


def _needs_new_dates(
    certificate: x509.Certificate, authority: x509.Certificate, clock_range: ClockRange, days: int
) -> bool:
    """Whether a certificate is due, or was issued while the clock was ahead."""
    if is_our_authority(authority) and _is_needlessly_long(certificate, clock_range, days):
        return True
    # If the CA is not valid yet either, the clock is probably behind now, and a new certificate would not help.
    is_from_future = authority.not_valid_before_utc <= clock_range.now < certificate.not_valid_before_utc
    ends_too_late = clock_range.is_too_far(certificate.not_valid_after_utc, timedelta(days=days) + BACKDATE)
    return (
        is_from_future
        or (ends_too_late and is_our_authority(authority))
        or is_due(certificate, clock_range.latest, days)
    )


def _is_needlessly_long(certificate: x509.Certificate, clock_range: ClockRange, days: int) -> bool:
    """Whether a server's certificate is valid too long for macOS, because it allowed for a clock that was behind."""
    life = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    could_be_shorter = timedelta(days=days) + BACKDATE <= MAX_SERVER_LIFE < life
    has_caught_up = clock_range.is_from_history and clock_range.now >= clock_range.latest
    return common_name(certificate) == SERVER_NAME and could_be_shorter and has_caught_up


def _write(
    pair: KeyPairFiles,
    key: Key,
    issuer: Issuer,
    *,
    name: str,
    hosts: Sequence[x509.GeneralName],
    now: datetime | ClockRange,
    days: int,
) -> None:
    """Create a certificate for ``key``. After a crash between the two files, the next call creates it again."""
    certificate = issuer.issue(subject_of(name), key.public_key(), now, days, () if name == CLIENT_NAME else hosts)
    if not pair.key.exists() or pair.key.read_bytes() != key_pem(key):
        replace_file(pair.key, key_pem(key))
    replace_file(pair.certificate, _pem([certificate, *_kept_chain(pair, certificate)]))


def _kept_chain(pair: KeyPairFiles, renewed: x509.Certificate) -> list[x509.Certificate]:
    """The cross-certificates in the file, if they also fit the renewed certificate."""
    try:
        chain = read_chain(pair)
    except OSError, ValueError:
        return []
    return chain if chain and is_signed_by(renewed, chain[0]) else []


def _pem(certificates: Sequence[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(PEM) for certificate in certificates)


def _fault(
    pair: KeyPairFiles, authorities: Sequence[x509.Certificate], hosts: Sequence[x509.GeneralName], *, is_peer: bool
) -> str:
    """Why the certificate cannot be used, not considering its dates; empty if it can."""
    try:
        certificate = read_certificate(pair)
        if not any(key.public_key() == certificate.public_key() for key in read_keys(pair)):
            return f"{pair.key.name} is not the key of {pair.certificate.name}"
        if not any(is_signed_by(certificate, authority) for authority in authorities):
            return "it is not signed by the CA"
        listed = hosts_of(certificate)
    except (OSError, ValueError, TypeError) as error:
        return str(error)
    if is_peer and common_name(certificate) != PEER_NAME:
        return f"other members would refuse it, because its common name is not {PEER_NAME}"
    unlisted = [str(host.value) for host in hosts if host not in listed]
    # A wildcard may cover the hosts that are not listed.
    missing = [host for host in unlisted if not is_good_for(certificate, host)]
    return f"it is not valid for {', '.join(missing)}" if missing else ""
