"""Work that is done in slices, so that no request holds up a member however large it is.

Work whose size a client chooses is a generator, :data:`Steps`, which yields after each slice and returns its result.
It needs no clock and no reactor. :class:`~.turns.Slicer` runs it, and lets other work run between the slices.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Any, Final, NamedTuple

type Steps[T] = Generator[Any, Any, T]
"""Yields None after each slice. To wait for something, it yields that instead, and is sent the result."""


class SliceSize(NamedTuple):
    """The most that one slice handles, which takes a few milliseconds. A single larger item is a slice of its own."""

    items: int  # The number of items, such as keys, events, watchers or nodes.
    bytes: int  # The number of bytes that are copied or parsed.


SLICE: Final = SliceSize(items=1_000, bytes=1 << 20)


def in_slices[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Divide ``items`` into pieces of at most ``size``."""
    return (items[first : first + size] for first in range(0, len(items), size))


def drained[T](items: list[T]) -> Iterator[T]:
    """Yield ``items`` in order while emptying the list, so that they are freed one by one and not all at the end."""
    items.reverse()
    while items:
        yield items.pop()


def sort_in_slices[T](items: Iterable[T], size: int, key: Callable[[T], Any]) -> Steps[Iterator[T]]:
    """A stable sort. The result merges sorted runs while it is read, so read it in slices, too."""
    rest, runs = iter(items), []
    while True:
        run = sorted(islice(rest, size), key=key)
        if len(run) < size:
            break
        runs.append(drained(run))
        yield
    return merge(*runs, run, key=key) if runs else iter(run)


def asking[T](steps: Steps[T], ask: Callable[[Any], Steps[Any]]) -> Steps[T]:
    """Run ``steps``, and send them the result of ``ask`` for each thing that they wait for.

    An error of ``ask`` is raised inside ``steps``, where they wait.
    """
    answer = None
    failure: Exception | None = None
    while True:
        try:
            question = steps.send(answer) if failure is None else steps.throw(failure)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        answer = failure = None
        if question is None:
            yield
            continue
        try:
            answer = yield from ask(question)
        except Exception as error:
            failure = error


def at_once[T](steps: Steps[T]) -> T:
    """Run all slices without a pause, where nobody else waits. The work must not wait for anything."""
    try:
        while (awaited := next(steps)) is None:
            pass
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise TypeError(f"cannot wait for {awaited!r}")
