"""TLS for all listeners and outgoing connections: contexts that reload changed certificates, and the TLS transport.

Encryption uses the standard library's ``ssl`` with memory buffers, at less than half of pyOpenSSL's cost per request.
Changed files apply to new connections.
"""

import os
import ssl
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import (
    IDelayedCall,
    IHalfCloseableProtocol,
    IProtocol,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedkv.protocols.sockets.poller import Poller
from twistedkv.protocols.sockets.readiness import has_input, has_peer_closed
from twistedkv.protocols.sockets.transport import CLOSING, OPEN, TRANSITIONS, WRITABLE, DirectTransport, ProtocolFactory
from twistedkv.protocols.tls.certificates import (
    CertificateRules,
    RevokedKeyError,
    check_handshake,
    common_name,
    peer_chain,
    rules_of,
    set_rules,
)
from twistedkv.protocols.tls.contexts import (
    CLIENT_ALPN,
    SERVER_ALPN,
    CertificateError,
    TLSConfig,
    client_context,
    read_workload_cas,
    server_context,
)
from twistedkv.protocols.tls.handshakes import HandshakeLimiter
from twistedkv.protocols.tls.issuers import UnwrittenFileError, workload_of
from twistedkv.protocols.tls.refusals import HTTP2_REFUSAL, RevocationEnforcer

if TYPE_CHECKING:  # This package is slow to import, and seldom needed.
    from cryptography import x509

HANDSHAKE_TIMEOUT_S: Final = 10.0  # A client that takes longer for one of its steps is disconnected (CVE-2026-73500).
OVERDUE_CHECK_S: Final = 1.0  # The timeout is extended by this much while it is the server's turn.
RELOAD_INTERVAL_S: Final = 1.0
RECORD_BYTES: Final = 16384  # The maximum plaintext of a record. RFC 8446 §5.1.
# This much is encrypted at a time, so that there is never a full encrypted copy of a large response.
CHUNK_BYTES: Final = 65536
PIECE_BYTES: Final = 4096  # See TLSTransport.may_grow.

_log = Logger()

Wrap = Callable[[ssl.MemoryBIO, ssl.MemoryBIO], ssl.SSLObject]


class ReloadingContext[Context]:
    """A TLS context that is reloaded when its files change. If it cannot be loaded, the old one stays in use."""

    def __init__(self, config: TLSConfig, clock: IReactorTime, build: Callable[[], Context]) -> None:
        self.config = config
        self._clock = clock
        self._build = build
        names = (config.cert_file, config.key_file, config.trusted_ca_file, config.crl_file, config.revoked_file)
        self._files = [name for name in (*names, config.workload_ca_file) if name]
        self._context: Context | None = None
        self._certificates: dict[str, bytes] = {}
        self._loaded: list[object] = []
        self._reported: list[object] = []
        self._checked_s = 0.0
        self._revoked: frozenset[str] = frozenset()

    def current(self) -> Context:
        """The context for a new connection. Checks the files at most once a second.

        Raises:
            CertificateError: the files are unusable, and no earlier version was loaded.
        """
        now_s = self._clock.seconds()
        if self._context is None:
            self._loaded = self._stamps()
            self._context = self._load()
        elif now_s - self._checked_s >= RELOAD_INTERVAL_S:
            self._reload()
        else:
            return self._context
        self._checked_s = now_s
        return self._context

    def refresh(self) -> None:
        """Make the next connection check the files, however recent the last check is."""
        self._checked_s = -inf

    def revoke(self, keys: Iterable[str]) -> None:
        """Refuse the keys with these IDs from now on, even if the files cannot be written or loaded."""
        self._revoked, self._loaded = frozenset(keys), []
        self._add_revoked_keys(self._context)
        self.refresh()

    def certificates(self) -> Mapping[str, bytes]:
        """The files with certificates, by name, with the content that new connections use.

        That content is the old one if the files have changed and are unusable, for example without their key.

        Raises:
            CertificateError: see :meth:`current`.
        """
        self.current()
        return self._certificates

    def _load(self) -> Context:
        context = self._build()
        self._add_revoked_keys(context)
        names = (self.config.cert_file, self.config.trusted_ca_file)
        try:
            self._certificates = {name: Path(name).read_bytes() for name in names if name}
        except OSError as error:  # The file was there a moment ago.
            raise CertificateError(str(error)) from error
        return context

    def _add_revoked_keys(self, context: Context | None) -> None:
        if self._revoked and isinstance(context, ssl.SSLContext):
            rules = rules_of(context) or CertificateRules((), (), ())
            set_rules(context, rules.with_revoked_keys(self._revoked))

    def _reload(self) -> None:
        # Take the stamps before loading, so that the next check notices a file that changes in the meantime.
        stamps = self._stamps()
        if stamps == self._loaded:
            return
        try:
            self._context = self._load()
        except CertificateError as error:
            if stamps != self._reported:
                _log.warn("keeping the old certificates, because the changed ones are unusable: {error}", error=error)
                self._reported = stamps
        else:
            self._loaded = stamps
            _log.info("reloaded certificates: {files}", files=", ".join(filter(os.path.exists, self._files)))

    def _stamps(self) -> list[object]:
        return [_stamp(name) for name in self._files]


class ServerContext(ReloadingContext[ssl.SSLContext]):
    """The TLS side of a listener.

    Args:
        alpn: protocols in our order of preference.
    """

    def __init__(self, config: TLSConfig, clock: IReactorTime, alpn: tuple[str, ...] = SERVER_ALPN) -> None:
        super().__init__(config, clock, partial(self._new_context, alpn))
        self.enforcement = RevocationEnforcer(clock.seconds)
        self.workload_cas: list[x509.Certificate] = []  # From the last version of their file that was used.
        self._lacks_some = bool(config.workload_ca_file)  # Whether that version was incomplete, or had no CA.
        self.has_usable_workload_file = False  # Whether the version that was read last is usable and has a CA.

    def _new_context(self, alpn: tuple[str, ...]) -> ssl.SSLContext:
        """Load the files. A platform writes the workloads' CAs, and its errors must not hold back the other files."""
        try:
            self.workload_cas = read_workload_cas(self.config)
            self._lacks_some = bool(self.config.workload_ca_file) and not self.workload_cas
            problem = "" if self.workload_cas else f"workload CA {self.config.workload_ca_file}: the bundle has no CA"
        except CertificateError as error:
            if isinstance(error.__cause__, UnwrittenFileError):
                if error.__cause__.complete:
                    self.workload_cas, self._lacks_some = list(error.__cause__.complete), True
            elif self._context is None:
                raise
            problem = str(error)
        self.has_usable_workload_file = not problem
        if problem and self.workload_cas:
            _log.warn(
                "using the last complete CAs of workloads, because their file is unusable: {error}", error=problem
            )
        elif problem and self.config.workload_ca_file and self.config.admits_workloads:
            _log.warn("refusing workloads until their CA file is usable: {error}", error=problem)
        return server_context(self.config, alpn, self.workload_cas, self._lacks_some)

    def wrap(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> ssl.SSLObject:
        """Create the server side of a new connection."""
        return self.current().wrap_bio(incoming, outgoing, server_side=True)


class ClientContext(ReloadingContext[ssl.SSLContext]):
    """The TLS side of outgoing connections.

    Without a trusted CA file, the system's CAs are used.

    Args:
        verify: whether to check the server's certificate and its name.
    """

    def __init__(
        self, config: TLSConfig, clock: IReactorTime, alpn: tuple[str, ...] = CLIENT_ALPN, verify: bool = True
    ) -> None:
        super().__init__(config, clock, partial(client_context, config, alpn, verify))

    def wrap_for(self, hostname: str) -> Wrap:
        """A function that creates the client side of a connection to ``hostname``, a DNS name or IP address."""
        name = hostname.removesuffix(".")  # Certificates have no trailing dot.

        def wrap(incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> ssl.SSLObject:
            return self.current().wrap_bio(incoming, outgoing, server_side=False, server_hostname=name)

        return wrap


class TLSTransport(DirectTransport):
    """The transport of a TLS connection. The protocol ``inner`` is connected after a successful handshake.

    A connection that closes without TLS's close_notify is treated like any other. Truncation attacks fail anyway,
    because our protocols delimit their messages.

    Args:
        wrap: creates our side of the connection from two memory buffers.
        limiter: orders and limits unfinished handshakes.
        ready: fires when ``inner`` is connected; fails if the handshake does.
        http1_refusal: what a server sends to the holder of a revoked key, unless they have agreed on HTTP/2.
    """

    secure = True
    # OpenSSL's buffers never shrink. So they get data in small pieces, unless this allows a connection to enlarge them.
    may_grow: Callable[[TLSTransport], bool] = staticmethod(bool)
    _has_answered = False  # Whether a server has answered the client's first message.

    def __init__(
        self,
        inner: IProtocol,
        clock: IReactorTime,
        wrap: Wrap,
        limiter: HandshakeLimiter,
        on_closed: Callable[[DirectTransport], None] | None = None,
        ready: Deferred[None] | None = None,
        handshake_timeout_s: float = HANDSHAKE_TIMEOUT_S,
        poller: Poller | None = None,
        http1_refusal: bytes = b"",
        error_log: Logger = _log,
    ) -> None:
        super().__init__(inner, clock, on_closed, poller)
        self._error_log = error_log
        self._http1_refusal = http1_refusal
        self._wrap = wrap
        self._limiter = limiter
        self._ready = ready
        self._handshake_timeout_s = handshake_timeout_s
        self._read_piece_bytes = self._write_piece_bytes = PIECE_BYTES
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self._broken: ssl.SSLError | None = None  # This is set if the peer sent an alert or invalid TLS.
        # The handshake's timeout, or None once the handshake is over.
        self._handshake_timer: IDelayedCall | None = None
        # This is set if the rules have changed since the handshake began.
        self._newer_rules: CertificateRules | None = None
        self._read_record: Callable[[int], bytes]
        self._encrypt: Callable[[Any], int]

    # --- handshake ---------------------------------------------------------------------------------------------------

    def connectionMade(self) -> None:
        self._start()
        try:
            tls = self._wrap(self._incoming, self._outgoing)
        except (ValueError, OSError) as error:  # This is a CertificateError, or there is no name to verify.
            _log.error("cannot start TLS with {peer}: {error}", peer=self._peer_text, error=error)
            self._refuse(error)
            self.abortConnection()
            return
        self._tls = tls
        self._read_record, self._encrypt = tls.read, tls.write
        self._handshake_timer = self._clock.callLater(self._handshake_timeout_s, self._too_slow)
        if tls.server_side:
            self._limiter.enter(self)
        else:
            self._handshake(tls)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._handshake_over()
        self._refuse(reason.value)
        super().connectionLost(reason if self._broken is None else Failure(self._broken))

    def continue_handshake(self) -> None:
        """Process what the other side has sent, unless a client has gone before it got an answer."""
        if self._tls is not None and self._state <= OPEN:
            self._guard(self._server_handshake if self._tls.server_side else self._handshake, self._tls)

    def _server_handshake(self, tls: ssl.SSLObject) -> None:
        if not self._has_answered and has_peer_closed(self.transport):
            self.abort_handshake("the client has closed the connection")
        else:
            self.resumeProducing()
            self._handshake(tls)

    def abort_handshake(self, reason: str) -> None:
        """Log the reason, and close the connection."""
        self._handshake_failed(self._error_log.info, reason)
        self.abortConnection()

    def _handshake(self, tls: ssl.SSLObject) -> None:
        try:
            tls.do_handshake()
            check_handshake(tls, self._newer_rules)
        except ssl.SSLWantReadError:
            if tls.server_side and self._outgoing.pending and self._handshake_timer is not None:
                self._has_answered = True
                self._handshake_timer.reset(self._handshake_timeout_s)
            self._flush()
        except ssl.SSLError as error:
            # The owner of a refused certificate is referred to this log. Other failures are often only port scans.
            is_refusal = tls.server_side and isinstance(error, ssl.SSLCertVerificationError)
            self._handshake_failed(self._error_log.warn if is_refusal else self._error_log.info, error)
            self._refuse(error)
            if isinstance(error, RevokedKeyError) and self._http1_refusal:
                tls.write(HTTP2_REFUSAL if tls.selected_alpn_protocol() == "h2" else self._http1_refusal)
                self._gently = True
            self._flush()  # Send the alert with the reason.
            self._finish()
        else:
            self._handshake_over()
            self._flush()
            ready, self._ready = self._ready, None
            self._established(tls)
            if ready is not None:
                ready.callback(None)

    def _established(self, tls: ssl.SSLObject) -> None:
        alpn = tls.selected_alpn_protocol()
        self.negotiatedProtocol = None if alpn is None else alpn.encode()
        self.workload = workload_of(tls)
        self.common_name = self._name_of_peer()
        self.certificate = tls.getpeercert(binary_form=True) or b""
        self.lacks_certificate = tls.context.verify_mode is ssl.CERT_OPTIONAL and not self.certificate
        self._connect_inner()
        if self._incoming.pending and self._state is OPEN:  # ``inner`` may have closed the connection.
            self.dataReceived(b"")  # Read the data that came with the end of the handshake.

    def _too_slow(self) -> None:
        is_our_turn = self in self._limiter.queued or has_input(self.transport)
        if is_our_turn and self._limiter.may_take_longer(self):
            self._handshake_timer = self._clock.callLater(OVERDUE_CHECK_S, self._too_slow)
        else:
            self._handshake_timer = None
            self.abort_handshake("it did not finish its handshake in time")

    def _handshake_failed(self, log: Callable[..., None], error: ssl.SSLError | str) -> None:
        self._limiter.failures += 1
        if self._limiter.may_log(str(error), self._clock.seconds()):
            log("TLS handshake with {peer} failed: {error}", peer=self._peer_text, error=error)
        self._handshake_over()

    def _handshake_over(self) -> None:
        self._limiter.leave(self)
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
            self._handshake_timer = None

    def _refuse(self, error: BaseException | None) -> None:
        ready, self._ready = self._ready, None
        if ready is not None:
            ready.errback(Failure(error or ConnectionError("no TLS")))

    # --- reading -----------------------------------------------------------------------------------------------------

    def _decoded(self, data: bytes) -> bytes:
        if self._state > OPEN:
            return b""
        if len(data) > self._read_piece_bytes and self._handshake_timer is None:
            return self._decrypted_in_pieces(data)
        self._incoming.write(data)
        if self._handshake_timer is None:
            return self._decrypted()
        self._limiter.received(self, len(data))
        if self in self._limiter.queued:
            self.pauseProducing()
        return b""

    def _decrypted_in_pieces(self, data: bytes) -> bytes:
        self._grow()
        view, size = memoryview(data), self._read_piece_bytes
        pieces: list[bytes] = []
        for start in range(0, len(data), size):
            self._incoming.write(view[start : start + size])
            pieces.append(self._decrypted(pieces))
            if self._state > OPEN:
                break
        return b"".join(pieces)

    def _grow(self) -> None:
        if self._write_piece_bytes < CHUNK_BYTES and self.may_grow(self):
            self._read_piece_bytes, self._write_piece_bytes = RECORD_BYTES, CHUNK_BYTES

    def _decrypted(self, earlier: list[bytes] | None = None) -> bytes:
        """Decrypt all complete records, and return them as one piece.

        At the end of the data, this delivers them itself, after taking over the ``earlier`` pieces.
        """
        data = b""
        end: ssl.SSLError | None = None
        try:
            data = self._read_record(RECORD_BYTES)
            if self._incoming.pending or not data:  # Usually there was only one record, and this check saves a call.
                data, end = self._read_on(data)
        except ssl.SSLError as error:
            end = error
        if self._outgoing.pending:
            self._flush()  # Send the response to a key update, or an alert.
        if end is None or isinstance(end, ssl.SSLWantReadError):
            return data
        if earlier:
            data = b"".join((*earlier, data))
            earlier.clear()
        if data:
            self.deliver(data)
        self._ended(end)
        return b""

    def _read_on(self, first: bytes) -> tuple[bytes, ssl.SSLError | None]:
        """Decrypt the remaining records; returns all data including ``first``, and the error at the end, if any."""
        pieces = [first]
        try:
            while pieces[-1] and self._incoming.pending:
                pieces.append(self._read_record(RECORD_BYTES))
        except ssl.SSLError as error:
            return b"".join(pieces), error
        return b"".join(pieces), None if pieces[-1] else ssl.SSLZeroReturnError()

    def _ended(self, end: ssl.SSLError) -> None:
        """Handle the end of the incoming data: the peer has closed its side, or has sent invalid TLS."""
        if not isinstance(end, ssl.SSLZeroReturnError):
            if self._limiter.may_log(str(end), self._clock.seconds()):
                self._error_log.info("TLS error from {peer}: {error}", peer=self._peer_text, error=end)
            self._broken = end
        if self._producer is None or self._broken is not None:
            self._finish()
        elif self._state is OPEN:
            self._state = TRANSITIONS[OPEN][CLOSING]
            if IHalfCloseableProtocol.providedBy(self._inner):
                self._guard(self._inner.readConnectionLost)

    # --- writing -----------------------------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        if not data or self._state not in WRITABLE:
            return
        try:
            if len(data) <= self._write_piece_bytes:
                self._encrypt(data)
                encrypted = self._outgoing.read()
                if self._queued or self._write_some is None:
                    self._send(encrypted)
                elif (sent := self._write_some(encrypted)) != len(encrypted):
                    self._queue(encrypted, sent)
                return
            self._grow()
            view, size = memoryview(data), self._write_piece_bytes
            for start in range(0, len(data), CHUNK_BYTES):
                pieces = []
                for at in range(start, min(start + CHUNK_BYTES, len(data)), size):
                    self._encrypt(view[at : at + size])
                    pieces.append(self._outgoing.read())
                self._send(b"".join(pieces))
        except ssl.SSLError:
            _log.failure("cannot encrypt for {peer}", peer=self._peer_text)
            self.abortConnection()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._send(self._outgoing.read())

    def _finish(self) -> None:
        if self._state in WRITABLE and self._tls is not None:
            # unwrap() wants the peer's close_notify, but there is no need to wait for that (RFC 8446 §6.1).
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
        super()._finish()

    @property
    def _peer_text(self) -> str:
        """The peer's address for the log."""
        peer = self.getPeer()
        return f"{peer.host}:{peer.port}" if isinstance(peer, IPv4Address | IPv6Address) else "a local client"

    def _name_of_peer(self) -> str | None:
        try:
            certificate = self.getPeerCertificate()
            return None if certificate is None else common_name(certificate)
        except ValueError as error:
            _log.warn("cannot read the subject of a client certificate: {error}", error=error)
            return None

    def enforce(self, rules: CertificateRules) -> None:
        """Disconnect a peer whose certificates violate ``rules``: now, or at the end of its handshake.

        Raises:
            ValueError: a certificate cannot be read.
        """
        self._newer_rules = rules
        chain = self.peer_chain()
        violation = rules.violation(chain) if chain else ""
        if violation:
            _log.warn("disconnecting {peer}: {why}", peer=self._peer_text, why=violation)
            self.abortConnection()

    def peer_chain(self) -> list[x509.Certificate]:
        """The certificates that the peer has sent, its own first; none before the end of the handshake."""
        return peer_chain(self._tls) if self._tls is not None and self.certificate else []

    def getPeerCertificate(self) -> x509.Certificate | None:
        """The peer's certificate; None unless it was requested and verified, and the handshake is over."""
        from cryptography import x509

        der = (
            None if self._tls is None or self._handshake_timer is not None else self._tls.getpeercert(binary_form=True)
        )
        return None if der is None else x509.load_der_x509_certificate(der)


async def open_connection(
    inner: IProtocol,
    reactor: IReactorTime,
    endpoint: IStreamClientEndpoint,
    wrap: Wrap | None,
    timeout_s: float,
    on_closed: Callable[[DirectTransport], None] | None = None,
    error_log: Logger = _log,
) -> None:
    """Connect ``inner``, first with TCP, then with TLS if there is ``wrap``. Cancelling closes the connection."""
    ready: Deferred[None] = succeed(None) if wrap is None else Deferred()

    def build() -> DirectTransport:
        if wrap is None:
            return DirectTransport(inner, reactor, on_closed)
        limiter = HandshakeLimiter()  # The limiter is not shared, because there is no limit for outgoing connections.
        return TLSTransport(inner, reactor, wrap, limiter, on_closed, ready, timeout_s, error_log=error_log)

    transport: Any = await endpoint.connect(ProtocolFactory(build))
    try:
        await ready
    except CancelledError:
        transport.abortConnection()
        raise


def _stamp(name: str) -> object:
    try:
        found = os.stat(Path(name))
    except OSError as error:
        return error.errno
    return found.st_mtime_ns, found.st_size, found.st_ino
