"""The lookup of SRV records for ``--discovery-srv``, which members and ``tkv`` share.

Source: etcd ``client/pkg/srv/srv.go``. ``twisted.names`` is slow to import, so import this module only when it is used.
"""

from collections.abc import Sequence
from typing import Any, Final

from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IResolver
from twisted.names.dns import Record_SRV
from twisted.names.error import AuthoritativeDomainError, DNSNameError, DomainError, ResolverError

NOT_FOUND: Final = (AuthoritativeDomainError, DNSNameError)  # The server has answered that the name does not exist.
LOOKUP_ERRORS: Final = (*NOT_FOUND, DomainError, ResolverError, TimeoutError, OSError)


def names_by_scheme(service: str, suffix: str, domain: str) -> dict[str, str]:
    """The DNS names that list the https and the http URLs of a service, such as ``etcd-client``.

    Args:
        suffix: the value of ``--discovery-srv-name``; it may be empty.
    """
    rest = f"-{suffix}._tcp.{domain}" if suffix else f"._tcp.{domain}"
    return {"https": f"_{service}-ssl{rest}", "http": f"_{service}{rest}"}


async def look_up(resolver: IResolver, name: str, timeouts_s: Sequence[int]) -> list[Record_SRV]:
    """Return the SRV records of a name, with one attempt for each timeout. Raises one of :data:`LOOKUP_ERRORS`."""
    sections: Any = await resolver.lookupService(name, timeouts_s)
    return [answer.payload for answer in sections[0] if isinstance(answer.payload, Record_SRV)]
