"""Encodes the responses of a watch as server-sent events. Source: the HTML standard, "Server-sent events".

Each event has the ID from which a client resumes. That is a revision, or ``REVISION.N`` if only the first N changes of
that revision were sent.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

import orjson

from twistedkv.api.http.jsonslices import slice_bytes
from twistedkv.api.rest.documents import entry_of, text_member
from twistedkv.api.rest.problems import ProblemError, invalid, quoted
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchResponse
from twistedkv.protocols.parts import Part, take_fields
from twistedkv.scheduling.slices import SLICE, SliceSize, Steps, at_once

RETRY_MS: Final = 1000  # A client waits this long before it reconnects.
COMMENT: Final = b":\n\n"

_POSITION: Final = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,9}))?")


class StreamPosition(NamedTuple):
    """The position in a stream of events, which is sent as an event's ID."""

    revision: int
    sent: int = 0  # The number of changes of that revision that were sent, or 0 if all were sent.

    @classmethod
    def parse(cls, event_id: str) -> StreamPosition:
        """Parse an event's ID. Raises a ProblemError if it is malformed."""
        match = _POSITION.fullmatch(event_id)
        if match is None:
            raise invalid(f"Last-Event-ID must be the id of an event, such as 7 or 7.2, not {quoted(event_id)}.")
        return cls(int(match[1]), int(match[2] or 0))

    @property
    def next_revision(self) -> int:
        """The first revision with changes that were not sent."""
        return self.revision if self.sent else self.revision + 1

    @property
    def line(self) -> bytes:
        """The field ``id`` of an event."""
        return b"id: %d.%d\n" % self if self.sent else b"id: %d\n" % self.revision


class EncodingState(NamedTuple):
    """The state that the encoding of one watch response passes to the next. Usually, both fields are None."""

    # Where the previous response ended, if its last revision may continue in this one.
    fragment_end: StreamPosition | None = None
    # Where the client resumed, if it already has the first changes of a revision.
    resumed_at: StreamPosition | None = None


class EncodedEvents(NamedTuple):
    """A response of a watch, encoded as server-sent events."""

    parts: list[bytes]
    state: EncodingState  # The state for the next response.
    end: WatchResponse | None = None  # The response, if it ends the watch.


def ready(position: StreamPosition) -> bytes:
    """The first event of a stream. It gives an ID to a client that loses its connection before the first change."""
    return b'retry: %d\n%bevent: ready\ndata: {"revision":%d}\n\n' % (RETRY_MS, position.line, position.revision)


def compacted(problem: ProblemError, revision: int) -> bytes:
    """The last event of a stream that has missed changes. A client that connects again continues after ``revision``."""
    return b"retry: %d\n%bevent: compacted\ndata: %b\n\n" % (RETRY_MS, StreamPosition(revision).line, problem.json())


def failed(problem: ProblemError) -> bytes:
    """The last event of a stream that fails."""
    return b"retry: %d\nevent: problem\ndata: %b\n\n" % (RETRY_MS, problem.json())


@lru_cache(16)  # Streams of the same keys get the same response one after the other, so a small cache is enough.
def encode_small(message: bytes, state: EncodingState) -> EncodedEvents:
    """Encode a small ``WatchResponse`` like :func:`encode`, but in one step."""
    return at_once(encode((message,), state, SLICE))


def encode(message: Sequence[bytes], state: EncodingState, size: SliceSize) -> Steps[EncodedEvents]:
    """Encode the ``WatchResponse`` that is the concatenation of ``message``. It is never parsed as a whole."""
    unparsed = list[Part](message)
    response = WatchResponse()  # This collects all fields except the events.
    writer = _Writer(state.fragment_end or StreamPosition(0), state.resumed_at or StreamPosition(0))
    parts: list[bytes] = []
    while data := take_fields(unparsed, slice_bytes(size)):
        some = WatchResponse.FromString(data)
        parts.append(b"".join(map(writer.add, some.events)))
        response.MergeFrom(_without_events(some))
        if unparsed:
            yield
    if response.canceled:
        return EncodedEvents([], state, response)
    if response.created:
        return EncodedEvents([], state)
    # This is a progress notification. Without data it is not an event, but clients keep its ID.
    if writer.last is None:
        return EncodedEvents([StreamPosition(response.header.revision).line + b"\n"], EncodingState())
    parts.append(writer.text_of_last(goes_on=response.fragment))
    following = EncodingState(writer.position, state.resumed_at) if response.fragment else EncodingState()
    return EncodedEvents([part for part in parts if part], following)


@dataclass(slots=True)
class _Writer:
    """Encodes events with a delay of one, because an event's ID says whether more changes of its revision follow."""

    position: StreamPosition  # The position of the last event.
    resumed_at: StreamPosition  # The client already has the events up to this position.
    last: Event | None = None

    def add(self, event: Event) -> bytes:
        """Take an event, and return the text of the one before it."""
        revision = event.kv.mod_revision
        goes_on = revision == self.position.revision
        text = self.text_of_last(goes_on=goes_on)
        self.position = StreamPosition(revision, self.position.sent + 1 if goes_on else 1)
        self.last = event
        return text

    def text_of_last(self, *, goes_on: bool) -> bytes:
        """The text of the last event; empty if there is none, or if the client has it."""
        if self.last is None or self.position <= self.resumed_at:
            return b""
        return _text_of(self.last, self.position if goes_on else StreamPosition(self.position.revision))


def _without_events(response: WatchResponse) -> WatchResponse:
    return WatchResponse(**{field.name: value for field, value in response.ListFields() if field.name != "events"})


def _text_of(event: Event, position: StreamPosition) -> bytes:
    pair = event.kv
    if event.type == Event.DELETE:
        name, data = b"delete", {**text_member("key", pair.key), "mod_revision": pair.mod_revision}
    else:
        name, data = b"put", entry_of(pair)
    return b"%bevent: %b\ndata: %b\n\n" % (position.line, name, _one_line(orjson.dumps(data)))


def _one_line(json: bytes) -> bytes:
    """Escape the line breaks that JSON allows in strings. Python's requests and httpx split a stream at them."""
    if not json.isascii():
        for character in "\x85\u2028\u2029":
            json = json.replace(character.encode(), b"\\u%04x" % ord(character))
    return json
