"""Errors as problem details (RFC 9457). Each has a status, a ``code`` for programs, and a text that says what to do."""

import json
from collections.abc import Mapping, Sequence
from enum import Enum
from http import HTTPStatus
from typing import Final

from twistedkv import errors
from twistedkv.errors import Code, KVError
from twistedkv.protocols.http import CompleteResponse, HeaderFields

RETRY_AFTER_S: Final = 1  # An election takes about this long, and no rate limit makes a user wait longer.

_MAX_QUOTED: Final = 100  # A message quotes at most this many characters of a client's text.
_CHALLENGE: Final = b'Basic realm="twistedkv", charset="UTF-8", Bearer realm="twistedkv"'


class ProblemKind(Enum):
    """What has gone wrong: the ``code`` of a problem, and its status."""

    INVALID_REQUEST = ("invalid-request", 400)
    LOGIN_REQUIRED = ("login-required", 401)
    PERMISSION_DENIED = ("permission-denied", 403)
    FOREIGN_ORIGIN = ("foreign-origin", 403)
    NOT_FOUND = ("not-found", 404)
    METHOD_NOT_ALLOWED = ("method-not-allowed", 405)
    FUTURE_REVISION = ("future-revision", 409)
    COMPACTED = ("compacted", 410)
    PRECONDITION_FAILED = ("precondition-failed", 412)
    TOO_LARGE = ("too-large", 413)
    UNSUPPORTED_ENCODING = ("unsupported-encoding", 415)
    CONTRADICTORY = ("contradictory", 422)
    TOO_MANY_REQUESTS = ("too-many-requests", 429)
    RATE_LIMITED = ("rate-limited", 429)
    INTERNAL_ERROR = ("internal-error", 500)
    UNAVAILABLE = ("unavailable", 503)
    OUTCOME_UNKNOWN = ("outcome-unknown", 503)
    NO_SPACE = ("no-space", 507)
    QUOTA_EXCEEDED = ("quota-exceeded", 507)

    def __init__(self, code: str, status: int) -> None:
        self.code = code
        self.status = status

    @property
    def is_temporary(self) -> bool:
        """Whether the same request may succeed a little later."""
        return self.status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)


class ProblemError(Exception):
    """A failed request to the HTTP API, which is answered with problem details.

    Args:
        detail: the cause, and what the client can do.
        fields: further header fields of the response.
    """

    def __init__(self, kind: ProblemKind, detail: str, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
        super().__init__(detail)
        self.kind = kind
        self.detail = detail
        self.fields = fields

    def json(self) -> bytes:
        """The problem details, on one line. They are ASCII, because some clients guess the encoding of this type."""
        status = self.kind.status
        title = HTTPStatus(status).phrase
        details = {"type": "about:blank", "title": title, "status": status, "code": self.kind.code}
        return json.dumps({**details, "detail": self.detail}, separators=(",", ":")).encode()

    def response(self) -> CompleteResponse:
        """The HTTP response for this problem."""
        pairs = [(b"Content-Type", b"application/problem+json"), *self.fields]
        if self.kind.is_temporary:
            pairs.append((b"Retry-After", b"%d" % RETRY_AFTER_S))
        if self.kind is ProblemKind.LOGIN_REQUIRED:
            pairs.append((b"WWW-Authenticate", _CHALLENGE))
        return CompleteResponse(self.kind.status, HeaderFields(pairs), self.json() + b"\n")


def invalid(detail: str) -> ProblemError:
    """The error for a malformed request."""
    return ProblemError(ProblemKind.INVALID_REQUEST, detail)


def quoted(text: str | bytes) -> str:
    """A client's text or key for a message: in quotes, shortened, and always valid Unicode."""
    data = text.encode("utf-8", "backslashreplace") if isinstance(text, str) else text
    shown = data.decode("utf-8", "backslashreplace")
    return f"'{shown}'" if len(shown) <= _MAX_QUOTED else f"'{shown[:_MAX_QUOTED]}…'"


_WRONG_PASSWORD: Final = (ProblemKind.LOGIN_REQUIRED, "The user name or the password is wrong.")
_OLD_TOKEN: Final = (
    ProblemKind.LOGIN_REQUIRED,
    "The token is not valid, or no longer. Send a password instead, or get a new token from /v3/auth/authenticate.",
)
_EXPLANATIONS: Final[Mapping[type[KVError], tuple[ProblemKind, str]]] = {
    errors.UserEmptyError: (
        ProblemKind.LOGIN_REQUIRED,
        "Authentication is enabled. Send a user name and a password (curl -u), or a token as Authorization: Bearer.",
    ),
    errors.AuthFailedError: _WRONG_PASSWORD,
    errors.NoPasswordError: _WRONG_PASSWORD,
    errors.InvalidAuthTokenError: _OLD_TOKEN,
    errors.OldAuthRevisionError: _OLD_TOKEN,
    errors.PermissionDeniedError: (
        ProblemKind.PERMISSION_DENIED,
        "No role of this user permits that. A directory needs the permission for all keys below it, and conditions "
        "and ttl also need the permission to read. An administrator grants it with tkv role grant-permission.",
    ),
    errors.CompactedError: (ProblemKind.COMPACTED, "That revision has been compacted. Read the current state instead."),
    errors.FutureRevisionError: (
        ProblemKind.FUTURE_REVISION,
        "The store has not reached that revision. Leave out rev to read the current one.",
    ),
    errors.RequestTooLargeError: (
        ProblemKind.TOO_LARGE,
        "The request is larger than the member's --max-request-bytes. Send less, or raise that limit.",
    ),
    errors.TooManyOpsError: (
        ProblemKind.TOO_LARGE,
        "The request has more conditions or operations than the member's --max-txn-ops, or deletes more keys than "
        "one revision can hold. Divide it.",
    ),
    errors.DuplicateKeyError: (
        ProblemKind.CONTRADICTORY,
        "One list of operations puts a key twice, or puts and deletes it. Change each key only once.",
    ),
    errors.NoSpaceError: (
        ProblemKind.NO_SPACE,
        "The database has reached its quota, or the disk is full. Make room as tkv doctor advises. If there is an "
        "alarm, then run tkv alarm disarm.",
    ),
    errors.MemoryFullError: (
        ProblemKind.NO_SPACE,
        "The memory of a member is full. Delete keys, or raise its memory limit; tkv doctor names the member.",
    ),
    errors.TooManyRequestsError: (
        ProblemKind.TOO_MANY_REQUESTS,
        "The member has too many requests. Try again in a moment.",
    ),
    errors.LeaseNotFoundError: (
        ProblemKind.UNAVAILABLE,
        "The ttl had passed before the key could be written. Try again.",
    ),
    errors.NoLeaderError: (
        ProblemKind.UNAVAILABLE,
        "This member has no leader. Try again in a moment, or ask another member; tkv doctor finds the cause.",
    ),
    errors.NotServingError: (
        ProblemKind.UNAVAILABLE,
        "This process is a standby. Ask the active process of the member.",
    ),
}
# After these errors, a change may still be applied.
_UNCERTAIN: Final = (
    errors.RequestTimeoutError,
    errors.LeaderFailureTimeoutError,
    errors.ConnectionLostTimeoutError,
    errors.LeaderChangedError,
    errors.StoppedError,
)


def problem_of(error: KVError, *, is_change: bool) -> ProblemError:
    """Explain the error of a service. ``is_change``: whether the request would have changed keys."""
    explanation = _EXPLANATIONS.get(type(error))
    if explanation is not None:
        return ProblemError(*explanation)
    if isinstance(error, errors.RateLimitedError):
        detail = f"The request was not carried out: {error.reason}. Try again in {error.retry_after_s:.2g} s."
        return ProblemError(ProblemKind.RATE_LIMITED, detail)
    if isinstance(error, errors.QuotaExceededError):
        detail = f"The request was not carried out: {error.reason}. An administrator changes limits with tkv quota set."
        return ProblemError(ProblemKind.QUOTA_EXCEEDED, detail)
    cause = error.text.removeprefix("etcdserver: ").removeprefix("twistedkv: ")
    if is_change and isinstance(error, _UNCERTAIN):
        detail = f"The change may or may not be made: {cause}. Read the keys before you repeat it."
        return ProblemError(ProblemKind.OUTCOME_UNKNOWN, detail)
    if error.code is Code.UNAVAILABLE or error.text == errors.NotForLearnerError.text:
        return ProblemError(
            ProblemKind.UNAVAILABLE, f"This member cannot answer now: {cause}. Try again, or ask another member."
        )
    if error.code is Code.INVALID_ARGUMENT:
        return invalid(f"The request is invalid: {cause}.")
    if error.code is Code.PERMISSION_DENIED:
        return ProblemError(ProblemKind.PERMISSION_DENIED, f"Access is denied: {cause}.")
    if error.code is Code.RESOURCE_EXHAUSTED:
        return ProblemError(ProblemKind.TOO_MANY_REQUESTS, f"The member is overloaded: {cause}.")
    return ProblemError(ProblemKind.INTERNAL_ERROR, f"The member has failed: {cause}. Run tkv doctor.")
