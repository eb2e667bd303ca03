"""Checked transitions of state machines: ``state = TRANSITIONS[state][next_state]``."""

from enum import Enum
from typing import TypeVar

from twistedkv.errors import InvariantError

S = TypeVar("S", bound=Enum)  # Use an IntEnum on a hot path, because its members are hashed faster.


class Transitions(dict[S, S]):
    """The states that may follow one state. Looking up any other raises an InvariantError."""

    def __init__(self, *states: S) -> None:
        super().__init__(zip(states, states, strict=True))

    def __missing__(self, state: S) -> S:
        raise InvariantError(f"a {type(state).__name__} cannot become {state.name} now")
