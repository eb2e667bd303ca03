"""Disconnects clients and peers whose certificate is revoked while they are connected. etcd lets them stay."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from twistedkv.protocols.tls.certificates import CheckedContext, foreign_issuer
from twistedkv.protocols.tls.contexts import CertificateError, TLSConfig
from twistedkv.protocols.tls.layer import ServerContext, TLSTransport

INTERVAL_S: Final = 2.0

_log = Logger()


def watch_revocations(
    context: ServerContext, connections: Callable[[], Iterable[Any]], clock: IReactorTime
) -> LoopingCall:
    """Check all connections whenever the revocation list has changed, until the result is stopped.

    Args:
        context: reads the list.
        connections: returns the open connections.
    """
    known = context.current()
    _check_issuer(context.config)

    def check_all() -> None:
        nonlocal known
        try:
            current = context.current()
        except CertificateError:
            return  # it is logged, and the old list stays in use
        if current is not known:
            known.rules = current.rules  # for handshakes that began before the change
            known = current
            _check_issuer(context.config)
            for connection in list(connections()):
                if isinstance(connection, TLSTransport):
                    _check(connection, current)

    checking = LoopingCall(check_all)
    checking.clock = clock
    checking.start(INTERVAL_S, now=False)
    return checking


def _check_issuer(config: TLSConfig) -> None:
    """Warn if no trusted authority has issued the revocation list. Like etcd, we use it nevertheless."""
    with suppress(OSError, ValueError):  # a file has changed since it was loaded
        issuer = config.crl_file and config.trusted_ca_file and foreign_issuer(config.crl_file, config.trusted_ca_file)
        if issuer:
            _log.warn(
                "the revocation list {crl} was issued by {issuer}, which is not in {authorities}",
                crl=config.crl_file,
                issuer=issuer,
                authorities=config.trusted_ca_file,
            )


def _check(connection: TLSTransport, context: CheckedContext) -> None:
    chain = connection.peer_chain()  # empty during the handshake
    violation = chain and context.rules and context.rules.violation(chain)
    if violation:
        _log.warn("disconnecting {peer}: {why}", peer=connection.getPeer(), why=violation)
        connection.abortConnection()
