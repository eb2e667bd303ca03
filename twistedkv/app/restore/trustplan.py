"""Decides which CAs a restored member trusts. The data may go back in time, but the CA and the revocations never do.

The sources are copies of the trust (:mod:`twistedkv.server.backup.trust`): the restored snapshot, the trust files of
its series and of the clusters that were restored from it, and directories with certificates. The result has the latest
CA of them all, each key of that CA, and every revocation.

All members of a new cluster must begin with the same registry. So if several are restored one by one, their registry
depends only on what is the same for all: neither on the files in a data directory, nor on later series, one of which
may be their own. The operator can rule that out by starting none before all are restored.

For example, a cluster began with the CA A, and has rotated it to B. X is the first CA of an unrelated cluster.

    restored from          also given               result
    location, time of A                             B, because the location has the latest trust files
    location, time of A    --ca with B              B, with the key from that directory
    location, time of A    --ca with A or X         an error: the directory lacks the current CA
    single file of A                                A, because nothing shows a later CA
    single file of A       --ca with B              B, because B can be a successor of A
    single file of A       --ca with X              an error: a first CA is never a successor
    A, with its key        X in the data directory  an error: move that directory away
    A, without its key     X in the data directory  X stays, and the outcome is OTHER

The old members' server and peer keys are revoked if the CA's key is known. The exception is several members that are
restored from a single file without ``--ca``, as with etcdutl: the operator may still copy the old certificates.
"""

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, auto
from pathlib import Path
from typing import Final

from cryptography import x509

from twistedkv.app.pki.cluster.records import authorities_of, described, id_of
from twistedkv.app.pki.cluster.rotation import links_of, signer_of
from twistedkv.app.pki.files.authority import find_authority, issuers_among
from twistedkv.app.pki.files.directory import CertificateFileError, parse_keys
from twistedkv.app.pki.files.signing import Issuer, subject_of
from twistedkv.config.options import Config
from twistedkv.pb.certificates_pb2 import STEADY, TRUSTING, Authority, Issued, Record
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import (
    CA_NAME,
    DER,
    INVITED,
    PEM,
    is_our_authority,
    key_pem,
    new_key,
    with_authorities,
)
from twistedkv.server.backup.trust import MEMBER_CERTIFICATES, REVOKED, TrustCopy, pki_files
from twistedkv.state.apply import FEATURE_LEVEL
from twistedkv.state.auth.store import ROOT
from twistedkv.state.cluster.certificates import key_of, revocation
from twistedkv.state.cluster.levels import check_known
from twistedkv.storage.encryption.streams import AUTHORITY_CERTIFICATES, AUTHORITY_KEY

ROOT_DAYS: Final = 7  # The lifetime of the administrator's certificate, which is not renewed.

_OF_MEMBERS: Final = (Issued.SERVER, Issued.PEER)  # A member's client.crt stays valid, because clients may use it.


class CAOutcome(Enum):
    """What a restore has done with the cluster's CA."""

    RESTORED = auto()  # The member has the CA and its key.
    UNCHECKED = auto()  # The member has a CA and its key, but the backup does not name that CA.
    WITHOUT_KEY = auto()  # The data directory has certificates from the CA, but nobody has supplied its key.
    OTHER = auto()  # The data directory keeps another CA.
    MISSING = auto()  # The cluster had a CA, but nobody has supplied it.
    UNKNOWN = auto()  # The backup says nothing about a CA.


@dataclass(slots=True)
class TrustSources:
    """The copies of the CAs and the revocations in a backup."""

    snapshot: TrustCopy  # The trust in the state that is restored.
    # The latest trust of the snapshot's series; empty for a single file.
    later: list[TrustCopy] = field(default_factory=list)
    # The trust of the other series at the backup location, of any cluster.
    other_series: dict[str, list[TrustCopy]] = field(default_factory=dict)
    may_have_own_series: bool = True  # Whether other members of the new cluster may have started already.
    warnings: list[str] = field(default_factory=list)


@dataclass(slots=True, repr=False)
class RestoredTrust:
    """The registry records and certificate files that a restore has to write, and what it has to report."""

    outcome: CAOutcome = CAOutcome.UNKNOWN
    authorities: Sequence[x509.Certificate] = ()  # The cluster's current CAs, the old one first.
    # The number of revoked client certificates. The keys of former members and invitations are revoked, too.
    revoked_count: int = 0
    # The changes of Bucket.CLUSTER. None deletes a record.
    records: dict[bytes, bytes | None] = field(default_factory=dict)
    # The changes of the pki directory, in their order. None deletes a file.
    files: dict[str, bytes | None] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)

    @property
    def digest(self) -> str:
        """A hash that tells different :attr:`records` apart; empty if there are none."""
        return hashlib.sha256(repr(sorted(self.records.items())).encode()).hexdigest() if self.records else ""

    @property
    def has_root(self) -> bool:
        """Whether :attr:`files` has a certificate for the user root."""
        return f"{ROOT}.crt" in self.files


@dataclass(frozen=True, slots=True)
class _CurrentCAs:
    """The CAs that some copies of the trust agree on."""

    authorities: Sequence[x509.Certificate] = ()  # The CAs, the old one first.
    record: Record | None = None  # The registry's record, if it is about these CAs.

    def replaces(self, other: _CurrentCAs) -> bool:
        """Whether this would be a later step in the replacement of ``other``, if both are of one cluster.

        A rotation from A to B has the steps [A], [A, B] in each stage, and [B]. Each replaces all earlier ones. A first
        CA, or one that twistedkv has not created, replaces nothing.
        """
        if not self.authorities or self.is_first or not is_our_authority(self.authorities[-1]):
            return False
        if other.is_first and not self._has_known(other.authorities[-1]):
            return self.ends_after(other)  # This may be the new CA of a cluster that was restored without the other CA.
        return self._step() > other._step()

    @property
    def is_first(self) -> bool:
        """Whether the latest CA is a cluster's first CA, which has replaced no other."""
        return bool(self.authorities) and common_name(self.authorities[-1]) == CA_NAME

    def ends_after(self, other: _CurrentCAs) -> bool:
        """Whether the latest CA expires after the latest CA of ``other``.

        The start date does not tell the age of a first CA, because it is backdated to allow for a wrong clock.
        """
        return self.authorities[-1].not_valid_after_utc > other.authorities[-1].not_valid_after_utc

    def _has_known(self, authority: x509.Certificate) -> bool:
        replaced = [link.authority for link in links_of(self.record.authority)] if self.record else []
        return authority in (*self.authorities, *replaced)

    def overlaps(self, other: _CurrentCAs) -> bool:
        """Whether both have a CA in common."""
        return any(ca in other.authorities for ca in self.authorities)

    def _step(self) -> tuple[float, int, int]:
        """A sort key for the steps of CA rotations. The dates of a cluster's CAs rise even if its clock is set back."""
        if not self.authorities:
            return 0, 0, 0
        stage = self.record.authority.stage if self.record else STEADY
        return self.authorities[-1].not_valid_before_utc.timestamp(), -len(self.authorities), stage


def plan_trust(
    config: Config, sources: TrustSources, ca: Path | None, *, has_users: bool, now: datetime
) -> RestoredTrust:
    """Decide on the registry and the ``pki`` directory of a restored member. Writes nothing.

    Args:
        ca: a directory with the CA and its key, such as the ``pki`` of an old member.
        has_users: whether authentication is enabled in the restored data.

    Raises:
        CertificateFileError: a directory has the wrong CA, or a CA cannot be used.
        OSError: a directory cannot be read.
    """
    planner = _Planner(sources, is_alone=not config.has_others)
    planner.add_successors()
    if ca is not None:
        planner.add_given(ca)
    planner.add_own(config.own_certificates_directory)
    return planner.finish(has_users=has_users, now=now)


def names_of(authorities: Iterable[x509.Certificate]) -> str:
    """The names of CAs for messages, with their key IDs. The first CAs of all clusters have the same name."""
    return " and ".join(f'"{common_name(ca)}" (key {id_of(ca)[:8]})' for ca in authorities)


class _Planner:
    """Collects the copies of the trust that count, and merges them. Call its methods once each, in their order."""

    def __init__(self, sources: TrustSources, *, is_alone: bool) -> None:
        self._sources = sources
        self._is_alone = is_alone
        self._copies = [sources.snapshot, *sources.later]
        self._current = _current_in(self._copies)
        self._in_backup = self._current  # The CAs in the backup, before directories are considered.
        self._own = TrustCopy({}, {})  # The trust in the data directory.
        # Whether several members are restored from a single file, without --ca.
        self._is_like_etcdutl = not is_alone and not sources.later
        self._has_other_authority = False  # Whether the data directory has another CA.
        self._warnings = list(sources.warnings)

    def add_successors(self) -> None:
        """Add the other series that know a member of this one: the same cluster, or one that was restored from it."""
        remaining = dict(self._sources.other_series)
        while True:
            member_keys = {issued.key for issued in _of_members(self._copies)}
            related = [series for series, copies in remaining.items() if member_keys & _known_keys(copies)]
            if not related:
                return
            for series in sorted(related):
                self._add_series(series, remaining.pop(series))

    def _add_series(self, series: str, copies: Sequence[TrustCopy]) -> None:
        current = _current_in(copies)
        has_replaced = current.replaces(self._current)
        if not self._is_alone and self._sources.may_have_own_series:
            of_members = {issued.key for issued in _of_members(self._copies)}
            if has_replaced or _revoked_keys(copies) - _revoked_keys(self._copies) - of_members:
                self._warnings.append(
                    f"the series {series} has later revocations or a later CA, which this member lacks; to get them, "
                    "restore all members again with --none-started"
                )
            return
        self._copies += copies
        if has_replaced:
            self._current = self._in_backup = current
            self._warnings.append(
                f"the CA is that of the series {series}, which has continued this one and replaced its CA; if that "
                f"was only a trial, move the folder changes/{series} away, and restore again"
            )

    def add_given(self, directory: Path) -> None:
        """Add the directory of ``--ca``."""
        pair = find_authority(directory)
        if not (pair.certificate.exists() and pair.key.exists()):
            raise CertificateFileError(f"--ca needs a directory with ca.crt and ca.key, and {directory} lacks one")
        files = pki_files(directory)
        files[AUTHORITY_CERTIFICATES] = pair.certificate.read_text("latin-1")
        files[AUTHORITY_KEY] = pair.key.read_text("latin-1")
        copy = TrustCopy({}, files)
        if not self._is_alone:  # Each member may be given the directory of another old member.
            copy = _without_member(copy)
        given = _current_in([copy])
        if not _issuers(given.authorities, [copy]):
            raise CertificateFileError(f"{pair.key} is not the key of {pair.certificate}")
        if not self._fits(given):
            raise CertificateFileError(
                f"{directory} has the CA {names_of(given.authorities)}, but the cluster's current CA is "
                f"{names_of(self._current.authorities)}; {self._advice_for(given)}"
            )
        self._add_directory(copy)
        self._is_like_etcdutl = False

    def _advice_for(self, given: _CurrentCAs) -> str:
        """What to do if the CA of ``--ca`` is not that of the restored series."""
        for series, copies in self._sources.other_series.items():
            if _current_in(copies).overlaps(given):
                return f"if your clients still have the former, restore the series that had it, with --series {series}"
        return "use a copy of pki that has this one, or leave out --ca"

    def add_own(self, directory: Path) -> None:
        """Consider the certificates that the data directory has already."""
        self._own = TrustCopy({}, pki_files(directory))
        own = _current_in([self._own])
        if not own.authorities:
            return
        can_share = self._is_alone or not own.replaces(self._current)
        if not (self._fits(own) and can_share) and self._issuers():
            raise CertificateFileError(
                f"{directory} has the CA {names_of(own.authorities)}, but the backup has "
                f"{names_of(self._current.authorities)}; move that directory away, or name it with --ca if it is later"
            )
        if not self._fits(own):
            self._has_other_authority = True
        elif self._is_alone:
            # The member's keys stay valid, unless they are those of an old member.
            self._add_directory(_without_member(self._own))

    def _fits(self, found: _CurrentCAs) -> bool:
        """Whether the CAs of a directory may be the cluster's.

        They must include a current CA, if one is known. After a restore from a single file, they may also be later
        ones, because a file cannot know of a rotation after it was saved.
        """
        if not self._current.authorities or found.overlaps(self._current):
            return True
        return not self._sources.later and found.replaces(self._current)

    def _add_directory(self, copy: TrustCopy) -> None:
        found = _current_in([copy])
        self._copies.append(copy)
        if not self._current.authorities or found.replaces(self._current):
            self._current = _CurrentCAs(found.authorities, _record_for(found.authorities, self._current.record))

    def finish(self, *, has_users: bool, now: datetime) -> RestoredTrust:
        """Merge the collected copies, and return the result."""
        issuers = self._issuers()
        # Without the CA's key, or as with etcdutl, the operator may yet bring the files of the old members.
        records = self._merged_records(retires_members=bool(issuers) and not self._is_like_etcdutl)
        revoked = {record.issued.key for record in records.values() if record.issued.is_revoked}
        result = RestoredTrust(
            outcome=self._outcome(),
            authorities=self._current.authorities,
            revoked_count=sum(_is_revoked_client(record.issued) for record in records.values()),
            records=self._changes(records),
            warnings=self._warnings,
        )
        if issuers:
            self._check(issuers, now)
            result.files = self._files(issuers, revoked, self._root_files(issuers, now) if has_users else {})
        return result

    def _issuers(self) -> list[Issuer]:
        return _issuers(self._current.authorities, self._copies)

    def _outcome(self) -> CAOutcome:
        own = _current_in([self._own]).authorities
        if self._has_other_authority:
            return CAOutcome.OTHER
        if self._issuers() or _issuers(own, [self._own]):
            return CAOutcome.RESTORED if self._current.overlaps(self._in_backup) else CAOutcome.UNCHECKED
        if own:
            return CAOutcome.WITHOUT_KEY
        return CAOutcome.MISSING if self._current.authorities else CAOutcome.UNKNOWN

    def _check(self, issuers: Sequence[Issuer], now: datetime) -> None:
        if all(issuer.certificate.not_valid_after_utc <= now for issuer in issuers):
            raise CertificateFileError(
                f"the CA {names_of(self._current.authorities)} has expired by {now:%Y-%m-%d}; check the clock"
            )
        lost = [ca for ca in self._current.authorities if all(ca != issuer.certificate for issuer in issuers)]
        if lost and self._current.record is not None:
            self._warnings.append(
                f"the CA was being replaced, and the key of {names_of(lost)} is missing; clients with certificates "
                "from it need new invitations, unless you restore again with --ca and a later copy of pki"
            )

    # --- the registry --------------------------------------------------------------------------------

    def _merged_records(self, *, retires_members: bool) -> dict[bytes, Record]:
        records: dict[bytes, Record] = {}
        for copy in self._copies:
            for key, record in copy.records.items():
                if record.HasField("authority") or record.HasField("progress"):
                    continue
                if key not in records or _rank(record) > _rank(records[key]):
                    records[key] = record
        for key, record in self._sources.snapshot.records.items():
            if record.HasField("authority") or (record.HasField("progress") and not retires_members):
                records[key] = record
        if self._current.record is not None:
            records[key_of(self._current.record)] = self._current.record

        to_revoke = _of_members(self._copies) if retires_members else []
        to_revoke += [Issued(key=key) for key in sorted(_revoked_keys(self._copies))]
        for issued in to_revoke:
            key = key_of(Record(issued=issued))
            known = records.get(key, Record(issued=issued))
            if not known.issued.is_revoked:
                records[key] = revocation(known.issued)
                records[key].version = known.version + 1
        return records

    def _changes(self, records: Mapping[bytes, Record]) -> dict[bytes, bytes | None]:
        snapshot = self._sources.snapshot
        changes: dict[bytes, bytes | None] = dict.fromkeys(snapshot.records.keys() - records.keys())
        for key, record in records.items():
            if record != snapshot.records.get(key):
                changes[key] = record.SerializeToString(deterministic=True)
        level = max(copy.feature_level for copy in self._copies)
        if records and level > snapshot.feature_level:  # Without the feature level, the registry could not be changed.
            changes[FEATURE_LEVEL] = b"%d" % check_known(level)
        return changes

    # --- the files -----------------------------------------------------------------------------------

    def _files(
        self, issuers: Sequence[Issuer], revoked: Collection[str], of_root: Mapping[str, bytes]
    ) -> dict[str, bytes | None]:
        files: dict[str, bytes | None] = dict(of_root)
        for issued, name in _member_certificates(self._own):
            if issued.key in revoked:  # The member creates another key, and a certificate for the same hosts.
                files[str(Path(name).with_suffix(".key"))] = None
        all_revoked = {*revoked, *_revoked_keys([self._own])}
        if all_revoked:
            files[REVOKED] = "".join(f"{key}\n" for key in sorted(all_revoked)).encode("latin-1")

        files = {**self._public_files(), **files}  # The backup may have an earlier root.crt.
        files[AUTHORITY_KEY] = b"".join(key_pem(issuer.key) for issuer in issuers)
        # This file is written last, because it completes the CA.
        files[AUTHORITY_CERTIFICATES] = files.pop(AUTHORITY_CERTIFICATES)
        return files

    def _public_files(self) -> dict[str, bytes]:
        """The CA's certificates, from the last copy that has the current CA. Its ca.crt may also list foreign CAs."""
        for copy in reversed(self._copies):
            found = _current_in([TrustCopy({}, copy.files)])
            if found.overlaps(self._current):
                texts = _without_member(copy).files
                names = [name for name in texts if name.endswith(".crt") and name == Path(name).name]
                files = {name: texts[name].encode("latin-1") for name in names}
                if found.authorities != self._current.authorities:
                    files[AUTHORITY_CERTIFICATES] = with_authorities(
                        files[AUTHORITY_CERTIFICATES], self._current.authorities
                    )
                return files
        return {AUTHORITY_CERTIFICATES: with_authorities(b"", self._current.authorities)}

    def _root_files(self, issuers: Sequence[Issuer], now: datetime) -> dict[str, bytes]:
        """A certificate for the user root, whose password and files may be lost with the old machines."""
        stage = self._current.record.authority.stage if self._current.record else STEADY
        signer = signer_of(self._current.authorities, stage, for_client=True)
        issuer = next((issuer for issuer in issuers if issuer.certificate == signer), issuers[0])
        key = new_key()
        certificate = issuer.issue(subject_of(ROOT, INVITED), key.public_key(), now, ROOT_DAYS)
        return {f"{ROOT}.key": key_pem(key), f"{ROOT}.crt": certificate.public_bytes(PEM)}


def _current_in(copies: Sequence[TrustCopy]) -> _CurrentCAs:
    """The latest CAs in copies of one series, which are in the order of their age.

    Raises:
        CertificateFileError: a certificate is corrupt.
    """
    records = [record for copy in copies for record in copy.records.values() if record.HasField("authority")]
    with_files = [copy for copy in copies if AUTHORITY_CERTIFICATES in copy.files]
    try:
        listed = []
        if with_files:
            listed = x509.load_pem_x509_certificates(with_files[-1].files[AUTHORITY_CERTIFICATES].encode("latin-1"))
        in_files = _CurrentCAs([ca for ca in listed if is_our_authority(ca)] or listed)
        if not records:
            return in_files
        record = max(records, key=lambda record: record.version)
        registered = _CurrentCAs(authorities_of(record.authority), record)
    except ValueError as error:
        raise CertificateFileError(f"the certificate of a CA cannot be used: {error}") from error
    if not listed or registered.overlaps(in_files):
        return registered
    # Either the files are from before a replacement, or the cluster has had a new CA since an earlier restore.
    return in_files if registered.is_first or in_files.ends_after(registered) else registered


def _record_for(authorities: Sequence[x509.Certificate], before: Record | None) -> Record | None:
    """The record that follows ``before`` if a directory has a later step of the CA's replacement."""
    if before is None:
        return None
    authority = Authority(
        certificates=[ca.public_bytes(DER) for ca in authorities],
        stage=TRUSTING if len(authorities) > 1 else STEADY,
        since=int(authorities[-1].not_valid_before_utc.timestamp()),
        predecessors=before.authority.predecessors,
    )
    return Record(version=before.version + 1, authority=authority)


def _issuers(authorities: Sequence[x509.Certificate], copies: Iterable[TrustCopy]) -> list[Issuer]:
    """The given CAs whose key is in one of the copies."""
    keys = []
    for copy in copies:
        if AUTHORITY_KEY in copy.files:
            with suppress(ValueError):  # The caller reports that the key is missing.
                keys += parse_keys(copy.files[AUTHORITY_KEY].encode("latin-1"), Path(AUTHORITY_KEY))
    return issuers_among(authorities, keys)


def _without_member(directory: TrustCopy) -> TrustCopy:
    return TrustCopy({}, {name: text for name, text in directory.files.items() if name not in MEMBER_CERTIFICATES})


def _rank(record: Record) -> tuple[bool, int]:
    """Of two records about one key, the one with the higher rank is kept."""
    return record.issued.is_revoked, record.version


def _is_revoked_client(issued: Issued) -> bool:
    return issued.is_revoked and issued.use == Issued.CLIENT and not issued.member


def _all_issued(copies: Iterable[TrustCopy]) -> list[Issued]:
    return [record.issued for copy in copies for record in copy.records.values() if record.HasField("issued")]


def _member_certificates(copy: TrustCopy) -> Iterator[tuple[Issued, str]]:
    """The certificates of server and peer among the files, each with the name of its file."""
    for name in MEMBER_CERTIFICATES:
        with suppress(KeyError, ValueError):  # A member replaces a corrupt certificate.
            yield described(x509.load_pem_x509_certificate(copy.files[name].encode("latin-1"))), name


def _of_members(copies: Sequence[TrustCopy]) -> list[Issued]:
    """The certificates of servers and peers. A cluster without a registry has them only in its files."""
    recorded = [issued for issued in _all_issued(copies) if issued.use in _OF_MEMBERS]
    return recorded + [issued for copy in copies for issued, _ in _member_certificates(copy)]


def _revoked_keys(copies: Sequence[TrustCopy]) -> set[str]:
    in_files = {key for copy in copies for key in copy.files.get(REVOKED, "").split()}
    return in_files | {issued.key for issued in _all_issued(copies) if issued.is_revoked}


def _known_keys(copies: Sequence[TrustCopy]) -> set[str]:
    return {issued.key for issued in _of_members(copies)} | _revoked_keys(copies)
