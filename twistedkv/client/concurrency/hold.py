"""Tracks which calls in this process hold a lock, and decides who may enter it again or release it.

The cluster sees only one key, however often the holder has entered the lock. For example, with a lease::

    call                            entries   blocks   key
    async with lock:                a         a        created
        await lock.acquire()        a b       a
        async with lock:            a b c     a c
            pass                    a b       a
        await lock.release()        a         a
    (end of the block)                                 deleted

The last block deletes the key even if the call of ``release`` is missing. docs/reference/locks.md has all rules.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from weakref import WeakSet

from twistedkv.client.concurrency.callers import LockCaller
from twistedkv.client.concurrency.contender import Contender


@dataclass
class Hold:
    """The use of a lock's key, from a request for the lock until its release."""

    caller: LockCaller
    lock: Contender  # The object that has created the key.
    revision: int = 0  # It is 0 unless the lock is held.
    entries: list[LockCaller] = field(default_factory=list)  # The calls that have entered, and not yet released.
    blocks: set[LockCaller] = field(default_factory=set)  # The holder's open `with` blocks.
    objects: WeakSet[Contender] = field(default_factory=WeakSet)  # The objects through which it was entered.
    losers: WeakSet[object] = field(default_factory=WeakSet)  # The contexts that failed through any object meanwhile.
    is_contested: bool = False  # Whether a task that a block has started has failed to acquire the lock.
    release_local: Callable[[], None] = field(init=False)

    def belongs_to(self, caller: LockCaller) -> bool:
        """Whether a call comes from the thread or task that has requested the lock."""
        return self.caller.context is caller.context

    def enter(self, caller: LockCaller, lock: Contender, open_blocks: Iterable[LockCaller]) -> None:
        """Record a call that has acquired the lock through the object ``lock``, which has these open blocks."""
        self.entries.append(caller)
        self.objects.add(lock)
        # A block that has released or lost the lock is responsible for it again.
        self.blocks.update(block for block in open_blocks if block.context is caller.context)

    def note_failure(self, caller: LockCaller) -> None:
        """Record a call that has failed to acquire the lock."""
        if not self.belongs_to(caller):
            self.losers.add(caller.context)
            self.is_contested |= self._is_in_block(caller)

    def leave(self, entry: LockCaller) -> bool:
        """End a block, or take back a call. Returns whether that ends the hold: no block or no entry remains."""
        if entry not in self.entries and entry not in self.blocks:
            return False
        self.entries = [other for other in self.entries if other is not entry]
        self.blocks.discard(entry)
        return not (self.blocks and self.entries)

    def check_release(self, caller: LockCaller, has_failed: bool) -> None:
        """Raise RuntimeError if a call of ``release`` evidently has no right to the lock.

        Args:
            has_failed: the caller's last ``acquire`` has failed since this hold began.
        """
        is_holder = self.belongs_to(caller)
        # A holder whose second acquire() has failed must be able to release the first, unless a block will.
        if has_failed and (self.blocks or not is_holder):
            advice = "release it only after a success, and in a pool, make one lock object for each job"
            raise RuntimeError(f"cannot release the lock after a failed acquire(); {advice}")
        acts_for_block = self._is_in_block(caller) and not self.is_contested
        if self.blocks and not (is_holder or acts_for_block):
            raise RuntimeError("cannot release the lock: the `with` block of another thread or task holds it")

    def _is_in_block(self, caller: LockCaller) -> bool:
        return any(map(caller.is_within, self.blocks))
