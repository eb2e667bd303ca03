"""The tables of moves of all connections."""

from enum import IntEnum

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import InvariantError
from twistedkv.protocols import port
from twistedkv.protocols.http1 import states
from twistedkv.protocols.peer import streams
from twistedkv.protocols.sockets import loopback, transport


class TransitionTableTests(SynchronousTestCase):
    def reachable(self, moves: dict[IntEnum, dict[IntEnum, IntEnum]], start: IntEnum) -> set[str]:
        """The names of the states that any number of moves lead to, including ``start``."""
        found = [start]
        for state in found:
            found += [each for each in moves.get(state, ()) if each not in found]
        return {each.name for each in found}

    def test_every_connection_can_end(self) -> None:
        """Each state can be reached from the first and leads to the last, which nothing follows."""
        for moves in (
            states.TRANSITIONS,
            transport.TRANSITIONS,
            port.TRANSITIONS,
            streams.TRANSITIONS,
            loopback.TRANSITIONS,
        ):
            first, *_, last = every = list(type(next(iter(moves))))
            self.assertEqual(self.reachable(moves, first), {each.name for each in every})
            self.assertEqual([each for each in every if last.name not in self.reachable(moves, each)], [])
            self.assertEqual(self.reachable(moves, last), {last.name})

    def test_no_way_back(self) -> None:
        """No request follows an upgrade, a detached response or the last response. A closing transport stays so."""
        for state in (states.UPGRADED, states.DETACHED, states.CLOSING):
            self.assertNotIn("IDLE", self.reachable(states.TRANSITIONS, state))
        self.assertEqual(self.reachable(transport.TRANSITIONS, transport.CLOSING), {"CLOSING", "CLOSED", "LOST"})

    def test_illegal_move(self) -> None:
        """A response cannot begin before a request. The error names the state."""
        with self.assertRaisesRegex(InvariantError, "HTTP1State cannot become STREAMING"):
            states.TRANSITIONS[states.IDLE][states.STREAMING]
