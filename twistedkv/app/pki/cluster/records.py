"""Turns certificates into records of the certificate registry and back, and proposes changes of the registry."""

from collections.abc import Iterable
from itertools import islice
from operator import attrgetter
from random import Random
from typing import Final

from cryptography import x509
from twisted.internet.defer import Deferred

from twistedkv.pb.certificates_pb2 import Authority, Issued, Record
from twistedkv.protocols.tls.certificates import common_name, key_id
from twistedkv.protocols.tls.issued import PEER_NAME, SERVER_NAME
from twistedkv.server.core.proposals import Proposer
from twistedkv.server.tasks.clusterversion import propose_level
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import header_of
from twistedkv.state.cluster.levels import CERTIFICATE_REGISTRY
from twistedkv.state.cluster.members import MemberInfo

MAX_RECORDS: Final = 200  # The maximum number of records in one log entry.
INVITATIONS: Final = (Issued.USER_INVITATION, Issued.MEMBER_INVITATION)

# The use of a certificate by its common name.
_USES: Final[dict[str | None, Issued.Use]] = {SERVER_NAME: Issued.SERVER, PEER_NAME: Issued.PEER}


class RegistryWriter:
    """Changes the registry through the Raft log. Each method is done when this member has applied the change."""

    def __init__(self, *, applier: Applier, proposer: Proposer, random: Random) -> None:
        self._applier = applier
        self._proposer = proposer
        self._random = random

    async def raise_feature_level(self) -> None:
        """Let the cluster apply changes of the registry. Afterwards, earlier releases can no longer join it."""
        await propose_level(self._applier, self._proposer, CERTIFICATE_REGISTRY, random=self._random)

    def propose(self, records: Iterable[Record]) -> Deferred[bytes]:
        """Write all records or none. Fails with RegistryChangedError if one of them is changed after this call."""
        entry = self._applier.registry.entry(records)
        entry.MergeFromString(header_of(self._applier.auth.member))
        return self._proposer.propose_request(entry)

    async def forget(self, issued: Iterable[Issued]) -> None:
        """Delete the records of any number of keys."""
        deletions = [Record(issued=record, is_deleted=True) for record in in_fixed_order(issued)]
        for start in range(0, len(deletions), MAX_RECORDS):
            await self.propose(deletions[start : start + MAX_RECORDS])


def in_fixed_order(issued: Iterable[Issued]) -> list[Issued]:
    """The records in an order that does not depend on their random keys, so that a simulation can repeat a run."""
    return sorted(issued, key=attrgetter("name", "use", "member", "expires", "issuer"))


def for_one_entry[T](items: Iterable[T]) -> list[T]:
    """The first items, up to the maximum number of records in one log entry."""
    return list(islice(items, MAX_RECORDS))


def id_of(certificate: x509.Certificate) -> str:
    """The ID of a certificate's key, by which the registry knows the certificate."""
    return key_id(certificate.public_key())


def described(certificate: x509.Certificate, member: MemberInfo | None = None) -> Issued:
    """Convert a certificate into its record for the registry.

    Args:
        member: the member that has its key; None for the certificate of a client.
    """
    name = common_name(certificate)
    issuer_names = certificate.issuer.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return Issued(
        key=id_of(certificate),
        name=member.name if member else name,
        use=_USES.get(name, Issued.CLIENT),
        issuer=str(issuer_names[-1].value) if issuer_names else "",
        expires=int(certificate.not_valid_after_utc.timestamp()),
        member=member.id if member else 0,
    )


def authorities_of(authority: Authority) -> list[x509.Certificate]:
    """The CAs in the registry's record. There are two during a replacement, the old one first."""
    return [x509.load_der_x509_certificate(der) for der in authority.certificates]
