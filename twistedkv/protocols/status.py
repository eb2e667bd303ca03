"""Converts exceptions to gRPC status codes and texts; this is the only place that does.

Codes and texts for malformed requests are those of grpc-go (``server.go`` processUnaryRPC, ``stream.go`` recv).
"""

from collections.abc import Callable

from google.protobuf.message import DecodeError

from twistedkv.errors import Code, KVError, MustStopError, NoDatabaseError, StoppedError, UnexpectedError
from twistedkv.storage.backend import BackendError

LogFailure = Callable[[BaseException, str], None]  # This is called with an unexpected exception and the method's path.

DEADLINE_EXCEEDED_TEXT = "context deadline exceeded"


def go_text(error: KVError) -> str:
    """An error as Go prints a gRPC status. Some responses contain this text."""
    name = "".join(word.title() for word in error.code.name.split("_"))
    return f"rpc error: code = {name} desc = {error.text}"


def for_client(error: BaseException) -> KVError:
    """The error that a client may see in place of ``error``. The caller logs ``error``, unless it is a KVError."""
    if isinstance(error, KVError):
        return error
    if isinstance(error, BackendError):
        return NoDatabaseError()
    return StoppedError() if isinstance(error, MustStopError) else UnexpectedError()


def status_of(error: BaseException, path: str, log_failure: LogFailure, streaming: bool = False) -> tuple[int, str]:
    """The gRPC code and text for ``error``.

    Args:
        path: the method, for the log.
        log_failure: called for exceptions other than KVError and DecodeError, to log their traceback.
        streaming: whether the client or the server sends a stream of messages.
    """
    if isinstance(error, KVError):
        return int(error.code), error.text
    if isinstance(error, DecodeError):
        what = "failed to unmarshal the received message" if streaming else "error unmarshalling request:"
        return int(Code.INTERNAL), f"grpc: {what} {error}"
    log_failure(error, path)
    shown = for_client(error)
    return int(shown.code), shown.text
