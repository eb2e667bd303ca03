"""Which CAs a member trusts and signs with, according to its options, its files and the registry."""

from cryptography import x509

from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.records import authorities_of
from twistedkv.app.pki.cluster.rotation import signer_of
from twistedkv.app.pki.files.signing import Issuer
from twistedkv.errors import Code, RPCError
from twistedkv.pb.certificates_pb2 import STEADY
from twistedkv.protocols.tls.issued import PEM
from twistedkv.state.cluster.certificates import CertificateRegistry


def refusal(text: str) -> RPCError:
    """The error for a command that cannot be carried out in the current state of the cluster."""
    return RPCError(Code.FAILED_PRECONDITION, f"twistedkv: {text}")


def invalid(text: str) -> RPCError:
    """The error for a request that is wrong in any state."""
    return RPCError(Code.INVALID_ARGUMENT, f"twistedkv: {text}")


class TrustedAuthorities:
    """The CAs that a member trusts: from the registry once it follows that, and until then from its files. Stateless.

    Attributes:
        excluded_because: why the member's options do not let it follow the registry; empty if they do. Such a member
            may have no files.
    """

    def __init__(self, *, registry: CertificateRegistry, files: OwnFiles, excluded_because: str) -> None:
        self.excluded_because = excluded_because
        self._registry = registry
        self._files = files

    @property
    def is_managed(self) -> bool:
        """Whether this member follows the registry. After a restore, the registry may be about another CA."""
        registered = authorities_of(self._registry.authority)
        if not registered or self.excluded_because:
            return False
        return registered[0] in self._files.authorities()

    def why_not_manageable(self) -> str:
        """Why this member could not follow a registry; empty if it could."""
        if self.excluded_because:
            return self.excluded_because
        return "" if self._files.authorities() else "its CA was not created by twistedkv"

    def check_manageable(self) -> None:
        """Raise an RPCError with the reason if this member could not follow a registry."""
        reason = self.why_not_manageable()
        if reason:
            raise refusal(f"this member cannot manage certificates, because {reason}; see tkv help certificates")

    def authorities(self) -> list[x509.Certificate]:
        """The CAs that clients have to trust, the old one first."""
        return authorities_of(self._registry.authority) if self.is_managed else self._files.authorities()

    def authorities_pem(self) -> bytes:
        """The content of a CA file with :meth:`authorities`."""
        return b"".join(ca.public_bytes(PEM) for ca in self.authorities())

    def issuer(self, *, for_client: bool) -> Issuer:
        """The CA that signs now for clients, or else for servers and peers.

        Raises:
            RPCError: this member lacks its key.
        """
        is_managed = self.is_managed
        stage = self._registry.authority.stage if is_managed else STEADY
        issuer = self._files.issuer(signer_of(self.authorities(), stage, for_client=for_client))
        if issuer is not None:
            return issuer
        if is_managed:
            raise RPCError(Code.UNAVAILABLE, "twistedkv: this member has not got the CA's key yet")
        raise refusal("this member does not have the CA's key; give it to the cluster with `tkv certs adopt DIRECTORY`")
