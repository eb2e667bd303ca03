"""TLS by pyOpenSSL: for HTTP/1.1 requests, and for gRPC in programs that pass Twisted's TLS options."""

import os
from collections.abc import Callable
from functools import partial
from ssl import SSLCertVerificationError, get_default_verify_paths
from typing import Any, Final

from cryptography import x509
from OpenSSL import SSL, crypto
from twisted.internet import ssl
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import ConnectionAborted
from twisted.internet.interfaces import (
    IHandshakeListener,
    IOpenSSLClientConnectionCreator,
    IProtocol,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from twisted.web.iweb import IPolicyForHTTPS
from zope.interface import implementer

from twistedkv.config.urls import is_address
from twistedkv.protocols.sockets.transport import ProtocolFactory
from twistedkv.protocols.tls.certificates import alternative_names, is_good_for
from twistedkv.protocols.tls.contexts import CLIENT_ALPN, CertificateError, TLSConfig, client_context

_CODES: Final = SSL.X509VerificationCodes
_REASONS: Final = {code: name[4:].replace("_", " ").lower() for name, code in vars(_CODES).items() if "ERR_" in name}


def openssl_context(config: TLSConfig, verify: bool = True) -> SSL.Context:
    """The pyOpenSSL equivalent of :func:`client_context`. Of ``config``, only the pair and the trusted CA are used.

    Raises:
        CertificateError: the files are unusable.
    """
    # The standard library gives the better errors for files, and knows the system's policy for ciphers and keys.
    standard = client_context(config, verify=verify and bool(config.trusted_ca_file))
    context = SSL.Context(SSL.TLS_CLIENT_METHOD)
    context.set_min_proto_version(standard.minimum_version)
    context.get_cert_store().set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)  # type: ignore[union-attr]
    try:
        if config.cert_file:
            context.use_certificate_chain_file(config.cert_file)
            context.use_privatekey_file(config.key_file)
        if verify:
            # The callback is set on the context, because pyOpenSSL 24 would drop its errors if it were set on a
            # connection.
            context.set_verify(SSL.VERIFY_PEER, _verify)
            _load_trust(context, config.trusted_ca_file)
    except SSL.Error as error:  # For example, a file has been replaced since it was checked.
        raise CertificateError(f"cannot load the certificates: {error}") from error
    ciphers = [cipher["name"] for cipher in standard.get_ciphers()]
    context.set_cipher_list(":".join([*ciphers, f"@SECLEVEL={standard.security_level}"]).encode())
    return context


def _load_trust(context: SSL.Context, ca_file: str) -> None:
    system = get_default_verify_paths()  # pyOpenSSL has its own copy of OpenSSL, with other default paths.
    if ca_file:
        context.load_verify_locations(ca_file)
    elif system.cafile or system.capath:
        context.load_verify_locations(system.cafile, os.environ.get(system.openssl_capath_env) or system.capath)
    else:
        context.set_default_verify_paths()


class _RefusedCertificateError(SSL.Error, SSLCertVerificationError):
    """A refused certificate as pyOpenSSL's error, which Twisted expects, with the standard library's reason."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__([("SSL routines", "", f"certificate verify failed: {message}")])
        self.verify_code, self.verify_message = code, message


class _HostConnection(SSL.Connection):
    host: str  # The name or address that the server's certificate must be valid for.


def _verify(connection: Any, certificate: crypto.X509, code: int, depth: int, is_valid: int) -> bool:
    """Called by OpenSSL for each certificate that a :class:`_HostConnection` receives. The server's has depth 0."""
    if not is_valid:
        raise _RefusedCertificateError(code, _REASONS.get(code, f"error {code}"))
    host = connection.host
    try:
        matches = depth > 0 or _is_for(certificate.to_cryptography(), host)
    # OpenSSL accepts some certificates that cryptography cannot parse.
    except (ValueError, x509.InvalidVersion, x509.UnsupportedGeneralNameType) as error:
        raise _RefusedCertificateError(_CODES.ERR_APPLICATION_VERIFICATION, f"it cannot be read: {error}") from error
    if not matches:
        kind = "IP address" if is_address(host) else "Hostname"
        message = f"{kind} mismatch, certificate is not valid for '{host}'."
        raise _RefusedCertificateError(_CODES.ERR_HOSTNAME_MISMATCH, message)
    return True


def _is_for(certificate: x509.Certificate, host: str) -> bool:
    if host.count(".") == 1:  # As in OpenSSL, a wildcard for a top-level domain matches nothing.
        return host.lower() in map(str.lower, alternative_names(certificate)[1])
    return is_good_for(certificate, host)


@implementer(IOpenSSLClientConnectionCreator)
class HTTPSOptions:
    """Creates TLS connections for HTTP/1.1 to ``host``, a name or an IP address, from an :func:`openssl_context`.

    Unlike ``optionsForClientTLS``, this accepts a certificate that has unusual names beside the right one.
    """

    def __init__(self, context: SSL.Context, host: str) -> None:
        self._context = context
        self._host = host.removesuffix(".").encode("idna").decode()  # Certificates have no trailing dot.

    def clientConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> SSL.Connection:  # noqa: N803
        connection = _HostConnection(self._context)
        connection.host = self._host
        connection.set_alpn_protos([b"http/1.1"])
        if not is_address(self._host):  # RFC 6066 §3
            connection.set_tlsext_host_name(self._host.encode())
        return connection


@implementer(IPolicyForHTTPS)
class FilePolicy:
    """TLS for Twisted's ``Agent`` from files. Changed files apply to new connections.

    Raises:
        CertificateError: the files are unusable.
    """

    def __init__(self, config: TLSConfig) -> None:
        self._load = partial(openssl_context, config)
        self._load()

    def creatorForNetloc(self, hostname: bytes, port: int) -> IOpenSSLClientConnectionCreator:
        return HTTPSOptions(self._load(), hostname.decode("ascii"))


async def connect_https(
    inner: IProtocol, endpoint: IStreamClientEndpoint, options: HTTPSOptions, clock: IReactorTime, timeout_s: float
) -> bytes:
    """Connect ``inner`` with TLS, and return the server's certificate in DER. Cancelling closes the connection.

    Args:
        timeout_s: for the handshake.
    """
    handshake = _Handshake(inner)
    await _connect(endpoint, options, ProtocolFactory(lambda: handshake), clock)
    try:
        return await handshake.done.addTimeout(timeout_s, clock)
    except TimeoutError:
        raise ConnectionAborted from None


@implementer(IHandshakeListener)
class _Handshake(Protocol):
    """Connects ``inner`` after the TLS handshake, so that a refused certificate is a failure to connect."""

    transport: Any

    def __init__(self, inner: IProtocol) -> None:
        self._inner = inner
        self.done: Deferred[bytes] = Deferred(lambda _: self.transport.abortConnection())

    def handshakeCompleted(self) -> None:
        self._inner.makeConnection(self.transport)
        self.done.callback(crypto.dump_certificate(crypto.FILETYPE_ASN1, self.transport.getPeerCertificate()))

    def dataReceived(self, data: bytes) -> None:
        self._inner.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self.done.called:
            self._inner.connectionLost(reason)
        else:
            self.done.errback(reason)


class TwistedContext:
    """The TLS side of gRPC connections, from Twisted's options. The server's certificate and name are always verified.

    Args:
        options: the result of ``optionsForClientTLS``, which is used unchanged for all servers, or
            ``CertificateOptions``, of which only the certificates, the key and the trust root are used.

    Raises:
        TypeError: ``options`` is of another type.
    """

    def __init__(self, options: Any) -> None:
        is_creator = IOpenSSLClientConnectionCreator.providedBy(options)
        if not is_creator and not isinstance(options, ssl.CertificateOptions):
            raise TypeError(f"tls must be optionsForClientTLS(…) or CertificateOptions(…), not {options!r}")
        self._options = options

    def secure(self, endpoint: IStreamClientEndpoint, host: str) -> IStreamClientEndpoint:
        """``endpoint`` with TLS to ``host``."""
        options = self._options
        if isinstance(options, ssl.CertificateOptions):
            names = ("privateKey", "certificate", "extraCertChain") if options.privateKey else ()
            pair = {name: getattr(options, name) for name in names}
            options = ssl.optionsForClientTLS(host.removesuffix("."), options.trustRoot, extraCertificateOptions=pair)
        return _HTTP2Endpoint(partial(_connect, endpoint, _HTTP2Options(options)))


@implementer(IOpenSSLClientConnectionCreator)
class _HTTP2Options:
    """Offers HTTP/2 on each connection. Twisted before 26.4 would set that on the context, where it comes too late."""

    def __init__(self, options: IOpenSSLClientConnectionCreator) -> None:
        self._options = options

    def clientConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> SSL.Connection:  # noqa: N803
        connection = self._options.clientConnectionForTLS(tlsProtocol)
        connection.set_alpn_protos([name.encode() for name in CLIENT_ALPN])
        return connection


@implementer(IStreamClientEndpoint)
class _HTTP2Endpoint:
    def __init__(self, connect: Callable[[ProtocolFactory], Deferred[Any]]) -> None:
        self._connect = connect

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        inner = ProtocolFactory(lambda: protocolFactory.buildProtocol(None))  # type: ignore[arg-type, return-value]
        return self._connect(inner).addCallback(lambda connection: connection.wrappedProtocol)


class _Connection(TLSMemoryBIOProtocol):
    transport: Any
    writeSomeData = None  # Otherwise the method of the TCP transport would be found, which sends without TLS.

    def loseConnection(self) -> None:
        super().loseConnection()
        self.transport.loseConnection()  # RFC 8446 §6.1: no need to wait for the server's close_notify


def _connect(
    endpoint: IStreamClientEndpoint, options: Any, inner: ProtocolFactory, clock: IReactorTime | None = None
) -> Deferred[Any]:
    """Fires with a :class:`_Connection` when its handshake has begun."""
    factory = TLSMemoryBIOFactory(options, True, inner, clock)
    factory.protocol = _Connection
    factory.noisy = False
    return endpoint.connect(factory)
