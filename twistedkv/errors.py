"""Every error that clients can receive, as a class with etcd's gRPC code and message.

The codes and messages are those of etcd's ``api/v3rpc/rpctypes/error.go``; clients compare both.
:mod:`twistedkv.protocols.status` turns these exceptions into gRPC responses.
"""

import re
from enum import IntEnum, StrEnum
from typing import ClassVar, Final


class Code(IntEnum):
    """The status codes of gRPC, for :attr:`KVError.code`. Source: grpc/grpc ``doc/statuscodes.md``."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class KVError(Exception):
    """The base class of the errors of a request.

    Attributes:
        code: the kind of error, as a gRPC status code. It is sent over the wire together with ``text``.
        text: the message, which is also ``str(error)``. Only :class:`PermissionDeniedError` adds to it.
    """

    code: ClassVar[Code] = Code.UNKNOWN
    text: ClassVar[str] = "unknown error"

    def __str__(self) -> str:
        return self.text


# --- texts that other code recognizes --------------------------------------------------------------
# Code that acts on a message uses one of these constants, never its own copy of a sentence. Members send the texts of
# the first group to clients of other releases, so those texts must not change.

DATABASE_FAILS: Final = "twistedkv: the database accepts no changes"
"""The prefix of the error in Maintenance.Status while a member works without its database."""

LOG_FAILS: Final = "twistedkv: the write-ahead log cannot be written"
"""The prefix of the error in Maintenance.Status while the log's disk is full, or its disk or database hangs."""

APPLY_WAITS: Final = "twistedkv: the member cannot apply changes"
"""The prefix of the error in Maintenance.Status while committed changes wait, usually for the database."""

INSTALLS_SNAPSHOT: Final = "it is installing a snapshot"
"""The reason after :data:`APPLY_WAITS` that needs no repair."""

MEMBER_WAITS: Final = "twistedkv: a new member gets no data until the v2 keys are deleted"
"""The prefix of the error in Maintenance.Status while a member of etcd 3.6 or later waits."""

QUOTA_NEEDS_LIMIT: Final = "a new quota needs a limit"
"""Part of the error for a change of a quota that does not exist."""

STANDBY: Final = "standby: "
"""Precedes the state of a standby in its responses to ``/health`` and ``/readyz``."""

DOCTOR_ADVICE: Final = "; tkv doctor"
"""Begins the part of a reason from ``/health`` that ``tkv`` does not repeat."""


class HealthFailure(StrEnum):
    """How a reason from ``/health`` begins. A colon and details may follow."""

    NO_LEADER = "RAFT NO LEADER"
    STUCK = "STUCK"
    NO_COMMITS = "NO COMMITS"
    REPAIRING = "HEALING"
    STARTING = "STARTING"


# The client creates the following texts itself, so they can be reworded.
NO_REPLY: Final = "no reply within"
NO_RESPONSE: Final = "the server does not respond"
NOT_LISTENING: Final = "connection refused: no server is listening there"
UNKNOWN_AUTHORITY: Final = "the server's certificate is signed by an unknown authority"
NO_QUOTAS: Final = "the members that respond run etcd, which has no quotas"


# --- errors that stop a member ---------------------------------------------------------------------


class InvariantError(Exception):
    """Our own state is inconsistent: the member stops instead of serving it."""


class MustStopError(Exception):
    """This member must not serve, or must stop serving. The message is one line that tells the operator why."""


class RemovedError(MustStopError):
    """This member was removed from the cluster. The message is etcd's (``server/etcdserver/server.go``)."""

    def __init__(self) -> None:
        super().__init__(
            "the member has been permanently removed from the cluster; to add it again, remove its data directory first"
        )


class InconsistentDataError(MustStopError):
    """This member's data differs from the other members' data."""


class LostEntriesError(InvariantError, MustStopError):
    """This member's log is shorter than what it had acknowledged."""

    def __init__(self, committed: int, last: int) -> None:
        super().__init__(
            f"this member has lost data: entry {committed} is committed, but its log ends at {last}. If its data "
            "directory is an old copy, start it with the newest one; otherwise replace it: `tkv member replace NAME`"
        )


class RPCError(KVError):
    """An error whose code and message are chosen by the caller, for errors that are not in etcd's list.

    Args:
        status: the gRPC code.
        message: the message for the client.
    """

    def __init__(self, status: Code, message: str) -> None:
        super().__init__(message)
        self.code = status  # type: ignore[misc]
        self.text = message  # type: ignore[misc]


# --- invalid requests ------------------------------------------------------------------------------


class EmptyKeyError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: key is not provided"


class KeyNotFoundError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: key not found"


class ValueProvidedError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: value is provided"


class LeaseProvidedError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: lease is provided"


class TooManyOpsError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"


class DuplicateKeyError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"


class InvalidSortOptionError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid sort option"


class InvalidClientVersionError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid client api version"


class RequestTooLargeError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: request is too large"


# --- revisions and space ---------------------------------------------------------------------------


class CompactedError(KVError):
    """The revision can no longer be read, because compaction has removed it from the history.

    Attributes:
        compact_revision: the oldest revision that can be read; 0 if unknown.
    """

    code, text = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"

    def __init__(self, compact_revision: int = 0) -> None:
        super().__init__()
        self.compact_revision = compact_revision


class FutureRevisionError(KVError):
    code, text = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"


class NoSpaceError(KVError):
    code, text = Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"


class MemoryFullError(NoSpaceError):
    _limit = "memory"  # See twistedkv.protocols.limitlog.
    text = "twistedkv: a member's memory is full; delete keys, or raise its memory limit"


class TooManyRequestsError(KVError):
    # The wire code is UNKNOWN, not RESOURCE_EXHAUSTED: etcd maps this error to a client-side error object.
    code, text = Code.UNKNOWN, "etcdserver: too many requests"


class QuotaExceededError(KVError):
    """A prefix or a user has reached its quota. The message names the limit.

    The request was not executed. It can succeed once usage drops or the limit is raised.
    """

    code, text = Code.RESOURCE_EXHAUSTED, "twistedkv: quota exceeded"

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        if reason:
            self.text = f"{self.text}: {reason}"  # type: ignore[misc]


class RateLimitedError(KVError):
    """A user has exceeded its rate limit. The request was not executed.

    The Python client waits and retries such a call, even a write. It raises this error when four fifths of its timeout
    have passed.

    Attributes:
        reason: names the user and the limit.
        retry_after_s: the time until the next request is allowed. The message ends with it, for clients in any
            language: "; try again in 0.25 s".
    """

    code, text = Code.RESOURCE_EXHAUSTED, "twistedkv: rate limit exceeded"

    def __init__(self, reason: str = "", retry_after_s: float = 1.0) -> None:
        super().__init__(reason, retry_after_s)
        self.reason = reason
        self.retry_after_s = retry_after_s
        if reason:
            seconds = f"{retry_after_s:f}".rstrip("0").rstrip(".")
            self.text = f"{self.text}: {reason}; try again in {seconds} s"  # type: ignore[misc]


# --- leases ----------------------------------------------------------------------------------------


class LeaseNotFoundError(KVError):
    code, text = Code.NOT_FOUND, "etcdserver: requested lease not found"


class LeaseExistsError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: lease already exists"


class LeaseTTLTooLargeError(KVError):
    code, text = Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"


# --- the cluster -----------------------------------------------------------------------------------


class NoLeaderError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: no leader"


class NotLeaderError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: not leader"


class LeaderChangedError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: leader changed"


class StoppedError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: server stopped"


class RequestTimeoutError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: request timed out"


class LeaderFailureTimeoutError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"


class ConnectionLostTimeoutError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost"


class CorruptError(KVError):
    code, text = Code.DATA_LOSS, "etcdserver: corrupt cluster"


class BadLeaderTransfereeError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee"


class LeaderTransferTimeoutError(KVError):
    # The wire code is UNKNOWN: etcd does not map this one.
    code, text = Code.UNKNOWN, "etcdserver: request timed out, leader transfer took too long"


class NoDatabaseError(KVError):
    """The request needs the member's database, which fails. The reason is for the operator, so it is not included."""

    code, text = Code.UNAVAILABLE, "twistedkv: the database is unavailable; the member's log says why"


class UnexpectedError(KVError):
    """Replaces an exception that is not meant for clients, whose text could contain paths, addresses or data."""

    code, text = Code.UNKNOWN, "twistedkv: internal error; the member's log has the details"


class NotForLearnerError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: rpc not supported for learner"


class NotServingError(KVError):
    """This server never carries out any call, as another process serves its member.

    After this text, and no other one, all releases of etcd's clients also repeat writes on another server.
    Source: etcd ``client/v3/retry.go``, isSafeRetryMutableRPC.
    """

    code, text = Code.UNAVAILABLE, "there is no address available"


class MemberNotFoundError(KVError):
    code, text = Code.NOT_FOUND, "etcdserver: member not found"


class MemberExistsError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: member ID already exist"


class PeerURLExistsError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists"


class NotEnoughStartedError(KVError):
    # The wire code is UNKNOWN: etcd maps this one to a client-side error object.
    code, text = Code.UNKNOWN, "etcdserver: re-configuration failed due to not enough started members"


class InvalidMemberURLsError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid"


class NotLearnerError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member"


class ReplicaPromotionError(KVError):
    code = Code.FAILED_PRECONDITION
    text = "twistedkv: a replica cannot be promoted; restart it without --replica first"


class LearnerNotReadyError(KVError):
    code = Code.FAILED_PRECONDITION
    text = "etcdserver: can only promote a learner member which is in sync with leader"


class TooManyLearnersError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster"


class UnhealthyError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: unhealthy cluster"


class ClusterVersionUnavailableError(KVError):
    code, text = Code.UNAVAILABLE, "etcdserver: cluster version not found during downgrade"


class DowngradeFormatError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format"


class DowngradeTargetError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version"


class UnsupportedDowngradeError(DowngradeTargetError):
    text = f"{DowngradeTargetError.text}: twistedkv cannot be in a cluster with members older than etcd 3.5"


class DowngradeInProgressError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: cluster has a downgrade job in progress"


class NoDowngradeError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: no inflight downgrade job"


# --- users and permissions -------------------------------------------------------------------------


class AuthNotEnabledError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"


class AuthFailedError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password"


class NoPasswordError(KVError):
    # The wire code is UNKNOWN: etcd does not map this one.
    code, text = Code.UNKNOWN, "auth: authentication failed, password was given for no password user"


class InvalidAuthTokenError(KVError):
    code, text = Code.UNAUTHENTICATED, "etcdserver: invalid auth token"


class OldAuthRevisionError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"


class PermissionDeniedError(KVError):
    """The user lacks a permission. ``text`` is always etcd's, and ``str(error)`` also names the key or prefix.

    Attributes:
        action: what was denied, such as "write the key 'a'"; empty if the request has no keys.
    """

    code, text = Code.PERMISSION_DENIED, "etcdserver: permission denied"
    action = ""

    def __init__(self, action: str = "") -> None:
        super().__init__(action)
        self.action = action

    def __str__(self) -> str:
        return f"{self.text} to {self.action}" if self.action else self.text


class InvalidAuthManagementError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: invalid auth management"


class RootUserNotFoundError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: root user does not exist"


class RootRoleNotGrantedError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role"


class UserEmptyError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: user name is empty"


class UserExistsError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: user name already exists"


class UserNotFoundError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: user name not found"


class RoleEmptyError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: role name is empty"


class RoleExistsError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: role name already exists"


class RoleNotFoundError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: role name not found"


class RoleNotGrantedError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user"


class PermissionNotGivenError(KVError):
    code, text = Code.INVALID_ARGUMENT, "etcdserver: permission not given"


class PermissionNotGrantedError(KVError):
    code, text = Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"


# --- for clients -----------------------------------------------------------------------------------

_RATE_LIMITED: Final = re.compile(rf"{RateLimitedError.text}: (.+); try again in ([0-9]{{1,6}}(?:\.[0-9]+)?) s", re.S)


def error_of(code: Code, text: str) -> KVError:
    """The error for a status that a client has received: the class with its text, else an :class:`RPCError`."""
    if text.startswith(f"{QuotaExceededError.text}: "):
        return QuotaExceededError(text.removeprefix(f"{QuotaExceededError.text}: "))
    if limited := _RATE_LIMITED.fullmatch(text):
        return RateLimitedError(limited[1], float(limited[2]))
    classes: list[type[KVError]] = [*KVError.__subclasses__(), MemoryFullError]
    known = next((error_class for error_class in classes if error_class.text == text), None)
    return RPCError(code, text) if known is None or known is RPCError else known()
