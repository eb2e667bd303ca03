"""The history of all client operations. Revisions are checked immediately, linearizability of each key at the end."""

from math import inf
from typing import Any

from tests.simulation.checks.linearizability import Operation, OperationKind, Value, refusal
from tests.simulation.checks.truth import Truth, Violation


class OperationHistory:
    """The operations of all clients, and their results."""

    def __init__(self, truth: Truth) -> None:
        self.revision = 0  # the highest revision in any linearizable response
        self.operations: dict[bytes, list[Operation]] = {}
        self.refused: set[bytes] = set()  # values whose writers were told that nothing was changed
        self.answers = 0
        self.unknown = 0
        self._moment = 0
        self._truth = truth

    def moment(self) -> int:
        """A logical timestamp, higher than all previous ones."""
        self._moment += 1
        return self._moment

    def add(self, key: bytes, operation: Operation) -> None:
        """Record a completed operation, or one with an unknown outcome."""
        self.operations.setdefault(key, []).append(operation)
        self.answers += operation.answered
        self.unknown += not operation.answered

    def told(self, revision: int, floor: int, *, changed: bool) -> None:
        """Check the revision of a linearizable response.

        Args:
            floor: the value of :attr:`revision` when the request was sent.
            changed: whether the request has created a new revision.

        Raises:
            Violation: the response is outdated.
        """
        if revision < floor + changed:
            raise Violation(f"an answer of revision {revision}, and one of {floor} was there before the question")
        if revision > self._truth.revision:
            raise Violation(f"an answer of revision {revision}, and nobody has got beyond {self._truth.revision}")
        self.revision = max(self.revision, revision)

    def check(self) -> None:
        """Check the history of each key.

        Raises:
            Violation: a history is not linearizable, or a refused change was made.
        """
        for event in self._truth.events:
            if event.value in self.refused:
                raise Violation(f"{event} was made, and its client was told that it was refused")
        for key, operations in self.operations.items():
            refused = refusal(operations)
            if refused is not None:
                raise Violation(f"the history of {key!r} is not linearizable: {refused}")


class Attempt:
    """One operation in progress, which will be part of the history."""

    def __init__(
        self, history: OperationHistory, kind: OperationKind, key: bytes, value: Value, expected: Value
    ) -> None:
        self._history = history
        self._operation = Operation(kind, history.moment(), inf, value, expected)
        self._key = key
        self._floor = history.revision

    def answered(self, revision: int, *, changed: bool, seen: Any, swapped: bool | None = None) -> None:
        """The operation has completed.

        Raises:
            Violation: the response is outdated.
        """
        ended = self._history.moment()
        self._history.add(self._key, self._operation._replace(ended=ended, seen=seen, swapped=swapped))
        self._history.told(revision, self._floor, changed=changed)

    def unknown(self) -> None:
        """The outcome of the operation is unknown."""
        if self._operation.kind is not OperationKind.GET:
            self._history.add(self._key, self._operation)
