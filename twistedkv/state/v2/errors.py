"""The errors of the v2 API: a code with its message, the cause, and the index of the store.

Source: etcd ``server/etcdserver/api/v2error/error.go``.
"""

from enum import Enum
from http import HTTPStatus


class V2Code(Enum):
    """The reasons for which requests are refused: etcd's code and message, and the status of the HTTP response."""

    KEY_NOT_FOUND = 100, "Key not found", HTTPStatus.NOT_FOUND
    TEST_FAILED = 101, "Compare failed", HTTPStatus.PRECONDITION_FAILED
    NOT_FILE = 102, "Not a file", HTTPStatus.FORBIDDEN
    NOT_DIR = 104, "Not a directory"
    NODE_EXISTS = 105, "Key already exists", HTTPStatus.PRECONDITION_FAILED
    ROOT_READ_ONLY = 107, "Root is read only"
    DIR_NOT_EMPTY = 108, "Directory not empty", HTTPStatus.FORBIDDEN
    UNAUTHORIZED = 110, "The request requires user authentication", HTTPStatus.UNAUTHORIZED
    PREV_VALUE_REQUIRED = 201, "PrevValue is Required in POST form"
    TTL_NOT_A_NUMBER = 202, "The given TTL in POST form is not a number"
    INDEX_NOT_A_NUMBER = 203, "The given index in POST form is not a number"
    INVALID_FIELD = 209, "Invalid field"
    INVALID_FORM = 210, "Invalid POST form"
    REFRESH_VALUE = 211, "Value provided on refresh"
    REFRESH_TTL_REQUIRED = 212, "A TTL must be provided on refresh"
    RAFT_INTERNAL = 300, "Raft Internal Error", HTTPStatus.INTERNAL_SERVER_ERROR
    EVENT_INDEX_CLEARED = 401, "The event in requested index is outdated and cleared"

    def __init__(self, number: int, message: str, status: HTTPStatus = HTTPStatus.BAD_REQUEST) -> None:
        self.number = number
        self.message = message
        self.status = status


class V2Error(Exception):
    """A request of the v2 API was refused; nothing has changed.

    Args:
        code: the reason.
        cause: details, usually a path in the store.
        index: the store's index; 0 if the request did not reach the store.
    """

    def __init__(self, code: V2Code, cause: str = "", index: int = 0) -> None:
        super().__init__(code, cause, index)
        self.code = code
        self.cause = cause
        self.index = index

    def __str__(self) -> str:
        return f"{self.code.message} ({self.cause}) [{self.index}]"
