"""The table of moves of a state machine."""

from __future__ import annotations

from enum import IntEnum
from typing import TypeVar

from twistedkv.errors import InvariantError

S = TypeVar("S", bound=IntEnum)  # its members are hashed faster than those of an Enum


class Transitions(dict[S, S]):
    """The states that may follow one state. Looking up any other raises an InvariantError."""

    def __init__(self, *states: S) -> None:
        super().__init__(zip(states, states, strict=True))

    def __missing__(self, state: S) -> S:
        raise InvariantError(f"a {type(state).__name__} cannot become {state.name} now")
