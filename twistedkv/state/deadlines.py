"""Tracks when leases expire.

Only the leader measures time. A new leader restarts every lease's time, and an expired lease is revoked by a log entry.
Sources: etcd ``server/lease/lessor.go``, ``lease_queue.go``.
"""

from sortedcontainers import SortedList

RETRY_S = 3.0  # etcd lessor.go, defaultExpiredleaseRetryInterval


class LeaseDeadlines:
    """When each lease expires, on the caller's clock. Expired leases stay until :meth:`forget` removes them.

    Renewing a lease only updates a dictionary, and its place in the queue is corrected when it reaches the front.
    Renewals are therefore cheap, and so is checking for expired leases while there are none. No method but
    :meth:`forget_some` handles more than one lease.
    """

    def __init__(self) -> None:
        self._ends_s: dict[int, float] = {}
        # When each lease is checked next. That is later than its deadline only for a retry.
        self._queued_s: dict[int, float] = {}
        self._queue: SortedList[tuple[float, int]] = SortedList()  # The same times and leases, sorted by time.

    def __len__(self) -> int:
        return len(self._ends_s)

    def end_s(self, lease_id: int) -> float | None:
        """A lease's deadline; None if it is unknown."""
        return self._ends_s.get(lease_id)

    def set(self, lease_id: int, end_s: float) -> None:
        """Set or change a lease's deadline."""
        self._ends_s[lease_id] = end_s
        queued_s = self._queued_s.get(lease_id)
        if queued_s is None or queued_s > end_s:
            self._requeue(lease_id, end_s)

    def forget(self, lease_id: int) -> None:
        """Remove a lease; does nothing if it is unknown."""
        if self._ends_s.pop(lease_id, None) is not None:
            self._queue.remove((self._queued_s.pop(lease_id), lease_id))

    def forget_some(self, count: int) -> None:
        """Remove up to ``count`` arbitrary leases."""
        for _ in range(min(count, len(self))):
            _, lease_id = self._queue.pop()
            del self._ends_s[lease_id], self._queued_s[lease_id]

    def is_due(self, now_s: float) -> bool:
        """Whether a lease may have expired, so that :meth:`check_first` has work to do."""
        return bool(self._queue) and self._queue[0][0] <= now_s

    def check_first(self, now_s: float) -> int | None:
        """Look at the first lease that :meth:`is_due`; returns it if it has expired, or None if it was renewed.

        An expired lease is due again after :data:`RETRY_S` unless it was forgotten or renewed.
        """
        lease_id: int = self._queue[0][1]
        end_s = self._ends_s[lease_id]
        self._requeue(lease_id, end_s if end_s > now_s else now_s + RETRY_S)
        return None if end_s > now_s else lease_id

    def _requeue(self, lease_id: int, at_s: float) -> None:
        queued_s = self._queued_s.get(lease_id)
        if queued_s is not None:
            self._queue.remove((queued_s, lease_id))
        self._queued_s[lease_id] = at_s
        self._queue.add((at_s, lease_id))
