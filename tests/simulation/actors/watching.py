"""Watching clients, each of which must receive every event in its range exactly once and in order, despite all faults.

If the connection is lost, the client continues with another member, after the last revision that it has received
completely. If that revision was compacted, the watch is cancelled, and the client continues at the compact revision.
"""

from contextlib import suppress
from typing import Any

from tests.simulation.actors.actor import Actor
from tests.simulation.checks.truth import KeyEvent, Violation
from twistedkv.errors import KVError
from twistedkv.pb.kv_pb2 import Event as WatchEvent
from twistedkv.pb.methods import WATCH
from twistedkv.pb.rpc_pb2 import WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse

IDLE_S = 3.0  # The interval at which a client requests the progress of its watch, or tries another member.
LOOK_S = 0.25  # The interval between two checks of whether the watch has ended.


class SimulatedWatcher(Actor):
    """A client with one watch. It goes on when the faults are over.

    Args:
        key, range_end: the watched range.
        start_revision: the first revision to watch.
        lazy: whether it sometimes stops reading.
    """

    def __init__(self, world: Any, name: str, key: bytes, range_end: bytes, start_revision: int, lazy: bool) -> None:
        super().__init__(world, LOOK_S)
        self._name = name
        self._key = key
        self._range_end = range_end
        self._lazy = lazy
        self._next = start_revision  # the first revision not received completely
        self._position = 0  # position of the next expected event in Truth.events
        self._heard_s = 0.0
        self._watch_id: int | None = None
        self._has_ended = False

    def start(self) -> None:
        self.run(self._watch_for_ever())

    async def _watch_for_ever(self) -> None:
        while True:
            with suppress(KVError):  # no member serves
                await self._watch()
            self.disconnect()
            await self.sleep(self.random.random())

    async def _watch(self) -> None:
        """Watch on one connection, until that is lost or silent, or the client just moves on."""
        clock, connection = self.world.clock, self.connect()
        self._position = self.world.truth.position_after(self._next - 1)
        self._heard_s = asked_s = clock.seconds()
        self._has_ended = False
        stream = connection.stream(WATCH, self._got, self._ended)
        create = WatchCreateRequest(key=self._key, range_end=self._range_end, start_revision=self._next)
        stream.send(WatchRequest(create_request=create).SerializeToString())
        while not self._has_ended and clock.seconds() - self._heard_s < 3 * IDLE_S:
            if self._lazy and not self.world.over and self.random.random() < 0.1:
                connection.stop_reading()
                await self.sleep(self.random.random() * 4)
                connection.read_on()
            await self.sleep(LOOK_S)
            if clock.seconds() - asked_s >= IDLE_S:
                if self.random.random() < 0.1:
                    break
                asked_s = clock.seconds()
                stream.send(WatchRequest(progress_request=WatchProgressRequest()).SerializeToString())
        stream.cancel()

    # --- responses -----------------------------------------------------------------------------------

    def _ended(self, _: KVError | None) -> None:
        self._has_ended = True

    def _got(self, response: WatchResponse) -> None:
        try:
            if not self._has_ended:
                self._take(response)
        except Violation as violation:
            self.world.violate(violation)

    def _take(self, response: WatchResponse) -> None:
        self._heard_s = self.world.clock.seconds()
        if response.canceled and response.compact_revision:
            self._cut_off(response.compact_revision)
        elif response.canceled:
            self._has_ended = True
        elif response.created:
            self._watch_id = response.watch_id
        elif response.events:
            if response.watch_id != self._watch_id:
                raise Violation(f"{self._name} gets events of watch {response.watch_id}, and has {self._watch_id}")
            for event in response.events:
                self._see(event)
        else:
            self._has_all_up_to(response.header.revision)

    def _see(self, event: WatchEvent) -> None:
        shown = KeyEvent.of(event.kv)
        if event.type == WatchEvent.DELETE:
            shown = shown._replace(value=None)
        expected = self.expected()
        if shown != expected:
            raise Violation(f"{self._name} is shown {shown}, and next comes {expected}")
        self._position += 1
        # If this revision has more events, a new watch must start at it again, because it was not received completely.
        following = self.expected()
        self._next = shown.revision if following and following.revision == shown.revision else shown.revision + 1

    def expected(self) -> KeyEvent | None:
        """The next event that it must receive; None if it has all so far."""
        events = self.world.truth.events
        while self._position < len(events):
            event = events[self._position]
            inside = event.key == self._key or (self._range_end and self._key <= event.key < self._range_end)
            if inside and event.revision >= self._next:
                return event
            self._position += 1
        return None

    def _cut_off(self, compacted: int) -> None:
        """Handle a watch that was cancelled by a compaction at this revision."""
        truth = self.world.truth
        if not self._next <= compacted <= truth.revision:
            raise Violation(f"{self._name} is cut off by a compaction at {compacted}, and needs {self._next}")
        if not any(entry.compacted == compacted for entry in truth.entries.values()):
            raise Violation(f"{self._name} is cut off at {compacted}, and there was no such compaction")
        self.world.note("cut off", 0, self._name, compacted)
        self._next = compacted
        self._has_ended = True

    def _has_all_up_to(self, revision: int) -> None:
        expected = self.expected()
        if expected is not None and expected.revision <= revision:
            raise Violation(f"{self._name} is told that it has all up to {revision}, and {expected} is missing")
        self._next = max(self._next, revision + 1)
