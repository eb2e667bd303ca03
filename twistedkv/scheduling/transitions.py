"""Checked transitions of state machines: ``state = TRANSITIONS[state][next_state]``."""

from enum import Enum

from twistedkv.errors import InvariantError


class Transitions[S: Enum](dict[S, S]):
    """The states that may follow one state. Looking up any other raises an InvariantError.

    Use an IntEnum on a hot path, because its members are hashed faster.
    """

    def __init__(self, *states: S) -> None:
        super().__init__(zip(states, states, strict=True))

    def __missing__(self, state: S) -> S:
        raise InvariantError(f"a {type(state).__name__} cannot become {state.name} now")
