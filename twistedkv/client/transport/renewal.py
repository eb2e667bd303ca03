"""Renews a client's certificate, and keeps its CA file current.

A channel does so by itself if the certificate is from ``tkv login``, or is a copy of one. The modification time of a
file beside the certificate records the last check, so that short programs do not ask at each start. The command line
checks that time without Twisted, so this module imports Twisted late.
"""

import errno
import os
from base64 import b64decode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from math import inf
from pathlib import Path
from time import time as wall_time  # noqa: TID251 - it is compared with the time of a file
from typing import TYPE_CHECKING, Final, Protocol

from google.protobuf.message import Message

from twistedkv.client.transport.retry import is_outage
from twistedkv.errors import KVError
from twistedkv.pb.certificates_pb2 import RenewRequest, RenewResponse
from twistedkv.pb.methods import RENEW, Method
from twistedkv.protocols.tls.certificates import OUR_AUTHORITY
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.spiffe import has_spiffe_id
from twistedkv.scheduling.repeatederror import RepeatedError

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

RENEWAL_LOG: Final = __name__  # The log namespace of this module's warnings.
ASK_S: Final = 600.0  # The interval between two requests to the cluster, which may be replacing its CA.
LOOK_S: Final = 10.0  # The interval between two reads of the certificate file, which another process may renew.
_SOON_S: Final = 30 * 86_400  # A certificate that cannot be replaced causes a warning from this long before it expires.
# The subject of an invited user's certificate contains this. It is repeated from twistedkv.protocols.tls.issued, which
# is slow to import.
_INVITED: Final = b"twistedkv user"
_CLOSE_S: Final = 2.0  # How long the end of a short program waits for a renewal.
# These errors occur for a mount point, or for a file in a read-only directory.
_IRREPLACEABLE: Final = (errno.EBUSY, errno.EROFS, errno.EACCES)


class RenewableChannel(Protocol):
    """The interface that a :class:`CertificateRenewer` needs of its channel."""

    async def unary[Q: Message, R: Message](self, method: Method[Q, R], request: Q) -> R:
        """Make a call."""

    def reconnect(self) -> None:
        """Make the next calls on new connections."""


def check_file(certificate: str | Path) -> Path:
    """The file with the time of the last check. It also marks a certificate as one to renew automatically."""
    return Path(f"{certificate}.checked")


def is_check_due(files: TLSConfig) -> bool:
    """Whether the certificate renews automatically, and nobody has asked the cluster about it lately."""
    file = files.cert_file
    if not _renews_automatically(file):
        return False
    with suppress(OSError):
        if abs(wall_time() - check_file(file).stat().st_mtime) < ASK_S:
            return False
    is_writable = os.access(file, os.W_OK) or os.access(Path(file).resolve().parent, os.W_OK)
    return is_writable or _seconds_left(file) < _SOON_S


def _renews_automatically(file: str) -> bool:
    try:
        _, _, text = Path(file).read_bytes().partition(b"-----BEGIN CERTIFICATE-----")
        der = b64decode(text.partition(b"-----")[0])
        is_from_platform = OUR_AUTHORITY.encode() not in der and has_spiffe_id(der)
        return not is_from_platform and (_INVITED in der or check_file(file).exists())
    except OSError, ValueError:  # There is no certificate, or the attempt to connect reports this error.
        return False


def _seconds_left(file: str) -> float:
    from cryptography import x509

    try:
        return x509.load_pem_x509_certificate(Path(file).read_bytes()).not_valid_after_utc.timestamp() - wall_time()
    except OSError, ValueError:
        return inf


class CertificateRenewer:
    """Renews the certificate of one channel."""

    def __init__(self, channel: RenewableChannel, files: TLSConfig, clock: IReactorTime) -> None:
        self._channel = channel
        self._files = files
        self._clock = clock
        self._used = b""  # The certificate of the open connections.
        self._timer: IDelayedCall | None = None
        self._looking: Deferred[None] | None = None
        self._is_stopped = False
        self._asked_s = -inf  # When the cluster was last asked. This is for a process that cannot write the check file.
        self._error = RepeatedError()

    def start(self) -> None:
        """Start renewing, if the certificate is one that renews automatically. Call this once there is a connection."""
        file = self._files.cert_file
        if self._timer is None and not self._is_stopped and _renews_automatically(file):
            self._timer = self._clock.callLater(0, self._look)
            with suppress(OSError):
                self._used = Path(file).read_bytes()

    async def stop(self) -> None:
        """Stop, after a renewal that is in progress."""
        self._is_stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if self._looking is not None and not self._looking.called:
            await self._looking.addTimeout(_CLOSE_S, self._clock).addErrback(lambda _: None)

    async def renew(self, force: bool = False) -> bool:
        """Get the current CAs, and a new certificate if one is due. Returns whether there is a new one.

        Raises:
            KVError: the cluster refuses, or does not answer.
            OSError, ValueError: a file cannot be read or written.
        """
        response = await self._channel.unary(RENEW, RenewRequest(is_forced=force))
        _save(self._files, response)
        if response.certificate:
            await self._reconnect()
        return bool(response.certificate)

    async def _reconnect(self) -> None:
        """Connect with the new certificate at once, because that tells the cluster that this client has it."""
        self._used = Path(self._files.cert_file).read_bytes()
        self._channel.reconnect()
        await self._channel.unary(RENEW, RenewRequest())

    def _look(self) -> None:
        from twisted.internet.defer import Deferred

        self._timer = self._clock.callLater(LOOK_S, self._look)
        if self._looking is None or self._looking.called:
            # The errback ignores the cancellation by stop().
            self._looking = Deferred.fromCoroutine(self._try_to_renew()).addErrback(lambda _: None)

    async def _try_to_renew(self) -> None:
        from twisted.logger import Logger

        try:
            # Check this first, because this process may be unable to write, and rely on another one to renew.
            if Path(self._files.cert_file).read_bytes() != self._used:
                await self._reconnect()
            if self._clock.seconds() - self._asked_s >= ASK_S and is_check_due(self._files):
                await self.renew()
                try:
                    check_file(self._files.cert_file).touch()
                except OSError:
                    self._asked_s = self._clock.seconds()
                self._error.clear()
        except (KVError, OSError, ValueError) as error:
            if isinstance(error, KVError) and is_outage(error):
                return
            # The cluster has answered, and need not sign a new certificate every few seconds.
            if isinstance(error, OSError):
                self._asked_s = self._clock.seconds()
            if self._error.is_new(error):
                file = self._files.cert_file
                days = _seconds_left(file) // 86_400
                text = "cannot renew {file}, which expires in {days:.0f} days: {error}"
                if isinstance(error, OSError):
                    text += "; make its directory writable, or copy renewed files there"
                Logger(namespace=RENEWAL_LOG).warn(text, file=file, days=days, error=error)


def _save(files: TLSConfig, response: RenewResponse) -> None:
    """Write what the cluster has sent. The CAs come first, because a new certificate says that its holder has them."""
    from twistedkv.protocols.tls.issued import PEM_KEY

    if files.trusted_ca_file and os.path.samefile(files.trusted_ca_file, files.cert_file):
        raise ValueError(f"{files.cert_file} also has the CAs; move them to a file of their own")
    # Other programs may use the same files. NFS only locks a file that is open for writing, and may have no locks.
    with open(files.key_file, "r+b" if os.access(files.key_file, os.W_OK) else "rb") as key:
        _lock(key.fileno())
        if files.trusted_ca_file:
            save_authorities(files.trusted_ca_file, files.cert_file, response.authorities)
        if response.certificate:
            own_key = PEM_KEY.findall(key.read()) if os.path.samefile(files.cert_file, files.key_file) else []
            _replace(files.cert_file, b"".join([response.certificate, *own_key]))


def save_authorities(ca_file: str, cert_file: str, authorities: bytes) -> None:
    """Make a CA file trust exactly these CAs of the cluster that has issued ``cert_file``. Other CAs stay.

    Raises:
        OSError, ValueError: a file cannot be read or written.
    """
    from cryptography import x509

    from twistedkv.client.transport import cafile

    sent = x509.load_pem_x509_certificates(authorities)
    with _locked_directory(Path(ca_file).resolve().parent):  # Clients with other keys may share the file.
        trusted = Path(ca_file).read_bytes()
        ids = cafile.cluster_ids(cert_file, trusted, sent)
        if len(ids) > 1:  # A single ID is not saved, because it is known from the certificate.
            _replace(str(cafile.known_file(cert_file)), cafile.encoded_ids(ids), like=ca_file)
        _replace(ca_file, cafile.updated(trusted, sent, ids))


@contextmanager
def _locked_directory(directory: Path) -> Iterator[None]:
    with ExitStack() as stack:
        with suppress(PermissionError):  # A process that may not list the directory can still read the file.
            descriptor = os.open(directory, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            _lock(descriptor)
        yield


def _lock(descriptor: int) -> None:
    """Lock a file until it is closed, if its file system has locks. Does nothing on Windows."""
    with suppress(ImportError, OSError):
        import fcntl

        fcntl.flock(descriptor, fcntl.LOCK_EX)


def _replace(name: str, content: bytes, like: str = "") -> None:
    """Replace a file unless it has this content. It keeps its access rules, because a timer may run as root.

    Args:
        like: the file that has the access rules, if this one may be missing.
    """
    from twistedkv.files.access import FilePermissions
    from twistedkv.files.private import overwrite_file, replace_file

    path = Path(name).resolve()
    if path.exists() and path.read_bytes() == content:
        return
    try:
        replace_file(path, content, permissions=FilePermissions.of(Path(like or path)))
    except OSError as error:
        if error.errno not in _IRREPLACEABLE or not os.access(path, os.W_OK):
            raise
        overwrite_file(path, content)
