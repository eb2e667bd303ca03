"""The states of a server's HTTP/1.1 connection, and the transitions between them. No I/O."""

from enum import IntEnum
from typing import Final

from twistedkv.scheduling.transitions import Transitions


class HTTP1State(IntEnum):
    """What a connection is doing. An IntEnum, because its members are hashed faster."""

    IDLE = 0  # The connection is between requests, or the head of the next one is incomplete.
    RECEIVING = 1  # The body of a request is incomplete.
    UPLOADING = 2  # As in RECEIVING, but the handler gets the body in pieces and may respond before its end.
    ANSWERING = 3  # A request is complete, and its response has not begun.
    STREAMING = 4  # The response is sent in pieces.
    UPGRADED = 5  # The connection uses another protocol.
    DETACHED = 6  # The rest of the response is written directly to the transport.
    CLOSING = 7  # The last response is complete, but not written yet.
    CLOSED = 8


IDLE, RECEIVING, UPLOADING, ANSWERING, STREAMING, UPGRADED, DETACHED, CLOSING, CLOSED = HTTP1State

TRANSITIONS: Final = {
    IDLE: Transitions(RECEIVING, UPLOADING, ANSWERING, CLOSING, CLOSED),
    RECEIVING: Transitions(ANSWERING, CLOSING, CLOSED),
    UPLOADING: Transitions(ANSWERING, CLOSING, CLOSED),
    ANSWERING: Transitions(IDLE, STREAMING, UPGRADED, CLOSING, CLOSED),
    STREAMING: Transitions(IDLE, DETACHED, CLOSING, CLOSED),
    UPGRADED: Transitions(CLOSING, CLOSED),
    DETACHED: Transitions(CLOSED),
    CLOSING: Transitions(CLOSED),
    CLOSED: Transitions(CLOSED),  # A connection that we have closed is later reported as lost.
}
READING: Final = frozenset({IDLE, RECEIVING, UPLOADING})  # In these states, received data is processed at once.
# In these states, a response or the rest of one can be sent.
RESPONDING: Final = frozenset({UPLOADING, ANSWERING, STREAMING})
