"""Turns the cluster's errors into texts for the page. Without a quorum, the cluster itself only reports timeouts."""

import re
from contextlib import suppress
from typing import Final

from twistedkv import errors
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.client.transport.retry import SERVER_FAILED
from twistedkv.errors import NO_REPLY, KVError
from twistedkv.pb.rpc_pb2 import StatusRequest

_STATUS_TIMEOUT_S: Final = 1.0
_TIMEOUTS: Final = ("context deadline exceeded", NO_REPLY, errors.RequestTimeoutError.text)
_NO_QUORUM: Final = (
    "the cluster has no quorum: most of its members are down, or cannot be reached from this server. "
    "The Cluster tab shows which members to start"
)
_NO_ANSWER: Final = "the cluster did not respond in time: it may be overloaded, or have no quorum. Run `tkv doctor`"
_SOURCE: Final = re.compile(r"^(?:(?:etcdserver|mvcc|auth|twistedkv): )+")
# The texts that do not tell a user what has happened, or what to do.
_EXPLANATIONS: Final = {
    errors.AuthFailedError.text: "the user name or the password is wrong",
    errors.CompactedError.text: "this revision is no longer available, because the history was compacted",
    errors.FutureRevisionError.text: "this revision does not exist yet",
    errors.LeaseNotFoundError.text: "the lease has expired or was revoked",
    errors.NoSpaceError.text: "the database is full; the Cluster tab explains how to free space",
    errors.PermissionDeniedError.text: "you do not have permission to do this",
    errors.RequestTooLargeError.text: "the change is larger than the cluster's --max-request-bytes allows",
    errors.UnhealthyError.text: "too few members have been connected for the last seconds; wait and try again",
    errors.UserEmptyError.text: "this member does not know your user; `tkv ui` shows its details",
}


async def describe_failure(channel: Channel, error: KVError) -> str:
    """The text of an error for the page. After a server failure, this checks whether there is a leader."""
    if error.code in SERVER_FAILED and not isinstance(error, ConnectError):
        with suppress(KVError):
            if not (await channel.unary(methods.STATUS, StatusRequest(), _STATUS_TIMEOUT_S)).leader:
                return f"{_NO_QUORUM} ({_plain(error)})"
    return describe_error(error)


def describe_error(error: KVError) -> str:
    """The text of an error for the page, with the usual causes if it is a timeout."""
    is_timeout = error.code in SERVER_FAILED and any(phrase in error.text for phrase in _TIMEOUTS)
    return f"{_NO_ANSWER} ({_plain(error)})" if is_timeout else _plain(error)


def _plain(error: KVError) -> str:
    if isinstance(error, errors.PermissionDeniedError) and error.action:
        return f"you do not have permission to {error.action}"
    return describe_text(error.text)


def describe_text(text: str) -> str:
    """The same for an error of which only the text is known."""
    return _EXPLANATIONS.get(text) or _SOURCE.sub("", text)
