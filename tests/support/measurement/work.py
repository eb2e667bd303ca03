"""Counts the work of code under test. Unlike a time, the count does not depend on the machine or its load."""

import sys
from collections.abc import Callable
from typing import Self


class LineCounter:
    """Counts the lines of Python that this thread executes in functions called during the ``with`` block.

    Work in C, such as sorting or matching a pattern, is not counted; ``bench/worstcases.py`` measures that.
    """

    def __init__(self) -> None:
        self.lines = 0

    def __enter__(self) -> Self:
        self._previous = sys.gettrace()
        sys.settrace(self._count)
        return self

    def __exit__(self, *exception: object) -> None:
        sys.settrace(self._previous)

    def _count(self, frame: object, event: str, argument: object) -> Callable[..., object]:
        self.lines += event == "line"
        return self._count


def lines_of(function: Callable[..., object], *arguments: object) -> int:
    """Call a function, and return how many lines of Python that has executed."""
    with LineCounter() as counter:
        function(*arguments)
    return counter.lines
