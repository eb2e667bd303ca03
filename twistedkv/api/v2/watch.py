"""Watches of the v2 API: long polls and streams. To save memory, they have no timer and no Deferred.

While a client does not read its stream, no events are kept for it, because they may be large. When it reads again, it
gets them from the hub's history, like a stream that starts in the past.

Differences from etcd 3.5: if the history has lost events that a stream still has to send, the stream ends, while etcd's
stays open without further events. And a watch whose client may no longer read the key ends instead of getting an event.
"""

from collections.abc import Callable

from twistedkv.api.v2.access import AccessGrant, V2AccessControl
from twistedkv.protocols.http import HeaderFields, ResponseWriter
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.watch import V2Hub, V2Watcher


class KeyWatch:
    """A long poll, or a stream of events; the hub's :class:`~twistedkv.state.v2.watch.V2Listener`.

    Args:
        encode: encodes an event for the client.
        hub: where this is registered.
        access, grant: before each event, ``access`` checks that ``grant`` is still valid.
        writer: for the response.
        fields: the response's header fields, which are sent before the first event.
        stream: whether to continue after the first event.
    """

    __slots__ = ("_access", "_encode", "_fields", "_grant", "_hub", "_since", "_stream", "_watcher", "_writer")

    def __init__(
        self,
        encode: Callable[[V2Event], bytes],
        hub: V2Hub,
        access: V2AccessControl,
        grant: AccessGrant,
        writer: ResponseWriter,
        fields: HeaderFields,
        stream: bool,
    ) -> None:
        self._encode = encode
        self._hub = hub
        self._access = access
        self._grant = grant
        self._writer: ResponseWriter | None = writer  # This is None after the watch has ended.
        self._fields: HeaderFields | None = fields  # This is None after the fields were sent.
        self._stream = stream
        # This is also None after the end, because the watcher refers to this object.
        self._watcher: V2Watcher | None = None
        self._since = 0  # The index of the first event that waits for the client to read, or 0 if none waits.

    def start(self, watcher: V2Watcher | None) -> Callable[[], None] | None:
        """Start the response after registration at the hub. Returns :meth:`cancel` if the watch is still active.

        Args:
            watcher: None if a past event already completed the watch.
        """
        self._watcher = watcher
        if self._writer is None:
            self.cancel()
            return None
        self._begin(self._writer)
        return self.cancel

    def happened(self, event: V2Event) -> None:
        """Send an event. Without ``stream``, the first one ends the response."""
        writer = self._writer
        if writer is None:
            return
        if not self._access.is_still_valid(self._grant):
            self.lost()
            return
        if self._stream and not writer.writable:
            if not self._since:
                self._since = event.index
                writer.on_writable = self._catch_up
            elif self._since < self._hub.history.first:
                self.lost()
            return
        self._begin(writer)
        writer.write(self._encode(event))
        if not self._stream:
            self._writer = self._watcher = None  # The hub has already removed the watcher.
            writer.end()

    def lost(self) -> None:
        """End the response without an event, because the client cannot have it. Clients then ask again."""
        writer = self._writer
        self.cancel()
        if writer is not None:
            self._begin(writer)
            writer.end()

    def cancel(self) -> None:
        """Stop; the client has disconnected."""
        self._writer = None
        if self._watcher is not None:
            self._hub.remove(self._watcher)
            self._watcher = None

    def _catch_up(self) -> None:
        """Send the events since the client stopped reading."""
        writer, since, self._since = self._writer, self._since, 0
        if writer is not None and self._watcher is not None:
            writer.on_writable = None
            self._hub.catch_up(self._watcher, since)

    def _begin(self, writer: ResponseWriter) -> None:
        """Send the header fields, unless they were sent already."""
        if self._fields is not None:
            writer.begin(self._fields)
            self._fields = None
