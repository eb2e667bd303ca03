"""Runs the steps of the store and of the state to their end, with a database that answers at once."""

from collections.abc import Generator

from twistedkv.scheduling.slices import SliceSize
from twistedkv.state.responses import ApplyResult

TINY = SliceSize(items=2, bytes=100)


def finished(steps, store=None, backend=None):
    """The result of ``steps``; anything else is returned as it is. Before a query, ``store``'s batch is written."""
    if not isinstance(steps, Generator):
        return steps
    answer = None
    while True:
        try:
            query = steps.send(answer)
        except StopIteration as end:
            return end.value
        answer = None
        if query is not None:
            assert backend is not None, "the database is needed"
            backend.write(store.take_batch())
            answer = query.run(backend)


def answered(done, store=None, backend=None) -> ApplyResult:
    """The result of a request, with the response as one piece."""
    revision, body = finished(done, store, backend)
    return ApplyResult(revision, body if isinstance(body, bytes) else b"".join(finished(body, store, backend)))


def entries_of(index):
    """The encoded or evicted pair of each key."""
    return {key: index.get(key) for key in index}
