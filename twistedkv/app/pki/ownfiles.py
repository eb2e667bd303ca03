"""The files in a member's ``pki`` directory, as the register of certificates wants them. All methods block briefly."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final

from cryptography import x509

from twistedkv.app.pki.authority import (
    Certificates,
    ensure_certificates,
    issuers_among,
    read_certificate,
    read_keys,
    reissue,
    trusted_authorities,
)
from twistedkv.app.pki.options import revoked_file
from twistedkv.app.pki.signing import Issuer
from twistedkv.config.options import Config
from twistedkv.pb.certificates_pb2 import CLIENTS, SERVERS, Stage
from twistedkv.privatefiles import replace_file
from twistedkv.protocols.tls.issued import Key, is_our_authority, key_pem, with_authorities

_DAYS_A_YEAR: Final = 365


class OwnFiles:
    """The CAs that a member trusts, their keys, its own certificates, and the revoked keys."""

    def __init__(self, config: Config) -> None:
        self._home = config.own_certificates_directory.absolute()
        self._files = Certificates.at(self._home)
        self._revoked = revoked_file(config)
        self._days = _DAYS_A_YEAR * config.self_signed_cert_validity

    def authorities(self) -> list[x509.Certificate]:
        """The trusted CAs that twistedkv has created."""
        return [each for each in trusted_authorities(self._files.ca) if is_our_authority(each)]

    def keys(self) -> list[Key]:
        """The keys of CAs that this member has."""
        with suppress(FileNotFoundError):
            return read_keys(self._files.ca.key.read_bytes(), self._files.ca.key)
        return []

    def issuer(self, authority: x509.Certificate) -> Issuer | None:
        """A CA with its key; None if this member lacks the key."""
        return next(iter(issuers_among([authority], self.keys())), None)

    def add_keys(self, keys: Iterable[Key]) -> None:
        """Save more keys of CAs."""
        self._write_keys([*self.keys(), *keys])

    def certificates(self) -> list[x509.Certificate]:
        """The member's own certificates, for server, peer and client."""
        return [read_certificate(pair) for pair in self._files.leaves.values()]

    def follow(self, authorities: Sequence[x509.Certificate], stage: Stage, now: datetime) -> None:
        """Trust exactly these CAs of twistedkv, and get own certificates from those that ``stage`` prescribes."""
        files, trusted = self._files, self._files.ca.certificate.read_bytes()
        if self.authorities() != list(authorities):
            self._write_keys([each.key for each in issuers_among(authorities, self.keys())])
            replace_file(files.ca.certificate, with_authorities(trusted, authorities))  # last: it ends the retries
        for pair in files.leaves.values():
            if issuer := self.issuer(signer_of(authorities, stage, for_client=pair is files.client)):
                reissue(pair, issuer, now, self._days)

    @property
    def can_renew(self) -> bool:
        """Whether this member has a CA's key."""
        return self._files.ca.key.exists()

    def renew(self, now: datetime) -> None:
        """Renew the own certificates that are due, if that is possible."""
        if self.can_renew:
            ensure_certificates(self._home, now=lambda: now, days=self._days)

    def revoke(self, keys: Collection[str]) -> None:
        """Let the TLS contexts refuse the keys with these IDs, too. Not even a restore takes a revocation back."""
        known = set(self._revoked.read_text("latin-1").split()) if self._revoked.exists() else set()
        if self._home.is_dir() and not known.issuperset(keys):
            replace_file(self._revoked, "".join(f"{each}\n" for each in sorted(known.union(keys))).encode("latin-1"))

    def _write_keys(self, keys: Iterable[Key]) -> None:
        if content := b"".join(dict.fromkeys(map(key_pem, keys))):
            replace_file(self._files.ca.key, content)
        else:
            self._files.ca.key.unlink(missing_ok=True)


def signer_of(authorities: Sequence[x509.Certificate], stage: Stage, *, for_client: bool) -> x509.Certificate:
    """The CA that issues the certificates of clients, or else those of servers and peers, in this stage."""
    return authorities[-1] if stage >= (CLIENTS if for_client else SERVERS) else authorities[0]
