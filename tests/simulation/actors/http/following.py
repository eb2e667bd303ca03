"""Clients that follow keys by long polls or by a stream. They move between members, and must miss nothing.

Both go on when the faults are over, and the cluster has not recovered until they have the last change.
"""

from contextlib import suppress
from typing import Any, NamedTuple

from tests.simulation.actors.actor import Actor
from tests.simulation.actors.http.connection import (
    HTTPConnection,
    pair_of_entry,
    pairs_of_key,
    path_of,
    revision_of,
    with_status,
)
from tests.simulation.checks.locks import LOCK
from tests.simulation.checks.truth import KeyEvent, Violation
from tests.simulation.machines.machine import Machine
from tests.support.members.rest import Event
from twistedkv.errors import KVError

ENDLESS_S = 3600  # Only a change ends a poll that waits this long.
SILENCE_S = 5.0  # A client gives up its stream after this much silence.
LOOK_S = 0.25  # The interval between two checks of whether the stream has ended.


class _State(NamedTuple):
    """What a poller knows."""

    tag: str
    pairs: list[KeyEvent]


class Poller(Actor):
    """Follows one key or all keys. It often makes equal polls at once, which share a reading or exceed the limit."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=0)
        self._key = self.random.choice([b"k0", LOCK, None])
        self._known = _State('"0"', [])

    def start(self) -> None:
        self.run(self._poll_for_ever())

    def missing(self) -> list[KeyEvent] | None:
        """The current state, if the poller does not have it."""
        current = self._true_pairs(self.world.truth.revision)
        return None if current == self._known.pairs else current

    async def _poll_for_ever(self) -> None:
        while True:
            await self.sleep(self.random.expovariate(1.5))
            with suppress(KVError):
                await self.act()
                await self.act()  # before the next change, so that this one has to wait

    async def act(self) -> None:
        machine, known = self.any_machine(), self._known
        wait_s = ENDLESS_S if self.world.over else self.random.choice([0.1, 2, ENDLESS_S])
        for _ in range(self.random.choice([0, 0, 1, 2])):
            self.run(self._try_to_poll(machine, known, wait_s))
        self._known = await self._poll(machine, known, wait_s)

    async def _try_to_poll(self, machine: Machine, known: _State, wait_s: float) -> None:
        with suppress(KVError):
            await self._poll(machine, known, wait_s)

    async def _poll(self, machine: Machine, known: _State, wait_s: float) -> _State:
        world, line = self.world, HTTPConnection.as_root(machine)
        target = f"{path_of(self._key)}?wait={wait_s}s" if self._key else f"/kv/?recursive&wait={wait_s}s"
        floor, began_s, had_all = world.history.revision, world.clock.seconds(), self.missing() is None
        try:
            timeout_s = None if wait_s == ENDLESS_S else wait_s + 9
            response = await line.ask("GET", target, f"If-None-Match: {known.tag}", timeout_s=timeout_s)
        finally:
            line.close_when_answered()
        revision = revision_of(with_status(response, (200, 304, 404), target))
        world.history.told(revision, floor, changed=False)
        if response.status == 304:
            state = known
        elif self._key:
            state = _State(response.etag, [KeyEvent.of(pair) for pair in pairs_of_key(self._key, response)])
        else:
            state = _State(response.etag, [KeyEvent.of(pair_of_entry(entry)) for entry in response.json["keys"]])
        if state.pairs != self._true_pairs(revision):
            raise Violation(f"a long poll is told {response}, and there was {self._true_pairs(revision)}")
        # A directory's tag is known only after the first response.
        is_first = not self._key and known.tag == '"0"'
        if not is_first and (state.pairs == known.pairs) != (response.status == 304):
            raise Violation(f"a long poll that knows {known} is told {response}")
        if response.status == 304 and world.clock.seconds() < began_s + wait_s:
            raise Violation(f"a long poll for {wait_s} s ends without a change, and before its time")
        if had_all:
            world.note("poll has waited", machine.member_id, response.status)
        return state

    def _true_pairs(self, revision: int) -> list[KeyEvent]:
        return [event for key, event in self.world.truth.live(revision).items() if self._key in (None, key)]


class Streamer(Actor):
    """Follows all keys. It sometimes stops reading, and disconnects after any event, even within a revision."""

    def __init__(self, world: Any) -> None:
        super().__init__(world, pause_s=0)
        self._truth = world.truth
        self._last_id = "1"
        self._position = 0  # of the next expected event in Truth.events
        self._heard_s = 0.0
        self._line: HTTPConnection

    def start(self) -> None:
        self.run(self._stream_for_ever())

    def missing(self) -> KeyEvent | None:
        """The next event that it must receive; None if it has all so far."""
        events = self._truth.events
        return events[self._position] if self._position < len(events) else None

    async def _stream_for_ever(self) -> None:
        while True:
            await self.sleep(self.random.expovariate(1))
            with suppress(KVError):
                await self.act()

    async def act(self) -> None:
        """Read one stream, until that ends or is silent."""
        clock = self.world.clock
        line = self._line = HTTPConnection.as_root(self.any_machine())
        try:
            response = await line.stream("/kv/?recursive", self._see, f"Last-Event-ID: {self._last_id}")
            with_status(response, (200,), "a stream")
            self._heard_s = clock.seconds()
            while line.is_open and (self.world.over or clock.seconds() - self._heard_s < SILENCE_S):
                if not self.world.over and self.random.random() < 0.05:
                    line.stop_reading()
                    await self.sleep(self.random.random() * 4)
                    line.read_on()
                await self.sleep(LOOK_S)
        finally:
            line.close()

    def _see(self, event: Event) -> None:
        self._heard_s = self.world.clock.seconds()
        if event.name in ("put", "delete"):
            self._see_change(event)
        elif event.name == "ready" and self._position:
            self.world.note("stream resumes", self._line.machine.member_id, event.id)
        elif event.name == "compacted":
            self._cut_off(int(event.id))
        if event.id:
            self._check_id(event.id)
            self._last_id = event.id
        is_within_revision = "." in event.id and event.name != "ready"
        if not self.world.over and self.random.random() < (0.2 if is_within_revision else 0.01):
            self._line.close()

    def _see_change(self, event: Event) -> None:
        shown = KeyEvent.of(pair_of_entry(event.data))
        if event.name == "delete":
            shown = shown._replace(value=None)
        if shown != self.missing():
            raise Violation(f"a stream after {self._last_id} is shown {shown}, and next comes {self.missing()}")
        self._position += 1

    def _cut_off(self, revision: int) -> None:
        last, _, sent = self._last_id.partition(".")
        self._truth.check_compacted("a stream", int(last) if sent else int(last) + 1)
        self.world.note("cut off", 0, "stream", revision)
        self._position = self._truth.position_after(revision)

    def _check_id(self, event_id: str) -> None:
        """Check that an ID stands for exactly the changes that have arrived."""
        revision, _, sent = event_id.partition(".")
        if sent:
            position = self._truth.position_after(int(revision) - 1) + int(sent)
        else:
            position = self._truth.position_after(int(revision))
        if position != self._position or int(revision) > self._truth.revision:
            raise Violation(f"a stream after {self._last_id} gets the id {event_id}, and next comes {self.missing()}")
