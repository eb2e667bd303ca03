"""Errors after which a call can be repeated, on the same server or another one.

A write can be repeated only if the server certainly did not carry it out. "server stopped" and "request timed out" also
end calls that were proposed already, and "no leader" also ends a promotion whose answer was lost.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.errors import (
    Code,
    KVError,
    LeaseTTLTooLargeError,
    NotForLearnerError,
    NotLeaderError,
    NotServingError,
    QuotaExceededError,
    RateLimitedError,
    TooManyRequestsError,
)
from twistedkv.protocols.grpc.client import REFUSED

WRONG_SERVER: Final = (NotForLearnerError, NotLeaderError, NotServingError, TooManyRequestsError)
"""This server cannot carry out the call now or soon, but another one may.

Source: etcd ``client/v3/retry_interceptor.go``, isSafeRetry, for learners. The others are refused before anything is
proposed (``server/etcdserver/v3_server.go``, ``api/v3rpc/maintenance.go``).
"""

# The server is shutting down, or has just started and does not know the cluster's version yet.
_NOT_PROCESSED: Final = (REFUSED, "etcdserver: not capable")


# The server may be back soon, or another one can be used. Source: etcd client/v3/client.go, isHaltErr
_TRANSIENT: Final = (Code.UNAVAILABLE, Code.INTERNAL)


SERVER_FAILED: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)  # After these errors, another server may work.

LASTING: Final = frozenset(
    {Code.INVALID_ARGUMENT, Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.UNIMPLEMENTED, Code.CANCELLED}
)
"""Errors that only a change of the program or of its permissions can end. CANCELLED: the client was closed."""


def is_lasting(error: KVError) -> bool:
    """Whether waiting does not help, because the request, the permissions, a certificate or a URL is wrong."""
    return error.code in LASTING or (isinstance(error, ConnectError) and error.permanent)


def exceeds_limit(error: KVError) -> bool:
    """Whether a quota is full, or the request is too large. A rate limit does not count."""
    is_too_large = error.code == Code.RESOURCE_EXHAUSTED and "larger than max" in error.text  # The text is gRPC's.
    return is_too_large or isinstance(error, QuotaExceededError | LeaseTTLTooLargeError)


def is_outage(error: KVError) -> bool:
    """Whether a call has failed because no server answers at the moment."""
    return error.code in SERVER_FAILED and not is_lasting(error)


def is_temporary(error: Exception) -> bool:
    """Whether a release that has failed with this error should be repeated later."""
    return isinstance(error, RateLimitedError) or (isinstance(error, KVError) and is_outage(error))


@contextmanager
def keeping_error_of_block(exception: tuple[object, ...]) -> Iterator[None]:
    """Suppress a temporary error of a release if the ``with`` block has raised an exception of its own.

    The release will be repeated, and its error must not hide the block's. ``exception`` holds the arguments of the exit
    method.
    """
    try:
        yield
    except KVError as error:
        if not (exception and exception[0] and is_temporary(error)):
            raise


def is_transient(error: KVError) -> bool:
    """Whether a stream that has ended with this error can be opened again."""
    return error.code in _TRANSIENT or isinstance(error, NotForLearnerError)


def has_done_nothing(error: KVError) -> bool:
    """Whether the server certainly did not carry out the call that failed with this error."""
    return isinstance(error, WRONG_SERVER) or error.text in _NOT_PROCESSED
