"""The TLS contexts of checks."""

import os
import ssl
from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

from twistedkv.files.home import expand_home

# Loading the system's CAs takes tens of milliseconds and about a megabyte, so equal checks share a context.
_CONTEXTS: Final[WeakValueDictionary[object, ssl.SSLContext]] = WeakValueDictionary()


class TLSContextCache:
    """Caches the TLS context with the CAs that a check trusts. A replaced CA file applies from the next check.

    Args:
        verify: see :class:`Check`.
        protocol: the protocol to offer with ALPN.

    Raises:
        ValueError: the CA file cannot be used.
    """

    def __init__(self, verify: bool | str | os.PathLike[str], protocol: str) -> None:
        # An empty file name, as from an unset variable, does not turn verification off.
        self._verifies = verify is not False
        self._ca_file = os.path.abspath(expand_home(os.fspath(verify))) if verify and verify is not True else None
        self._protocol = protocol
        try:
            self._context = self._shared_context()
        except OSError as error:
            raise ValueError(f"the CA file {verify} of the check cannot be used: {error}") from error

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for the next connection."""
        if self._ca_file is not None:
            with suppress(OSError):  # The file is being replaced.
                self._context = self._shared_context()
        return self._context

    def _shared_context(self) -> ssl.SSLContext:
        source: object = ssl.get_default_verify_paths()
        if self._ca_file is not None:
            status = os.stat(self._ca_file)
            source = (self._ca_file, status.st_ino, status.st_size, status.st_ctime_ns)
        key = (self._verifies, source, self._protocol)
        context = _CONTEXTS.get(key)
        if context is None:
            context = _CONTEXTS[key] = self._new_context()
        return context

    def _new_context(self) -> ssl.SSLContext:
        if self._verifies:
            context = ssl.create_default_context(cafile=self._ca_file)
        else:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        # Like curl, trust an intermediate CA, and a CA without the optional extensions.
        context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
        context.set_alpn_protocols([self._protocol])
        return context
