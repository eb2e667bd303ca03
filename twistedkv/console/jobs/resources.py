"""The memory and the threads that all sessions of a console share. A member may serve a thousand sessions.

Plans and receipts have separate budgets, so that previews never evict a receipt that Undo needs. Plans are never
written to a temporary file, where their values would not be encrypted.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.threads import deferToThreadPool
from twisted.python.failure import Failure

from twistedkv.errors import Code, KVError
from twistedkv.keyspace.plans.planner import PlanTooLargeError
from twistedkv.scheduling.reactor import Reactor

MAX_PLAN_BYTES: Final = 128_000_000  # The limit for one plan.
MAX_PLANS_BYTES: Final = 192_000_000  # The limit for all plans that are being made, previewed or applied.
# The size of a plan includes its receipt, so the latest receipt always fits.
MAX_RECEIPTS_BYTES: Final = MAX_PLAN_BYTES
_MAX_THREADS: Final = 2  # The reactor needs the other threads of its pool to resolve names.


class BusyError(KVError):
    """Plans that are being made or applied have used up the memory."""

    code, text = (
        Code.RESOURCE_EXHAUSTED,
        "the console is busy with other large changes; try again when they have finished",
    )


@dataclass(eq=False, slots=True)
class MemoryClaim:
    """The part of a :class:`MemoryBudget` that one plan or receipt uses."""

    size_bytes: int = 0


class MemoryBudget:
    """Memory that is given out in claims. To make room, it evicts the claims that have been idle for longest."""

    def __init__(self, limit_bytes: int, claim_limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.claim_limit_bytes = claim_limit_bytes
        # The idle claims with their eviction callbacks, oldest first.
        self._idle: dict[MemoryClaim, Callable[[], None]] = {}
        self.used_bytes = 0

    def resize(self, claim: MemoryClaim, size_bytes: int) -> None:
        """Give a claim that is in use another size.

        Raises:
            PlanTooLargeError: the claim would exceed its own limit.
            BusyError: claims that are in use leave no room.
        """
        if size_bytes > self.claim_limit_bytes:
            raise PlanTooLargeError
        more_bytes = size_bytes - claim.size_bytes
        while self.used_bytes + more_bytes > self._limit_bytes:
            if not self._idle:
                raise BusyError
            oldest, on_evicted = next(iter(self._idle.items()))
            self.release(oldest)
            on_evicted()
        claim.size_bytes = size_bytes
        self.used_bytes += more_bytes

    def mark_idle(self, claim: MemoryClaim, on_evicted: Callable[[], None]) -> None:
        """Let a claim be evicted. ``on_evicted`` must then drop what it stands for."""
        self._idle[claim] = on_evicted

    def mark_used(self, claim: MemoryClaim) -> None:
        """Protect a claim from eviction again."""
        self._idle.pop(claim, None)

    def release(self, claim: MemoryClaim) -> None:
        """Take back all of a claim's memory. This may be repeated."""
        self.mark_used(claim)
        self.used_bytes -= claim.size_bytes
        claim.size_bytes = 0


class JobResources:
    """A console's memory and threads for plans. Receipts have a separate budget, so a preview never evicts one."""

    def __init__(
        self,
        plan_bytes: int = MAX_PLAN_BYTES,
        plans_bytes: int = MAX_PLANS_BYTES,
        receipts_bytes: int = MAX_RECEIPTS_BYTES,
    ) -> None:
        self.plans = MemoryBudget(plans_bytes, plan_bytes)
        self.receipts = MemoryBudget(receipts_bytes, receipts_bytes)
        self._threads = DeferredSemaphore(_MAX_THREADS)

    async def in_thread[T](self, reactor: Reactor, work: Callable[[], T]) -> T:
        """Run slow work beside the reactor. If the caller is cancelled, the thread counts until the work has ended."""

        def release(outcome: T | Failure) -> T | Failure:
            self._threads.release()
            return outcome

        await self._threads.acquire()
        result: Deferred[T] = Deferred()
        deferToThreadPool(reactor, reactor.getThreadPool(), work).addBoth(release).chainDeferred(result)
        return await result
