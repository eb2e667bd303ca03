"""The health check of a TCP port, which is also the base of the HTTP and gRPC checks.

Each check makes a new connection, because a server that no longer accepts any may still answer on an old one.
"""

import errno
import os
import ssl
import sys
from contextlib import suppress
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError, ConnectingCancelledError, ConnectionDone, ConnectionLost
from twisted.internet.protocol import Protocol
from twisted.logger import Logger, LogPublisher
from twisted.python.failure import Failure

from twistedkv.client.discovery.checks.outcomes import FailedError, OutputSanitizer
from twistedkv.client.discovery.checks.targets import CheckTarget
from twistedkv.client.discovery.checks.timing import LONGEST_S, within
from twistedkv.client.discovery.hostcache import Addresses
from twistedkv.protocols.sockets.transport import ProtocolFactory, tcp_endpoint
from twistedkv.protocols.tls.layer import open_connection
from twistedkv.scheduling.reactor import Reactor

MAX_ANSWER_BYTES: Final = 64 * 1024

_NO_LOG: Final = Logger(observer=LogPublisher())  # A failed check is logged once, by its monitor.
_NOT_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")  # The reason depends on the version of OpenSSL.
_NO_SUCH_NETWORK: Final = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL, errno.ENETUNREACH)
# These errors occur after the server has accepted the connection.
_CLOSED_BY_SERVER: Final = (errno.ECONNRESET, errno.EPIPE)


class TcpProbe:
    """A probe that passes if one of the host's addresses accepts a connection. A subclass also sends a request."""

    def __init__(self, target: CheckTarget) -> None:
        self.target = target
        self._sanitizer = OutputSanitizer(target.secrets())
        self._first = 0  # The position of the address to try first.

    async def run(self, reactor: Reactor, addresses: Addresses, timeout_s: float) -> str:
        """Check once, and return the output. Raises OSError if the check fails."""
        return await within(reactor, timeout_s, Deferred.fromCoroutine(self._check(reactor, addresses)))

    async def _check(self, reactor: Reactor, addresses: Addresses) -> str:
        with suppress(ConnectionResetError, BrokenPipeError):
            transport = await self._connect(reactor, addresses, self.target, Protocol())
            # If nothing listens on a local port, and the system chooses it as the source, it is connected to itself.
            is_own = transport.getHost() == transport.getPeer()
            transport.loseConnection()
            if is_own:
                raise _os_error(errno.ECONNREFUSED)
        return "connected"

    async def _connect(self, reactor: Reactor, addresses: Addresses, target: CheckTarget, protocol: Protocol) -> Any:
        """Connect ``protocol`` to one of the addresses, and return its transport.

        The next check begins with the address that has worked, or after the one that has used up the time.
        """
        wrap = (
            partial(target.tls_contexts.context().wrap_bio, server_hostname=target.server_name)
            if target.tls_contexts
            else None
        )
        errors: list[OSError] = []
        for _ in addresses:
            endpoint = tcp_endpoint(reactor, str(addresses[self._first % len(addresses)]), target.port, LONGEST_S)
            try:
                if wrap is None:  # open_connection writes at once, and can lose an answer that precedes the request.
                    await endpoint.connect(ProtocolFactory(lambda: protocol))
                else:
                    await open_connection(protocol, reactor, endpoint, wrap, LONGEST_S, error_log=_NO_LOG)
            except ConnectingCancelledError:
                self._first += 1
                raise
            except ConnectError as error:
                errors.append(_os_error(error.osError or errno.ECONNABORTED))
                if error.osError in _CLOSED_BY_SERVER:
                    raise errors[-1] from None
                self._first += 1
            except ConnectionDone:  # Both this error and ConnectionLost occur during the TLS handshake.
                raise FailedError("TLS/SSL connection has been closed (EOF)") from None
            except ConnectionLost:
                raise _os_error(errno.ECONNRESET) from None
            except ssl.SSLError as error:
                if error.reason in _NOT_TLS:
                    advice = "check the port, and whether it needs http:// or grpc://"
                    raise FailedError(f"the answer is not TLS; {advice}") from None
                raise
            else:
                return protocol.transport
        # Prefer an error other than a missing network, such as IPv6 on this machine, which is less informative.
        raise min(errors, key=lambda error: error.errno in _NO_SUCH_NETWORK)


def tls_error(reason: Failure) -> ssl.SSLError | None:
    """Return the TLS error that has ended a connection, such as a server's demand for a client certificate."""
    return reason.value if isinstance(reason.value, ssl.SSLError) else None


def _os_error(number: int) -> OSError:
    if sys.platform == "win32":  # On Windows, strerror has no texts for socket errors.
        return OSError(number, errno.errorcode.get(number, "cannot connect"))
    return OSError(number, os.strerror(number))
