"""Disconnects clients and peers whose certificate is revoked while they are connected. etcd lets them stay."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.errors import StoppedError
from twistedkv.protocols.tls.certificates import CertificateRules, foreign_issuer, rules_of
from twistedkv.protocols.tls.layer import ServerContext, TLSTransport
from twistedkv.protocols.tls.refusals import ConnectionOrigin
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.scheduling.slices import Steps
from twistedkv.scheduling.turns import Slicer

INTERVAL_S: Final = 2.0

_log = Logger()


class RevocationWatch(PeriodicTask):
    """Checks all connections whenever the rules for certificates have changed.

    Args:
        context: has the rules, and reloads them.
        connections: returns the open connections, including those whose handshake is not over.
        slicer: runs the checks, because there may be thousands of certificates to parse.
    """

    def __init__(
        self,
        context: ServerContext,
        connections: Callable[[], Sequence[TLSTransport]],
        clock: IReactorTime,
        slicer: Slicer,
    ) -> None:
        super().__init__(clock, INTERVAL_S)
        self._context = context
        self._connections = connections
        self._slicer = slicer
        self._enforced: CertificateRules | None = None  # All connections comply with these rules.

    def startService(self) -> None:
        """Start watching.

        Raises:
            CertificateError: the certificate files cannot be used.
        """
        self._enforced = rules_of(self._context.current())
        _check_issuer(self._context)
        self._context.enforcement.add(self.check)
        super().startService()

    def stopService(self) -> None:
        """Stop watching."""
        if self.running:
            self._context.enforcement.remove(self.check)
        super().stopService()

    async def check(self) -> None:
        """Close the connections that new rules refuse."""
        rules = rules_of(self._context.current())
        if rules is None or rules is self._enforced:
            return
        with suppress(StoppedError):  # The member is stopping, which closes all connections.
            has_spared = await self._slicer.run(self._enforce(rules))
            if not has_spared:  # Otherwise the next interval checks again.
                self._enforced = rules
        _check_issuer(self._context)

    def _enforce(self, rules: CertificateRules) -> Steps[bool]:
        """Close the connections that the rules refuse. Returns whether one was spared."""
        has_spared = False
        for connection in self._connections():
            try:
                if connection.certificate and self._context.enforcement.spares(_origin_of(connection)):
                    has_spared = True
                else:
                    connection.enforce(rules)
            except Exception:  # Its certificate may be a revoked one, and the other connections must still be checked.
                _log.failure("closing a connection whose certificate cannot be checked")
                connection.abortConnection()
            yield
        return has_spared


def _origin_of(connection: TLSTransport) -> ConnectionOrigin:
    address = connection.getPeer()
    if isinstance(address, IPv4Address | IPv6Address):
        return ConnectionOrigin(address.host, address.port, connection.certificate)
    return ConnectionOrigin("", 0, connection.certificate)


def _check_issuer(context: ServerContext) -> None:
    """Warn if no trusted authority has issued the revocation list. Like etcd, we use it nevertheless."""
    config = context.config
    if not config.crl_file or not config.trusted_ca_file:
        return
    others = context.workload_cas if config.admits_workloads else ()
    with suppress(OSError, ValueError):  # A file has changed since it was loaded.
        if issuer := foreign_issuer(config.crl_file, config.trusted_ca_file, others):
            _log.warn(
                "the revocation list {crl} was issued by {issuer}, which is not in {authorities}",
                crl=config.crl_file,
                issuer=issuer,
                authorities=config.trusted_ca_file,
            )
