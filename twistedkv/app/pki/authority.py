"""Creates a CA and certificates for a server, a peer and a client, so that TLS works without configuration.

Valid certificates are kept. A certificate is created again if it is missing, was not signed by the CA, is due for
renewal, or was created while the clock was ahead. A member keeps its keys, because they are what a revocation names.

While a cluster replaces its CA, ``ca.crt`` lists both CAs and ``ca.key`` has both keys, the old one first.

The CA signs the certificates of both clients and peers. They differ in the common name: members that use these
certificates only accept peers with :data:`PEER_NAME`.

All members of a cluster need the same CA. If its key is to stay in one place, :func:`issue_certificates` creates the
members' certificates there, and :func:`given_certificates` checks them on the members.
"""

from __future__ import annotations

import datetime
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

from twistedkv.app.pki.signing import LEAF_DAYS, Issuer, hosts_of, is_due, is_signed_by, subject_names, subject_of
from twistedkv.privatefiles import keep_private, make_directory, replace_file
from twistedkv.protocols.tls.certificates import common_name, is_good_for
from twistedkv.protocols.tls.issued import (
    CA_NAME,
    CLIENT_NAME,
    PEER_NAME,
    PEM,
    PEM_KEY,
    SERVER_NAME,
    Key,
    key_pem,
    new_key,
)

LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")

_MAX_KEPT_HOSTS: Final = 64  # of a certificate that is replaced; a pod gets another address at each start
_SupportedKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey


class CertificateFileError(ValueError):
    """A certificate file cannot be used; the message names it and the reason, in one line."""


@dataclass(frozen=True, slots=True)
class Pair:
    """The files of one certificate and its private key."""

    certificate: Path
    key: Path


@dataclass(frozen=True, slots=True)
class Certificates:
    """The files in one directory. The CA's key may be missing."""

    ca: Pair
    server: Pair
    peer: Pair
    client: Pair

    @classmethod
    def at(cls, home: Path) -> Certificates:
        """The files in this directory, whether they exist or not."""
        return cls(*(Pair(home / f"{name}.crt", home / f"{name}.key") for name in ("ca", "server", "peer", "client")))

    @property
    def leaves(self) -> dict[str, Pair]:
        """The files of server, peer and client, by their common names."""
        return {SERVER_NAME: self.server, PEER_NAME: self.peer, CLIENT_NAME: self.client}


def _utc_now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def ensure_certificates(
    directory: str | Path,
    hosts: Sequence[str] = (),
    now: Callable[[], datetime.datetime] = _utc_now,
    days: int = LEAF_DAYS,
) -> Certificates:
    """Create a CA and the three certificates in ``directory``, unless valid ones exist. Blocks.

    Args:
        hosts: names and IP addresses for the certificates of server and peer, in addition to localhost and this
            machine's name. A certificate that lacks one of them is created again.
        days: how long new certificates are valid.

    Raises:
        CertificateFileError: the CA's files are damaged or do not match. The CA is never replaced, because others may
            have certificates from it.
        OSError: the directory cannot be written.
    """
    files, moment = Certificates.at(make_home(directory)), now()
    issuers = _ensure_ca(files.ca, moment)
    _issue_missing(files, issuers, subject_names((*LOOPBACK, socket.gethostname(), *hosts)), moment, days)
    return files


def issue_certificates(
    directory: str | Path,
    authority: str | Path,
    hosts: Sequence[str] = (),
    now: Callable[[], datetime.datetime] = _utc_now,
) -> Certificates:
    """Create the three certificates in ``directory``, signed by the CA in another directory. Blocks.

    ``directory`` also gets the CA's certificate, but not its key.

    Args:
        directory: for the certificates.
        authority: the CA's directory. The CA may have been made by another tool; it is created if it does not exist.
        hosts: names and IP addresses for the certificates of server and peer, in addition to localhost.

    Raises:
        CertificateFileError: the CA cannot be used, or ``directory`` has another CA.
        OSError: a directory cannot be written.
    """
    moment = now()
    source = _authority_in(Path(authority))
    if not source.certificate.exists():
        make_home(authority)
    issuers = _ensure_ca(source, moment)
    files = Certificates.at(make_home(directory))
    _copy_authority(source, issuers[0], files.ca)
    _issue_missing(files, issuers, subject_names((*LOOPBACK, *hosts)), moment, LEAF_DAYS)
    return replace(files, ca=Pair(files.ca.certificate, source.key))


def issue_user_certificate(
    directory: str | Path,
    user: str,
    authority: str | Path | None = None,
    now: Callable[[], datetime.datetime] = _utc_now,
) -> Pair:
    """Create a client certificate whose common name is a user of the cluster, unless a valid one exists. Blocks.

    Args:
        directory: for the certificate, which is named after the user.
        authority: the CA's directory, if its key is not in ``directory``.

    Raises:
        CertificateFileError: the CA does not exist or cannot be used, or ``directory`` has another CA.
        OSError: the directory cannot be written.
    """
    source = _authority_in(Path(directory if authority is None else authority))
    moment = now()
    issuer = _existing_ca(source, moment)
    home = make_home(directory)
    if source.key.parent.resolve() != home.resolve():
        _copy_authority(source, issuer, Certificates.at(home).ca)
    pair = Pair(home / f"{user}.crt", home / f"{user}.key")
    if _fault(pair, [issuer.certificate], [], is_peer=False) or is_due(read_certificate(pair), moment):
        _write(pair, user, issuer, moment, LEAF_DAYS, [], new_key())
    return pair


def renew_certificates(
    directory: str | Path,
    authority: str | Path | None = None,
    now: Callable[[], datetime.datetime] = _utc_now,
    hosts: Sequence[str] = (),
) -> Certificates:
    """Create the three certificates in ``directory`` again, whatever their age. Blocks.

    Args:
        authority: the CA's directory, if its key is not in ``directory``. It may be a new CA that ``ca.crt`` in
            ``directory`` lists beside the old one.
        hosts: names and IP addresses for the certificates of server and peer, in addition to localhost; by default,
            the names in the old certificates.

    Raises:
        CertificateFileError: ``directory`` has no certificates of ours, or the CA cannot be used.
        OSError: the directory cannot be written.
    """
    files = Certificates.at(Path(directory))
    source = _authority_in(Path(authority)) if authority is not None else files.ca
    moment = now()
    issuer = _existing_ca(source, moment)
    try:
        names = hosts_of(read_certificate(files.server))
    except (OSError, ValueError) as error:
        raise CertificateFileError(f"{directory} has no certificates to renew: {error}") from error
    if issuer.certificate not in trusted_authorities(files.ca):
        raise CertificateFileError(
            f"the certificates in {directory} are not from the CA in {source.key.parent}; to replace their CA, first "
            f"append {source.certificate} to {files.ca.certificate}"
        )
    if hosts:
        names = subject_names((*LOOPBACK, *hosts))
    for name, pair in files.leaves.items():
        _write(pair, name, issuer, moment, LEAF_DAYS, names, own_key(pair))
    return replace(files, ca=Pair(files.ca.certificate, source.key))


def reissue(pair: Pair, issuer: Issuer, now: datetime.datetime, days: int) -> None:
    """Replace one of a member's certificates by one from ``issuer``, unless it is from that CA. Blocks."""
    old = read_certificate(pair)
    if not is_signed_by(old, issuer.certificate):
        _write(pair, common_name(old) or "", issuer, now, days, hosts_of(old), own_key(pair))


def own_key(pair: Pair) -> Key:
    """The private key of ``pair``. A new one is created and saved if it is missing or damaged. Blocks."""
    with suppress(FileNotFoundError, ValueError):
        return read_keys(pair.key.read_bytes(), pair.key)[0]
    replace_file(pair.key, key_pem(key := new_key()))
    return key


def read_certificate(pair: Pair) -> x509.Certificate:
    """The first certificate in the file. Raises OSError or ValueError if there is none."""
    return x509.load_pem_x509_certificate(pair.certificate.read_bytes())


def read_keys(content: bytes, file: Path) -> list[Key]:
    """The private keys in the content of a file. Raises ValueError if it has none, or one that cannot be used."""
    try:
        return [_load_key(each) for each in PEM_KEY.findall(content) or [content]]
    except TypeError:
        raise ValueError(f"{file.name} is encrypted; `openssl pkey -in {file} -out FILE` decrypts it") from None
    except UnsupportedAlgorithm as error:
        raise ValueError(f"{file.name} has a key type that TLS does not support") from error


@lru_cache(maxsize=16)  # checking an RSA key takes 50 ms
def _load_key(content: bytes) -> Key:
    key = serialization.load_pem_private_key(content, password=None)
    if not isinstance(key, _SupportedKey):
        raise UnsupportedAlgorithm(type(key).__name__)
    return key


def issuers_among(authorities: Sequence[x509.Certificate], keys: Sequence[Key]) -> list[Issuer]:
    """The CAs that one of the keys belongs to, in their order."""
    found = [(each, [key for key in keys if key.public_key() == each.public_key()]) for each in authorities]
    return [Issuer(each, own[0]) for each, own in found if own]


def has_authority(directory: str | Path) -> bool:
    """Whether ``directory`` has a CA certificate."""
    return Certificates.at(Path(directory)).ca.certificate.exists()


def keeps_key_elsewhere(directory: str | Path) -> bool:
    """Whether ``directory`` has a CA certificate without its key, as created by :func:`issue_certificates`."""
    return has_authority(directory) and not Certificates.at(Path(directory)).ca.key.exists()


def is_next_authority(directory: Path, certificates: bytes, key: bytes) -> bool:
    """Whether ``directory`` has the CA with this ``ca.crt`` and ``ca.key``, or a later step of its replacement.

    The steps are: append the new certificate, change to its key, and remove the old certificate. An earlier step does
    not count, or a forgotten directory would bring a replaced CA back.

    Raises:
        CertificateFileError: the CA in ``directory`` cannot be used.
    """
    ca = Certificates.at(directory).ca
    signing, listed = _ensure_ca(ca, _utc_now())[-1].certificate, trusted_authorities(ca)
    before = x509.load_pem_x509_certificates(certificates)
    return listed[0] in before and before[-1] in listed and (signing == listed[-1] or ca.key.read_bytes() == key)


def given_certificates(
    directory: str | Path, hosts: Sequence[str], now: Callable[[], datetime.datetime] = _utc_now
) -> Certificates:
    """Check certificates created by :func:`issue_certificates`. Blocks.

    Args:
        hosts: names and IP addresses that the certificates of server and peer must include.

    Raises:
        CertificateFileError: a certificate is missing, damaged, expired, from another CA, or lacks a host.
    """
    files = Certificates.at(Path(directory))
    moment = now()
    authorities = trusted_authorities(files.ca)
    for pair in (files.server, files.peer):
        fault = _fault(pair, authorities, subject_names(hosts), is_peer=pair is files.peer)
        if not fault and read_certificate(pair).not_valid_after_utc <= moment:
            fault = "it has expired"
        if fault:
            options = " ".join(("--ca <directory of the CA>", *(f"--host {host}" for host in hosts)))
            raise CertificateFileError(
                f"{pair.certificate} cannot be used: {fault}; create a new one with `tkv certs {directory} "
                f"{options}`, or put the CA's key beside it"
            )
    return files


def make_home(directory: str | Path) -> Path:
    """Create a directory for certificates, or make an existing one private."""
    home = Path(directory)
    make_directory(home)
    home.chmod(0o700)
    files = Certificates.at(home)
    for pair in (files.ca, files.server, files.peer, files.client):  # do not change other files
        keep_private(pair.certificate)
        keep_private(pair.key)
    return home


def trusted_authorities(ca: Pair) -> list[x509.Certificate]:
    """The CAs in ``ca.crt``: while one is being replaced, both the old and the new one.

    Raises:
        CertificateFileError: the file is missing or damaged.
    """
    try:
        return x509.load_pem_x509_certificates(ca.certificate.read_bytes())
    except (OSError, ValueError) as error:
        raise CertificateFileError(f"the CA's certificate {ca.certificate} cannot be used: {error}") from error


def _authority_in(home: Path) -> Pair:
    """The files of the CA in its own directory: with our file names, which kubeadm also uses, or with cfssl's.

    Raises:
        CertificateFileError: there are only other certificates, so this is not the place for a new CA.
    """
    ours, of_cfssl = Certificates.at(home).ca, Pair(home / "ca.pem", home / "ca-key.pem")
    if ours.certificate.exists():
        return ours
    if of_cfssl.certificate.exists():
        return of_cfssl
    if others := sorted(path.name for kind in ("*.crt", "*.pem") for path in home.glob(kind)):
        raise CertificateFileError(
            f"{home} has {', '.join(others)}, but no CA: expected ca.crt and ca.key, or ca.pem and ca-key.pem"
        )
    return ours


def _copy_authority(source: Pair, issuer: Issuer, copy: Pair) -> None:
    """Copy the certificate of a CA, but not its key, unless the copy already lists it.

    Raises:
        CertificateFileError: there is already another CA.
    """
    if not copy.certificate.exists() and not copy.key.exists():
        replace_file(copy.certificate, source.certificate.read_bytes())
        return
    if copy.key.exists() or issuer.certificate not in trusted_authorities(copy):
        home, authority = copy.certificate.parent, source.certificate.parent
        raise CertificateFileError(f"{home} has a CA of its own and cannot take the one in {authority}")


def _existing_ca(pair: Pair, now: datetime.datetime) -> Issuer:
    if not pair.key.exists():
        raise CertificateFileError(f"the CA's key {pair.key} is missing; specify its directory with --ca")
    return _ensure_ca(pair, now)[0]


def _ensure_ca(pair: Pair, now: datetime.datetime) -> list[Issuer]:
    """The valid CAs whose key is there, of which there is at least one."""
    if not pair.certificate.exists():  # a key without certificate has not signed anything yet
        created = Issuer.create(CA_NAME, now)
        replace_file(pair.key, key_pem(created.key))
        replace_file(pair.certificate, created.certificate.public_bytes(PEM))
    try:
        issuers = _matching(x509.load_pem_x509_certificates(pair.certificate.read_bytes()), pair)
        if not _is_authority(issuers[0].certificate):
            raise ValueError(f"{pair.certificate.name} is not the certificate of a CA")
    except (OSError, ValueError, TypeError) as error:
        raise CertificateFileError(f"the CA in {pair.certificate.parent} cannot be used: {error}") from error
    if valid := [each for each in issuers if each.certificate.not_valid_after_utc > now]:
        return valid
    raise CertificateFileError(f"the CA in {pair.certificate} has expired")


def _is_authority(certificate: x509.Certificate) -> bool:
    """Whether clients accept what it signs (RFC 5280 §4.2.1.9). Certificates of version 1 have no such field."""
    if certificate.version is x509.Version.v1:
        return True
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return False


def _issue_missing(
    files: Certificates, issuers: Sequence[Issuer], names: list[x509.GeneralName], now: datetime.datetime, days: int
) -> None:
    """Create what is missing, faulty, not valid yet, or due. A certificate keeps its CA and its hosts."""
    for name, pair in files.leaves.items():
        wanted = [] if pair is files.client else names
        try:
            old = read_certificate(pair)
        except (OSError, ValueError):
            _write(pair, name, issuers[0], now, days, wanted, own_key(pair))
            continue
        issuer = next((each for each in issuers if is_signed_by(old, each.certificate)), issuers[0])
        # If the CA is not valid yet either, the clock is probably behind now, and a new certificate would not help.
        is_from_future = issuer.certificate.not_valid_before_utc <= now < old.not_valid_before_utc
        if is_from_future or _fault(pair, [issuer.certificate], wanted, is_peer=pair is files.peer) or is_due(old, now):
            hosts = list(dict.fromkeys([*hosts_of(old)[:_MAX_KEPT_HOSTS], *wanted]))
            _write(pair, name, issuer, now, days, hosts, own_key(pair))


def _write(
    pair: Pair, name: str, issuer: Issuer, now: datetime.datetime, days: int, hosts: list[x509.GeneralName], key: Key
) -> None:
    """Create a certificate for ``key``. After a crash between the two files, the next call creates it again."""
    certificate = issuer.issue(subject_of(name), key.public_key(), now, days, () if name == CLIENT_NAME else hosts)
    if not pair.key.exists() or pair.key.read_bytes() != key_pem(key):
        replace_file(pair.key, key_pem(key))
    replace_file(pair.certificate, certificate.public_bytes(PEM))


def _fault(pair: Pair, authorities: Sequence[x509.Certificate], names: list[x509.GeneralName], *, is_peer: bool) -> str:
    """Why the certificate cannot be used, not considering its expiry; empty if it can."""
    try:
        certificate = _matching([read_certificate(pair)], pair)[0].certificate
        if not any(is_signed_by(certificate, authority) for authority in authorities):
            return "it is not signed by the CA"
        carried = hosts_of(certificate)
    except (OSError, ValueError, TypeError) as error:
        return str(error)
    if is_peer and common_name(certificate) != PEER_NAME:
        return f"other members would refuse it, because its common name is not {PEER_NAME}"
    missing = [
        str(name.value) for name in names if name not in carried and not is_good_for(certificate, str(name.value))
    ]
    return f"it is not valid for {', '.join(missing)}" if missing else ""


def _matching(certificates: Sequence[x509.Certificate], pair: Pair) -> list[Issuer]:
    """The certificates whose key is in the key file of ``pair``. Raises ValueError if there is none."""
    if found := issuers_among(certificates, read_keys(pair.key.read_bytes(), pair.key)):
        return found
    raise ValueError(f"{pair.key.name} is not the key of {pair.certificate.name}")
