"""Updates the files in a member's ``pki`` directory to match the certificate registry. All methods block briefly."""

from collections.abc import Collection, Iterable, Sequence

from cryptography import x509

from twistedkv.app.pki.cluster.records import authorities_of
from twistedkv.app.pki.cluster.rotation import links_of, signer_of
from twistedkv.app.pki.files.authority import issuers_among, trusted_authorities
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.directory import parse_keys, read_certificate, read_keys
from twistedkv.app.pki.files.issuing import reissue
from twistedkv.app.pki.files.options import own_files, revoked_file, validity_days
from twistedkv.app.pki.files.signing import Issuer, subject_of
from twistedkv.config.options import Config
from twistedkv.files.private import replace_file
from twistedkv.pb.certificates_pb2 import Authority
from twistedkv.protocols.tls.issued import CLIENT_NAME, PEM, Key, is_our_authority, key_pem, new_key, with_authorities


class OwnFiles:
    """The CAs that a member trusts, their keys, its own certificates, and the revoked keys."""

    def __init__(self, config: Config) -> None:
        self._files = own_files(config)
        self._revoked = revoked_file(config)
        self._days = validity_days(config)

    def authorities(self) -> list[x509.Certificate]:
        """The trusted CAs that twistedkv has created."""
        return [ca for ca in trusted_authorities(self._files.ca) if is_our_authority(ca)]

    def certificates(self) -> list[x509.Certificate]:
        """The member's own certificates, for server, peer and client."""
        return [read_certificate(pair) for pair in self._files.leaves.values()]

    # --- the keys of CAs -----------------------------------------------------------------------------

    @property
    def can_renew(self) -> bool:
        """Whether this member has a CA's key."""
        return self._files.ca.key.exists()

    def keys(self) -> list[Key]:
        """The keys of CAs that this member has."""
        try:
            return read_keys(self._files.ca)
        except FileNotFoundError:
            return []

    def issuer(self, authority: x509.Certificate) -> Issuer | None:
        """A CA with its key; None if this member lacks the key."""
        issuers = issuers_among([authority], self.keys())
        return issuers[0] if issuers else None

    def has_keys_of(self, authorities: Sequence[x509.Certificate]) -> bool:
        """Whether this member has the keys of all these CAs."""
        return all(self.issuer(ca) is not None for ca in authorities)

    def keys_in(self, content: bytes, authorities: Sequence[x509.Certificate]) -> list[Key]:
        """The keys of these CAs in the content of another ``ca.key``. Other keys are left out.

        Raises:
            ValueError: the content has no key, or one that cannot be used.
        """
        return [issuer.key for issuer in issuers_among(authorities, parse_keys(content, self._files.ca.key))]

    def add_keys(self, keys: Iterable[Key]) -> None:
        """Save more keys of CAs."""
        self._write_keys([*self.keys(), *keys])

    # --- following the registry ----------------------------------------------------------------------

    def follow(self, authority: Authority, clock_range: ClockRange) -> None:
        """Update the files to match the registry's record.

        Of the CAs of twistedkv, the member then trusts exactly those in the record, and it gets the certificates that
        the record's stage prescribes.
        """
        files = self._files
        authorities = authorities_of(authority)
        if self.authorities() != authorities:
            # The keys come first. Once ca.crt is changed, a failed attempt to drop the old key would not be repeated.
            self._write_keys([issuer.key for issuer in issuers_among(authorities, self.keys())])
            replace_file(files.ca.certificate, with_authorities(files.ca.certificate.read_bytes(), authorities))
        for pair in files.leaves.values():
            issuer = self.issuer(signer_of(authorities, authority.stage, for_client=pair is files.client))
            # Peers need no cross-certificates, because members reload their CA file.
            links = links_of(authority) if pair is files.server else []
            reissue(pair, issuer, links, clock_range=clock_range, days=self._days)

    def revoke(self, keys: Collection[str]) -> None:
        """Add the keys with these IDs to the file of revoked keys. Not even a restore takes a key out of it."""
        if not self._revoked.parent.is_dir():  # This member has no certificates of its own.
            return
        known = set(self._revoked.read_text("latin-1").split()) if self._revoked.exists() else set()
        if not known.issuperset(keys):
            lines = [f"{key}\n" for key in sorted(known.union(keys))]
            replace_file(self._revoked, "".join(lines).encode("latin-1"))

    def replace_client_key(self, issuer: Issuer, clock_range: ClockRange) -> None:
        """Create another client key and its certificate. After a crash between the files, a renewal completes that."""
        pair, key = self._files.client, new_key()
        certificate = issuer.issue(subject_of(CLIENT_NAME), key.public_key(), clock_range, self._days)
        replace_file(pair.key, key_pem(key))
        replace_file(pair.certificate, certificate.public_bytes(PEM))

    def _write_keys(self, keys: Iterable[Key]) -> None:
        distinct = dict.fromkeys(key_pem(key) for key in keys)
        if distinct:
            replace_file(self._files.ca.key, b"".join(distinct))
        else:
            self._files.ca.key.unlink(missing_ok=True)
