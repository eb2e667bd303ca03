"""The states of a server's HTTP/1.1 connection, and the transitions between them. No I/O."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from twistedkv.scheduling.transitions import Transitions


class HTTP1State(IntEnum):
    """What a connection is doing. An IntEnum, because its members are hashed faster."""

    IDLE = 0  # between requests, or the head of the next one is incomplete
    RECEIVING = 1  # the body of a request is incomplete
    UPLOADING = 2  # like RECEIVING, but the handler gets the body in pieces and may respond before its end
    ANSWERING = 3  # a request is complete, and its response has not begun
    STREAMING = 4  # the response is sent in pieces
    UPGRADED = 5  # the connection uses another protocol
    DETACHED = 6  # the rest of the response is written directly to the transport
    CLOSING = 7  # the last response is complete, but not written yet
    CLOSED = 8


# In Python 3.11, looking up a member in its class takes 0.1 µs.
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
    CLOSED: Transitions(CLOSED),  # closed by us, and then lost
}
READING: Final = frozenset({IDLE, RECEIVING, UPLOADING})  # received data is processed at once
RESPONDING: Final = frozenset({UPLOADING, ANSWERING, STREAMING})  # a response, or the rest of it, can be sent
