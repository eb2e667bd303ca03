"""Checks whether the history of one key is linearizable: whether there is an order of its operations that explains all
responses, and in which each operation takes effect between its request and its response.

The search algorithm is by Wing & Gong (Testing and Verifying Concurrent Objects, 1993). Like Lowe (Testing for
linearizability, 2017), it remembers the states already tried. Callers check each key separately, because a history is
linearizable if that of each object is (Herlihy & Wing 1990, locality).

An operation without a response may have taken effect at any time after its request, or never.
"""

from collections.abc import Sequence
from enum import Enum
from math import inf
from typing import NamedTuple

Value = bytes | None  # None: the key does not exist


class OperationKind(Enum):
    """What an operation does to the key."""

    GET = "get"
    PUT = "put"
    DELETE = "delete"
    SWAP = "swap"  # Put ``value`` if the key has ``expected``, and otherwise get.


class Unseen(Enum):
    """Stands for a value that is not in the response."""

    UNSEEN = "unseen"


UNSEEN = Unseen.UNSEEN


class Operation(NamedTuple):
    """One operation on the key, and its response if there was one."""

    kind: OperationKind
    begun: int  # logical time of the request; unique in the history
    ended: float  # logical time of the response; inf if there was none
    value: Value = None  # written by the operation
    expected: Value = None  # only for SWAP
    seen: Value | Unseen = UNSEEN  # the key's previous value according to the response
    swapped: bool | None = None  # result of a SWAP; None if unknown

    @property
    def answered(self) -> bool:
        """Whether there was a response."""
        return self.ended != inf


class Refused(NamedTuple):
    """Why a history is not linearizable."""

    explained: tuple[Operation, ...]  # the longest valid order found
    stuck: tuple[Operation, ...]  # completed operations of which none can come next


def effect(state: Value, operation: Operation) -> tuple[bool, Value]:
    """Whether a key in ``state`` can give the response of ``operation``, and the key's state afterwards."""
    seen = operation.seen
    if seen is not UNSEEN and seen != state:
        return False, state
    if operation.kind is OperationKind.GET:
        return True, state
    if operation.kind is OperationKind.SWAP:
        swaps = state == operation.expected
        if operation.swapped is not None and operation.swapped is not swaps:
            return False, state
        return True, operation.value if swaps else state
    return True, operation.value


def without_idle(operations: Sequence[Operation]) -> list[Operation]:
    """Remove operations without a response whose values appear in no response, because they explain nothing.

    This is valid if every operation that reads the key also returns its value. A failed swap may read the key without
    returning its value. If there is one, all operations are kept.
    """
    if any(each.swapped is False and each.seen is UNSEEN for each in operations):
        return list(operations)
    shown = {each.seen for each in operations if each.answered and each.seen is not UNSEEN}
    shown |= {each.expected for each in operations if each.kind is OperationKind.SWAP}
    return [
        each
        for each in operations
        if each.answered
        or each.kind is OperationKind.DELETE
        or (each.kind is not OperationKind.GET and each.value in shown)
    ]


def refusal(operations: Sequence[Operation], state: Value = None) -> Refused | None:
    """Explain why a history that starts in ``state`` is not linearizable; None if it is."""
    return _Search(without_idle(operations)).run(state)


class _Event:
    """A request or a response in a linked list, from which the search removes operations and reinserts them."""

    __slots__ = ("after", "before", "end", "number")

    def __init__(self, number: int) -> None:
        self.number = number  # of the operation
        self.end: _Event | None = None  # the response, if this is a request that has one
        self.before: _Event | None = None
        self.after: _Event | None = None


class _Search:
    def __init__(self, operations: Sequence[Operation]) -> None:
        self._operations = operations
        self._head = _Event(-1)
        self._begins: set[_Event] = set()
        moments: list[tuple[float, _Event]] = []
        for number, operation in enumerate(operations):
            begin = _Event(number)
            self._begins.add(begin)
            moments.append((operation.begun, begin))
            if operation.answered:
                begin.end = _Event(number)
                moments.append((operation.ended, begin.end))
        last = self._head
        for _, event in sorted(moments, key=lambda moment: moment[0]):
            last.after, event.before = event, last
            last = event
        self._unanswered = sum(
            operation.answered for operation in operations
        )  # number of responses that are not explained yet

    def run(self, state: Value) -> Refused | None:
        operations = self._operations
        taken = 0  # bit mask of the operations in the current order
        tried: set[tuple[int, Value]] = set()
        order: list[tuple[_Event, Value]] = []
        longest: list[int] = []
        event = self._head.after
        while self._unanswered:
            if event is not None and event in self._begins:
                fits, after = effect(state, operations[event.number])
                if fits and (attempt := (taken | 1 << event.number, after)) not in tried:
                    tried.add(attempt)
                    order.append((event, state))
                    taken, state = attempt
                    self._take(event)
                    if len(order) > len(longest):
                        longest = [each.number for each, _ in order]
                    event = self._head.after
                else:
                    event = event.after
                continue
            # The next event is the response of an operation that is not in the order, or the end. Try another order.
            if not order:
                return self._refused(longest)
            event, state = order.pop()
            taken &= ~(1 << event.number)
            self._put_back(event)
            event = event.after
        return None

    def _refused(self, longest: Sequence[int]) -> Refused:
        explained = set(longest)
        rest = [each for number, each in enumerate(self._operations) if number not in explained and each.answered]
        first_answer = min(each.ended for each in rest)
        stuck = tuple(each for each in rest if each.begun <= first_answer)
        return Refused(tuple(self._operations[number] for number in longest), stuck)

    def _take(self, event: _Event) -> None:
        for each in (event, event.end):
            if each is not None:
                if each.before is not None:
                    each.before.after = each.after
                if each.after is not None:
                    each.after.before = each.before
        self._unanswered -= event.end is not None

    def _put_back(self, event: _Event) -> None:
        for each in (event.end, event):  # in reverse
            if each is not None:
                if each.before is not None:
                    each.before.after = each
                if each.after is not None:
                    each.after.before = each
        self._unanswered += event.end is not None
