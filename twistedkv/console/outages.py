"""Says why the cluster does not answer. Without a quorum, the cluster itself only reports timeouts."""

from contextlib import suppress
from typing import Final

from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.errors import NO_REPLY, KVError, RequestTimeoutError
from twistedkv.pb.rpc_pb2 import StatusRequest

_STATUS_TIMEOUT_S: Final = 1.0
_TIMEOUTS: Final = ("context deadline exceeded", NO_REPLY, RequestTimeoutError.text)
_NO_QUORUM: Final = (
    "the cluster has no quorum: most of its members are down, or cannot be reached from this server. "
    "The Cluster tab shows which members to start"
)
_NO_ANSWER: Final = "the cluster did not respond in time: it may be overloaded, or have no quorum. Run `tkv doctor`"


async def describe_failure(channel: Channel, error: KVError) -> str:
    """The text of an error for the page. After a server failure, this checks whether there is a leader."""
    if error.code in SERVER_FAILED and not isinstance(error, ConnectError):
        with suppress(KVError):
            if not (await channel.unary(methods.STATUS, StatusRequest(), _STATUS_TIMEOUT_S)).leader:
                return f"{_NO_QUORUM} ({error.text})"
    return describe_timeout(error)


def describe_timeout(error: KVError) -> str:
    """The text of an error for the page, with the usual causes if it is a timeout."""
    is_timeout = error.code in SERVER_FAILED and any(phrase in error.text for phrase in _TIMEOUTS)
    return f"{_NO_ANSWER} ({error.text})" if is_timeout else error.text
