"""Addresses of servers, and errors for failed connections."""

import os
import re
import ssl
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from twistedkv.errors import UNKNOWN_AUTHORITY, Code, KVError
from twistedkv.files.home import expand_home

if TYPE_CHECKING:  # Twisted is slow to import, and single calls of the command line do without it.
    from twisted.internet.interfaces import IStreamClientEndpoint

    from twistedkv.scheduling.reactor import Reactor

type FileName = str | os.PathLike[str] | None

DEFAULT_PORT: Final = 2379
LOOPBACK_HOSTS: Final = ("127.0.0.1", "::1", "localhost")

_URL: Final = re.compile(r"(?:(https?|unixs?)://)?(.*)")
_ADDRESS: Final = re.compile(r"(?:\[([^]]+)\]|([^:/]*))(?::(\d+))?/?")


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The address of a server.

    Attributes:
        text: as written by the user.
        host: name or IP address; for a Unix socket the name that its certificate must have.
        socket: path of a Unix socket, or "" for TCP.
    """

    text: str
    host: str
    port: int
    secure: bool
    socket: str = ""

    @classmethod
    def parse(cls, text: str, secure: bool = False) -> Endpoint:
        """Parse ``host``, ``host:port``, ``http://…``, ``https://…``, ``unix://path`` or ``unixs://path``.

        Args:
            secure: whether to use TLS if there is no scheme.

        Raises:
            ValueError: it is none of these.
        """
        scheme, rest = _URL.fullmatch(text.strip()).groups()  # type: ignore[union-attr]  # Every line matches.
        if scheme in ("unix", "unixs"):
            if not rest:
                raise ValueError(f"{text!r}: a unix URL needs the path of a socket")
            return cls(text, "localhost", 0, scheme == "unixs", rest)
        if "@" in rest:
            raise ValueError("an endpoint cannot have a user or a password; give them separately")
        address = _ADDRESS.fullmatch(rest)
        if address is None or not (address[1] or address[2]) or int(address[3] or 0) > 65535:
            # A comma in a password may have split the URL, so hide what could be a part of the password.
            shown = re.sub(r"(?<=\w):[^\d:/].*", ":***", text)
            raise ValueError(f"{shown!r} is not an address such as https://10.0.0.1:2379")
        port = int(address[3] or DEFAULT_PORT)
        return cls(text, address[1] or address[2], port, secure if scheme is None else scheme == "https")

    @property
    def authority(self) -> str:
        """Host and port, as in a URL."""
        if self.socket:
            return self.host
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return self.text

    def dial(self, reactor: Reactor, timeout_s: float) -> IStreamClientEndpoint:
        """Twisted's endpoint for this address, without TLS."""
        from twisted.internet.endpoints import UNIXClientEndpoint

        from twistedkv.protocols.sockets.transport import tcp_endpoint

        if self.socket:
            return UNIXClientEndpoint(reactor, self.socket, timeout_s)
        return tcp_endpoint(reactor, self.host, self.port, timeout_s)


def file_names(*files: FileName) -> list[str]:
    """Each file's name as a string, which is empty if there is no file."""
    return [expand_home(os.fsdecode(file or "")) for file in files]


def split_endpoints(given: Iterable[str | Iterable[str]]) -> list[str]:
    """The single URLs in arguments that are URLs, URLs with commas between them, or lists of either.

    Raises:
        ValueError: there is none.
    """
    texts = [text for group in given for text in ([group] if isinstance(group, str) else group)]
    urls = [url.strip() for text in texts for url in str(text).split(",") if url.strip()]
    if not urls:
        raise ValueError("at least one endpoint is needed")
    return urls


@dataclass(frozen=True, slots=True)
class SettingNames:
    """The user's names for the TLS certificate settings. Errors name those that are missing."""

    authority: str = "ca_file"
    pair: str = "cert_file and key_file"


class ConnectError(KVError):
    """No server could be reached, so nothing was written. The message lists each server with the reason.

    Attributes:
        permanent: whether another attempt would fail too, because the certificates or the URL are wrong.
        missing: what would fix the error: ``"cacert"``, ``"cert"`` (the client's), ``"http"`` or ``"https"`` (in the
            URL), or ``""`` if that is not known.
    """

    code = Code.UNAVAILABLE

    def __init__(self, endpoint: Endpoint, reason: str, permanent: bool = False, missing: str = "") -> None:
        super().__init__(f"{endpoint}: {reason}")
        self.text = str(self.args[0])  # type: ignore[misc]
        self.endpoint = endpoint
        self.permanent = permanent
        self.missing = missing

    @classmethod
    def joined(cls, errors: Sequence[ConnectError]) -> ConnectError:
        """One error for several servers, none of which could be reached."""
        missing = {error.missing for error in errors}
        permanent = all(error.permanent for error in errors)
        joined = cls(errors[0].endpoint, "", permanent, missing.pop() if len(missing) == 1 else "")
        joined.text = "; ".join(dict.fromkeys(error.text for error in errors))  # type: ignore[misc]
        joined.args = (joined.text,)
        return joined

    @classmethod
    def of(cls, endpoint: Endpoint, error: BaseException | None, names: SettingNames | None = None) -> ConnectError:
        """Explain a failed attempt to the user."""
        if isinstance(error, cls):  # The error already explains the reason.
            return error
        from twisted.internet import error as tcp

        from twistedkv.protocols.sockets.reasons import connection_reason

        if "OpenSSL.SSL" in sys.modules:  # Otherwise the error is not pyOpenSSL's, which is slow to import.
            from OpenSSL import SSL
            from service_identity import VerificationError

            if isinstance(error, VerificationError):
                return cls(endpoint, "the server's certificate is for another name", permanent=True)
            if isinstance(error, SSL.Error) and not isinstance(error, ssl.SSLError):
                error = _standard_error(error)
        if isinstance(error, ssl.SSLError):
            reason, missing = _explain_tls(error, names or SettingNames())
            return cls(endpoint, reason, permanent=True, missing=missing)
        if isinstance(error, ValueError):  # A CertificateError names the file.
            return cls(endpoint, str(error), permanent=True)
        if isinstance(error, tcp.ConnectError | tcp.DNSLookupError | tcp.ConnectionAborted):
            return cls(endpoint, connection_reason(error))
        if endpoint.secure:
            reason = "the server closed the connection; it may have revoked the client certificate, or have too many "
            reason += "connections, which its log says"
            reason += "; if it does not use TLS, use http://"
            return cls(endpoint, reason, missing="http")
        reason = "the server closed the connection; if it uses TLS, use https://"
        if sys.platform == "win32" or os.geteuid() == 0:  # Neither needs sudo to read the files of a member.
            reason += ", and specify the certificates"
        elif endpoint.host in LOOPBACK_HOSTS:
            reason += "; to find the certificates of a member on this machine, run as its user, or with sudo"
        return cls(endpoint, reason, permanent=True, missing="https")


class CertificateRevokedError(ConnectError):
    """The cluster has revoked the client's certificate. Neither another server nor another attempt would help."""

    code = Code.UNAUTHENTICATED

    def __init__(self, endpoint: Endpoint) -> None:
        super().__init__(endpoint, "the client certificate was revoked; ask for a new invitation", permanent=True)


# Codes of OpenSSL's X509_verify_cert_error_string(3)
_EXPIRED: Final = 10
_NOT_YET_VALID: Final = 9
_UNKNOWN_ISSUERS: Final = (2, 18, 19, 20, 21)
_WRONG_NAMES: Final = (62, 64)


def _standard_error(error: Exception) -> ssl.SSLError:
    """The standard library's exception for one of pyOpenSSL, whose argument lists (library, function, reason)."""
    reasons = [entry[-1] for entry in error.args[0]] if error.args else []
    standard = ssl.SSLError(1, "; ".join(reasons))
    standard.reason = reasons[0].upper().replace(" ", "_") if reasons else ""
    return standard


def _explain_tls(error: ssl.SSLError, names: SettingNames) -> tuple[str, str]:
    """Return the reason, and the value for :attr:`ConnectError.missing`."""
    if isinstance(error, ssl.SSLCertVerificationError):
        code = error.verify_code
        if code == _EXPIRED:
            return "the server's certificate has expired", ""
        if code == _NOT_YET_VALID:
            return "the server's certificate is not valid yet; check this machine's clock", ""
        if code in _UNKNOWN_ISSUERS:
            return f"{UNKNOWN_AUTHORITY}; specify its CA file ({names.authority})", "cacert"
        if code in _WRONG_NAMES:
            reason = f"the server's certificate is for another name: {error.verify_message}"
            return f"{reason} Only subject alternative names are checked, not the common name.", ""
        return f"the server's certificate was refused: {error.verify_message}", ""
    reason = error.reason or ""
    if any(marker in reason for marker in ("WRONG_VERSION", "HTTP_REQUEST", "RECORD_LAYER", "PACKET_LENGTH")):
        return "the server does not use TLS; use http://", "http"
    if "CERTIFICATE_REQUIRED" in reason or "HANDSHAKE_FAILURE" in reason:
        return f"the server requires a client certificate ({names.pair})", "cert"
    if "CERTIFICATE_EXPIRED" in reason:
        return f"the client certificate has expired; replace it, or specify another one ({names.pair})", "cert"
    if "ALERT" in reason and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason):
        reason = "the server rejected the client certificate; it must be signed by a CA that the server trusts"
        return reason, "cert"
    return f"TLS failed: {reason.replace('_', ' ').lower() or error}", ""
